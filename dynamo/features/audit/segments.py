"""Stores a host's audit log as JSON Lines segments, in a directory shared by its processes.

A segment is named by entry kind, first sequence number and process; numbers increase within it. A
process appends only to segments that it created, so a line torn by a crash stays last in its file.
The primary process reads all segments, so they outlive their writer and its disk.

Methods block and raise `OSError`. One thread may write while others search.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from heapq import nlargest
from itertools import islice
from operator import attrgetter

import attrs
import msgspec

from dynamo.api.audit import AuditEntry, Kind
from dynamo.features.audit.rules import SHARES, AuditQuery, share_of
from dynamo.kernel.hosts import host_of, member_name, process_index_of
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.runtime.folder import Folder

SEGMENT_BYTES_MAX = 1_000_000
SEGMENTS_MIN = 4
"""Minimum segments per kind, so that one eviction drops only part of the history."""

BLOCK_BYTES = 4096
"""Minimum disk space used by a file."""

_MARKER_NAME = re.compile(r"([a-z]+)-([0-9]{16})\.dropped")
"""Matches the marker file that records the highest evicted sequence number of a kind."""

_SEGMENT_NAME = re.compile(r"([a-z]+)-([0-9]{16})(?:-([1-9][0-9]?))?\.log")
_decode = msgspec.json.Decoder(AuditEntry).decode
_encode = msgspec.json.Encoder().encode


@attrs.define
class _OpenSegment:
    name: str
    size: int = 0
    last_number: int = 0


@attrs.define(eq=False, repr=False)
class AuditSegmentStore:
    """One process's access to the audit segments. All `processes` share `limit` bytes."""

    folder: Folder
    limit: int
    member: str = ""
    processes: int = 1
    _open_segments: dict[Kind, _OpenSegment] = attrs.field(factory=dict)
    _last_numbers: dict[tuple[str, int], int] = attrs.field(factory=dict)
    """The number of each searched segment's last entry, by the segment's name and size."""

    def append(self, entries: Iterable[AuditEntry]) -> None:
        """Append entries, evicting the oldest segments of their kind when it is at capacity."""
        lines: dict[str, list[bytes]] = {}
        try:
            for entry in entries:
                line = _encode(entry) + b"\n"
                segment = self._open_segments.get(share_of(entry))
                # A lower sequence number means that the clock stepped backwards.
                fits = segment and segment.size + len(line) <= self._segment_bytes(share_of(entry))
                if segment is None or not fits or entry.number <= segment.last_number:
                    self._write(lines)
                    self._evict_oldest(share_of(entry))
                    segment = _OpenSegment(self._segment_name(entry))
                    self._open_segments[share_of(entry)] = segment
                segment.size = segment.size + len(line)
                segment.last_number = entry.number
                lines.setdefault(segment.name, []).append(line)
            self._write(lines)
        except OSError:
            self._open_segments.clear()  # An open segment may end in a torn line.
            raise

    def search(self, query: AuditQuery, limit: int) -> list[AuditEntry]:
        sizes = self.folder.sizes()
        entries = list[AuditEntry]()
        names = (
            name
            for kind in query.shares
            for first_number, name in _list_files(sizes, kind)
            if first_number <= query.most
            and (self._is_primary or self._writer_name(name) == self.member)
        )
        for last_number, name in sorted(self._find_last_numbers(names, sizes), reverse=True):
            if last_number < query.least or (
                len(entries) == limit and last_number < entries[-1].number
            ):
                break
            matches = list(islice(_scan_entries(self.folder.read(name), query), limit))
            for entry in matches:
                entry.node = self._writer_name(name)
            entries = nlargest(limit, [*entries, *matches], key=attrgetter("number", "node"))
        return entries

    def first_retained_numbers(self) -> dict[Kind, int]:
        """Return the lowest retained sequence number for each kind that has had evictions."""
        sizes = self.folder.sizes() if self._is_primary else {}
        markers_by_kind = ((kind, _list_files(sizes, kind, _MARKER_NAME)) for kind in SHARES)
        return {kind: markers[-1][0] + 1 for kind, markers in markers_by_kind if markers}

    @property
    def _is_primary(self) -> bool:
        return not process_index_of(self.member)

    def _segment_name(self, first_entry: AuditEntry) -> str:
        process = "" if self._is_primary else f"-{process_index_of(self.member) + 1}"
        return f"{share_of(first_entry)}-{first_entry.number:016d}{process}.log"

    def _writer_name(self, name: str) -> str:
        match = _SEGMENT_NAME.fullmatch(name)
        return member_name(host_of(self.member), int(match[3]) - 1 if match and match[3] else 0)

    def _write(self, lines: dict[str, list[bytes]]) -> None:
        while lines:
            name, segment_lines = lines.popitem()
            self.folder.append(name, b"".join(segment_lines))

    def _segment_bytes(self, kind: Kind) -> int:
        capacity_bytes = int(self.limit * SHARES[kind])
        return min(SEGMENT_BYTES_MAX, capacity_bytes // (SEGMENTS_MIN * self.processes))

    def _evict_oldest(self, kind: Kind) -> None:
        """Delete the oldest segments of a kind, so that one more fits for each process."""
        sizes = self.folder.sizes()
        needed_bytes = self._segment_bytes(kind) * self.processes
        disk_sizes = {name: max(sizes[name], BLOCK_BYTES) for _, name in _list_files(sizes, kind)}
        used_bytes = sum(disk_sizes.values())
        capacity_bytes = self.limit * SHARES[kind]
        if self.folder.free_bytes() < RESERVE_BYTES:
            # Leave the disk's reserve free, so that clients can still delete files.
            capacity_bytes = min(capacity_bytes, max(used_bytes, SEGMENTS_MIN * needed_bytes))
        if used_bytes + needed_bytes <= capacity_bytes:
            return
        markers = _list_files(sizes, kind, _MARKER_NAME)
        # Sort by last entry: an idle process's old segment may contain recent entries.
        for last_number, name in sorted(
            (self._read_last_number(name, sizes[name]), name) for name in disk_sizes
        ):
            if used_bytes + needed_bytes <= capacity_bytes:
                break
            if not markers or last_number > markers[-1][0]:
                markers.append((last_number, f"{kind}-{last_number:016d}.dropped"))
                self.folder.append(markers[-1][1], b"")
            self.folder.remove(name)
            used_bytes -= disk_sizes[name]
        for _, name in markers[:-1]:
            self.folder.remove(name)

    def _find_last_numbers(
        self, names: Iterable[str], sizes: dict[str, int]
    ) -> list[tuple[int, str]]:
        """Return the last number and the name of each segment. Read only changed segments."""
        cache = {
            segment: self._last_numbers[segment]
            for segment in sizes.items()
            if segment in self._last_numbers
        }
        last_numbers = []
        for name in names:
            segment = name, sizes[name]
            cache[segment] = cache.get(segment) or self._read_last_number(*segment)
            last_numbers.append((cache[segment], name))
        self._last_numbers = cache
        return last_numbers

    def _read_last_number(self, name: str, size: int) -> int:
        """Return the number of a segment's last entry, 0 if it has none."""
        for start in (max(size - BLOCK_BYTES, 0), 0):
            for entry in _scan_entries(self.folder.read(name, start), AuditQuery()):
                return entry.number
        return 0


def _list_files(
    names: Iterable[str], kind: Kind, pattern: re.Pattern[str] = _SEGMENT_NAME
) -> list[tuple[int, str]]:
    """Return sorted (sequence number, file name) pairs for a kind's segments or markers."""
    matches = filter(None, map(pattern.fullmatch, names))
    return sorted((int(match[2]), match[0]) for match in matches if match[1] == kind)


def _scan_entries(data: bytes, query: AuditQuery) -> Iterator[AuditEntry]:
    """Yield a segment's matching entries, newest first, skipping corrupt lines."""
    prefilters = query.prefilters()
    if not all(any(needle in data for needle in needles) for needles in prefilters):
        return
    for line in reversed(data.split(b"\n")):
        if all(any(needle in line for needle in needles) for needles in prefilters):
            with suppress(msgspec.MsgspecError, UnicodeDecodeError):
                if query.matches(entry := _decode(line)):
                    yield entry
