"""The entries of the audit log, and the search for them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

Kind = Literal["delete", "change", "refusal", "expiry", "request"]
Outcome = Literal["done", "refused", "failed", "unknown"]

SHARES: Mapping[Kind, float] = {
    "delete": 0.5,
    "change": 0.1,
    "refusal": 0.1,
    "expiry": 0.15,
    "request": 0.15,
}
"""The part of the room for each kind. So no flood of one kind pushes out the entries of another."""

DELETING: tuple[Kind, ...] = ("delete", "expiry")
REFUSED = (401, 403)
NUMBER_MAX = (1 << 63) - 1

_ABOVE_NAMES = "~"

Place = tuple[int, str]
"""The place of an entry among those of all members: its number, and the name of its member."""


class AuditEntry(msgspec.Struct, omit_defaults=True, kw_only=True):
    """An audit log entry. Empty fields are omitted."""

    time: str = ""
    """The time at which the request ended."""

    key: str
    """The id of the access key, or `admin`, `metrics`, `nobody`, `lifecycle`, or `everybody` if
    `access` is open."""

    name: str = ""
    """The key's display name at the time of the request."""

    address: str
    action: str
    """The HTTP method and route, or the S3 action."""

    target: str
    """The path, or the bucket, the file, the key or the member that the request was about."""

    outcome: Outcome
    """`unknown` if the client disconnected before the response. In that case, and after a 5xx
    status, the request may still have taken effect."""

    status: int
    """The HTTP status, 0 if there is none."""

    kind: Kind

    file: str = ""
    """`BUCKET/KEY`, or `BUCKET/` if the request was about a whole bucket."""

    version: str = ""
    """The version ID, if a version was permanently deleted."""

    left_out: int = 0
    """The number of entries dropped before this one."""

    number: int = 0
    """Sequence number: microseconds since the epoch, incremented if needed to be unique."""

    node: str = ""
    """The process that recorded the entry. Set only in search results."""


class AuditQuery(msgspec.Struct, frozen=True):
    """The entries that somebody looks for."""

    file: str = ""
    """A file, or with a slash at its end a folder or a bucket. The end of its bucket counts too."""

    key: str = ""
    """The id or the name of an access key."""

    kinds: tuple[Kind, ...] = tuple(SHARES)
    least: int = 0
    most: int = NUMBER_MAX
    """The lowest and the highest number."""

    def matches(self, entry: AuditEntry) -> bool:
        """Return True if an entry is wanted. Its kind is known to be."""
        if not self.least <= entry.number <= self.most:
            return False
        if self.key and self.key not in (entry.key, entry.name):
            return False
        is_end_of_bucket = entry.kind == "delete" and entry.file == self._bucket
        return is_within(entry.file, self.file) or is_end_of_bucket

    def clues(self) -> list[list[bytes]]:
        """Return lists of texts, for a quick look. Each wanted line has one text of each list."""
        found = [[_quoted(self.key)]] if self.key else []
        if self.file:
            found.append([_quoted(self.file)[:-1], _quoted(self._bucket)])
        return found

    @property
    def _bucket(self) -> str:
        return self.file.partition("/")[0] + "/"


def is_within(file: str, wanted: str) -> bool:
    """Return True if `wanted` is this file, a folder above it, or empty."""
    return file.startswith(wanted) if wanted.endswith("/") else wanted in ("", file)


def outcome_of(status: int) -> Outcome:
    """Return the outcome of a request with this HTTP status, which is 0 if it got no answer."""
    if not status:
        return "unknown"
    return "refused" if status in REFUSED else "failed" if status >= 400 else "done"


def merge_findings(
    found: Mapping[str, Sequence[AuditEntry]], asked: int, before: Place, limit: int
) -> tuple[list[AuditEntry], Place | None]:
    """Return the newest `limit` entries below `before`, and the `before` of the next page, or None.

    `found` has the newest entries of each member, at most `asked`. A member with that many may have
    more. The page ends with its last one, because older ones of others would skip them. An entry
    may come from two members of a host.
    """
    ends = [_place(each[-1], name) for name, each in found.items() if len(each) >= asked]
    end = max(ends, default=None)
    if end and end >= before:  # A member has sent only entries with the number of the last page.
        end = before[0] - 1, _ABOVE_NAMES
    placed = {_place(entry, name): entry for name, each in found.items() for entry in each}
    places = sorted((at for at in placed if at < before and not (end and at < end)), reverse=True)
    page = [msgspec.structs.replace(placed[at], node=at[1]) for at in places[:limit]]
    return page, places[limit - 1] if len(places) > limit else end


def _place(entry: AuditEntry, sender: str) -> Place:
    return entry.number, entry.node or sender


def _quoted(text: str) -> bytes:
    return msgspec.json.encode(text)
