"""The requests of a plan, and their order."""

from enum import IntEnum, auto
from typing import Any, NamedTuple
from urllib import parse

import attrs

from dynamo.api.route import Route
from dynamo.cli.apply.rules.declaration import Entry
from dynamo.cli.apply.rules.state import Json

WHOLE_FILE = 0
"""The line of a note about something that the file lacks."""


class Phase(IntEnum):
    REVOCATIONS = auto()
    """Keys end or expire sooner, and lose what would reach into the new buckets."""

    BUCKETS = auto()
    RESTRICTIONS = auto()
    PROTECTION = auto()
    """A retention or a block changes only when keys have lost their old permissions."""

    BUCKET_POLICIES = auto()
    """These follow the creation of keys, because a policy can name only keys that exist."""

    PERMISSIONS = auto()
    PUBLIC_ACCESS = auto()
    """This applies to keys too, so it follows their policies, which may deny it."""

    EXTENSIONS = auto()
    """An expired key becomes valid again."""

    CODES = auto()
    """These come last, so that a refused scheme holds back no other change."""


class Change(NamedTuple):
    """The description of a change. Each text is one line, whatever characters it contains."""

    title: str
    rules: tuple[str, ...] = ()
    """The rules of a document that are removed (-) and added (+)."""

    summary: tuple[str, ...] | None = None
    """More readable lines, to print instead of `rules`."""


@attrs.frozen
class Step:
    """A request, and the description of its effect. Interim steps have none."""

    phase: Phase
    entry: Entry
    changes: list[Change]
    method: str
    path: str
    body: Json | None = attrs.field(default=None, repr=False)
    probe: Json | None = None
    """The step in the form of `POST /v1/apply/check`, if a limit of the cluster may refuse it."""


class Note(NamedTuple):
    line: int
    message: str
    needs_force: bool = False
    fails_strict: bool = True
    """False for a warning that does not stop a run with `--strict`."""


class RetentionChange(NamedTuple):
    bucket: str
    old: Json | None
    new: Json | None


@attrs.define
class Plan:
    steps: list[Step] = attrs.field(factory=list)
    blockers: list[Note] = attrs.field(factory=list)
    """With any of these, no step may be taken."""

    skipped_keys: list[Note] = attrs.field(factory=list)

    differences: list[Note] = attrs.field(factory=list)
    """Where something undeclared, which no step removes, allows more than the file declares."""

    warnings: list[Note] = attrs.field(factory=list)
    retentions: list[RetentionChange] = attrs.field(factory=list)
    """The changes of a default retention, which may need a confirmation."""

    @property
    def unmet(self) -> list[Note]:
        """What keeps the cluster from matching the file after all steps."""
        return self.skipped_keys + self.differences


def locate(route: Route[..., Any], *variables: str) -> tuple[str, str]:
    """Return the method and the path of a step. Its body is a part of the user's file."""
    segments = (parse.quote(text, safe="").replace(".", "%2E") for text in variables)
    return route.method, route.template.format_map(
        dict(zip(route.variables, segments, strict=True))
    )
