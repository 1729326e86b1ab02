"""The audit log of a host, in one folder that its processes share.

Each kind of entries has a series of files, the *segments*, with one JSON object on each line. A
segment is named by its kind, its first number and its process, and its numbers rise. A process
never adds to one that it has not made itself, so a line that a crash has cut off stays the last of
its file. The first process reads the segments of all, so they outlast their process and its disk.

The methods block, and raise `OSError`. One thread may write while others search.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from heapq import nlargest
from itertools import islice
from operator import attrgetter

import attrs
import msgspec

from dynamo.features.audit.rules import SHARES, AuditEntry, AuditQuery, Kind
from dynamo.kernel.hosts import host_of, index_of, member_name
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.runtime.folder import Folder

SEGMENT_BYTES_MAX = 1_000_000
SEGMENTS_MIN = 4
"""A kind has room for at least so many, so that it never loses more than a part at once."""

BLOCK_BYTES = 4096
"""The least room that a file takes."""

_DROPPED = re.compile(r"([a-z]+)-([0-9]{16})\.dropped")
"""The name of an empty file that says up to which number entries of a kind are gone."""

_NAME = re.compile(r"([a-z]+)-([0-9]{16})(?:-([1-9][0-9]?))?\.log")
_decode = msgspec.json.Decoder(AuditEntry).decode
_encode = msgspec.json.Encoder().encode


@attrs.define
class _OpenSegment:
    name: str
    size: int = 0
    last: int = 0
    """The number of its last entry."""


@attrs.define(eq=False)
class Segments:
    """The segments in `folder` for the process `member`, which is one of so many `processes`.

    Those of all processes take at most `limit` bytes.
    """

    folder: Folder
    limit: int
    member: str = ""
    processes: int = 1
    _open: dict[Kind, _OpenSegment] = attrs.field(factory=dict)

    def append(self, entries: Iterable[AuditEntry]) -> None:
        """Write entries, and delete the oldest of their kinds if the room is used up."""
        lines: dict[str, list[bytes]] = {}
        try:
            for entry in entries:
                line, segment = _encode(entry) + b"\n", self._open.get(entry.kind)
                # A lower number means that the clock was put back.
                fits = segment and segment.size + len(line) <= self._segment_bytes(entry.kind)
                if segment is None or not fits or entry.number <= segment.last:
                    self._write(lines)
                    self._make_room(entry.kind)
                    segment = _OpenSegment(self._name(entry))
                    self._open[entry.kind] = segment
                segment.size, segment.last = segment.size + len(line), entry.number
                lines.setdefault(segment.name, []).append(line)
            self._write(lines)
        except OSError:
            self._open.clear()  # One of them may end in half a line.
            raise

    def search(self, query: AuditQuery, limit: int) -> list[AuditEntry]:
        """Return the newest entries that a query asks for, the newest first."""
        sizes, found = self.folder.sizes(), list[AuditEntry]()
        names = (
            name
            for kind in query.kinds
            for first, name in _series(sizes, kind)
            if first <= query.most and (self._is_first or self._writer(name) == self.member)
        )
        for last, name in sorted(((self._last(n, sizes[n]), n) for n in names), reverse=True):
            if last < query.least or (len(found) == limit and last < found[-1].number):
                break
            matches = list(islice(_matches(self.folder.read(name), query), limit))
            for entry in matches:
                entry.node = self._writer(name)
            found = nlargest(limit, [*found, *matches], key=attrgetter("number", "node"))
        return found

    def beginnings(self) -> dict[Kind, int]:
        """Return the number from which all are kept, for each kind that has lost older entries."""
        sizes = self.folder.sizes() if self._is_first else {}
        marks = ((kind, _series(sizes, kind, _DROPPED)) for kind in SHARES)
        return {kind: dropped[-1][0] + 1 for kind, dropped in marks if dropped}

    @property
    def _is_first(self) -> bool:
        return not index_of(self.member)

    def _name(self, first: AuditEntry) -> str:
        process = "" if self._is_first else f"-{index_of(self.member) + 1}"
        return f"{first.kind}-{first.number:016d}{process}.log"

    def _writer(self, name: str) -> str:
        """Return the process that has written a segment."""
        found = _NAME.fullmatch(name)
        return member_name(host_of(self.member), int(found[3]) - 1 if found and found[3] else 0)

    def _write(self, lines: dict[str, list[bytes]]) -> None:
        while lines:
            name, its_lines = lines.popitem()
            self.folder.append(name, b"".join(its_lines))

    def _segment_bytes(self, kind: Kind) -> int:
        room = int(self.limit * SHARES[kind])
        return min(SEGMENT_BYTES_MAX, room // (SEGMENTS_MIN * self.processes))

    def _make_room(self, kind: Kind) -> None:
        """Delete the oldest segments of a kind, so that one more fits for each process."""
        sizes, needed = self.folder.sizes(), self._segment_bytes(kind) * self.processes
        taken = {name: max(sizes[name], BLOCK_BYTES) for _, name in _series(sizes, kind)}
        used, room = sum(taken.values()), self.limit * SHARES[kind]
        if self.folder.free_bytes() < RESERVE_BYTES:
            # The store needs the rest of the disk, so that clients can delete files.
            room = min(room, max(used, SEGMENTS_MIN * needed))
        if used + needed <= room:
            return
        marks = _series(sizes, kind, _DROPPED)
        # The segment of a quiet process may have begun long ago, and still have new entries.
        for last, name in sorted((self._last(name, sizes[name]), name) for name in taken):
            if used + needed <= room:
                break
            if not marks or last > marks[-1][0]:
                marks.append((last, f"{kind}-{last:016d}.dropped"))
                self.folder.append(marks[-1][1], b"")
            self.folder.remove(name)
            used -= taken[name]
        for _, name in marks[:-1]:
            self.folder.remove(name)

    def _last(self, name: str, size: int) -> int:
        """Return the number of a segment's last entry, 0 if it has none."""
        for start in (max(size - BLOCK_BYTES, 0), 0):
            for entry in _matches(self.folder.read(name, start), AuditQuery()):
                return entry.number
        return 0


def _series(
    names: Iterable[str], kind: Kind, pattern: re.Pattern[str] = _NAME
) -> list[tuple[int, str]]:
    """Return the number and the name of each segment or mark of a kind, the lowest first."""
    found = filter(None, map(pattern.fullmatch, names))
    return sorted((int(each[2]), each[0]) for each in found if each[1] == kind)


def _matches(data: bytes, query: AuditQuery) -> Iterator[AuditEntry]:
    """Yield the wanted entries of a segment, the newest first. Damaged lines are left out."""
    clues = query.clues()
    if not all(any(clue in data for clue in either) for either in clues):
        return
    for line in reversed(data.split(b"\n")):
        if all(any(clue in line for clue in either) for either in clues):
            with suppress(msgspec.MsgspecError, UnicodeDecodeError):
                if query.matches(entry := _decode(line)):
                    yield entry
