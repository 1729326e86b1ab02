"""The body of an error."""

import msgspec

PROBLEM_TYPE = "urn:dynamo:problem:"


class ProblemDocument(msgspec.Struct, omit_defaults=True):
    """An error under `/v1` (RFC 9457)."""

    type: str
    """`urn:dynamo:problem:` followed by the error code."""

    title: str
    status: int
    detail: str
    """A human-readable explanation of what happened and what to do."""

    code: str
    """A stable, machine-readable error code, such as `no_such_bucket`."""

    subject: str = ""
    """What some errors are about, such as the name of an unknown parameter."""
