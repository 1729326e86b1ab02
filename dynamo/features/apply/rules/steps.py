"""The requests of a plan, and their order."""

from __future__ import annotations

from enum import IntEnum, auto
from typing import NamedTuple
from urllib import parse

import attrs

from dynamo.features.apply.rules.state import Json


class Phase(IntEnum):
    BUCKETS = auto()
    RESTRICTIONS = auto()
    BUCKET_POLICIES = auto()
    """These follow the creation of keys, because a policy can name only keys that exist."""

    PERMISSIONS = auto()
    PUBLIC_ACCESS = auto()
    """This applies to keys too, so it follows their policies, which may deny it."""

    CODES = auto()
    """These come last, because only the node can tell whether a scheme needs --force."""


@attrs.frozen
class Step:
    """A request, and the description of its effect. Interim steps have none."""

    phase: Phase
    subject: str
    changes: list[str]
    method: str
    path: str
    body: Json | None = attrs.field(default=None, repr=False)


class Note(NamedTuple):
    line: int
    message: str


@attrs.define
class Plan:
    steps: list[Step] = attrs.field(factory=list)
    blockers: list[Note] = attrs.field(factory=list)
    """With any of these, no step may be taken."""

    skipped_keys: list[Note] = attrs.field(factory=list)
    warnings: list[Note] = attrs.field(factory=list)


def make_path(*segments: str) -> str:
    return "/v1/" + "/".join(parse.quote(text, safe="").replace(".", "%2E") for text in segments)
