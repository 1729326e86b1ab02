"""The two formats in which the API port sends errors."""

from __future__ import annotations

from typing import Literal

import msgspec


class ProblemDocument(msgspec.Struct):
    """An error under `/v1` (RFC 9457)."""

    type: str
    """`urn:dynamo:problem:` and the code."""

    title: str
    status: int
    detail: str
    """What happened and what to do, for people."""

    code: str
    """A stable word for programs, such as `no_such_bucket`."""


class FailureJson(msgspec.Struct):
    """An error outside `/v1`."""

    status: Literal["Failure"]
    error: str
    """A stable word for programs, such as `no_such_bucket`."""

    detail: str
    """What happened and what to do, for people."""
