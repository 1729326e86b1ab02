"""Leases on versions whose chunks are too many to pin one by one.

A stored version references its chunks, so its lease costs nothing until a commit drops the version,
or a fragment of it. The leased chunks are then pinned, and the chunk list stays in memory, because
a download fetches it page by page. All leases of a version share one list.
"""

from typing import NamedTuple

import attrs

from dynamo.kernel.model.record import RecordId, Version
from dynamo.kernel.model.size_limits import CHUNKS_MAX

KEPT_DIGESTS_MAX = 2 * CHUNKS_MAX
"""Maximum total length of the lists in memory. The oldest are forgotten first."""

VersionName = tuple[RecordId, str]
"""The record of a version, and its `Version.id`."""


class DroppedChunkList(NamedTuple):
    """The chunks of a version or of an erasure-coded file, which a commit no longer references."""

    record_id: RecordId
    chunks: tuple[bytes, ...]
    version: Version | None = None
    """None for a fragment, which belongs to all versions with its content."""


@attrs.frozen
class LeasedRange:
    """The chunks of a version from index `first` up to `stop`."""

    name: VersionName
    first: int
    stop: int
    first_digest: bytes
    """The digest of the chunk at `first`, which identifies the version's fragments."""

    expires_at: float

    def concerns(self, dropped: DroppedChunkList) -> bool:
        record_id, version_id = self.name
        if record_id != dropped.record_id:
            return False
        if dropped.version is not None:
            return dropped.version.id == version_id
        return dropped.chunks[self.first : self.first + 1] == (self.first_digest,)


@attrs.define(eq=False, repr=False)
class VersionPinTracker:
    """The version leases of one process. Only `is_pinned` is thread-safe."""

    leases: dict[str, LeasedRange] = attrs.field(factory=dict)
    """The leases by reader."""

    _kept_lists: dict[VersionName, list[DroppedChunkList]] = attrs.field(factory=dict)
    _pinned_chunks: set[bytes] = attrs.field(factory=set)

    def is_pinned(self, digest: bytes) -> bool:
        return digest in self._pinned_chunks

    def unpin(self, digest: bytes) -> None:
        self._pinned_chunks.discard(digest)

    def find_version(self, name: VersionName) -> Version | None:
        """Return a leased version that has been dropped, or None."""
        versions = (kept.version for kept in self._kept_lists.get(name, ()))
        return next(filter(None, versions), None)

    def renew(self, reader_id: str, lease: LeasedRange | None) -> bool:
        """Replace a reader's lease, or end it. Return True if chunks may have lost their pins."""
        old_lease = self.leases.pop(reader_id, None)
        if lease is not None:
            self.leases[reader_id] = lease
        if not any(each and each.name in self._kept_lists for each in (old_lease, lease)):
            return False
        self._update_pins()
        return True

    def keep(self, dropped: DroppedChunkList) -> bool:
        """Pin the leased chunks of a dropped list. Return True if the pins have changed."""
        names = [lease.name for lease in self.leases.values() if lease.concerns(dropped)]
        for name in dict.fromkeys(names):
            kept_lists = self._kept_lists.setdefault(name, [])
            if dropped.version is not None:
                kept_lists[:] = [dropped]
            elif self.find_version(name) is None and dropped not in kept_lists:
                kept_lists.append(dropped)
        if names:
            while self._count_kept_digests() > KEPT_DIGESTS_MAX:
                del self._kept_lists[next(iter(self._kept_lists))]
            self._update_pins()
        return bool(names)

    def _count_kept_digests(self) -> int:
        return sum(len(kept.chunks) for lists in self._kept_lists.values() for kept in lists)

    def _update_pins(self) -> None:
        """Pin the leased ranges of the kept lists, and forget the lists without a lease."""
        ranges: dict[VersionName, list[tuple[int, int]]] = {}
        for lease in self.leases.values():
            ranges.setdefault(lease.name, []).append((lease.first, lease.stop))
        pinned_chunks: set[bytes] = set()
        for name, kept_lists in list(self._kept_lists.items()):
            if name not in ranges:
                del self._kept_lists[name]
            covered_end = 0
            for first, stop in sorted(ranges.get(name, ())):
                for kept in kept_lists:
                    pinned_chunks.update(kept.chunks[max(first, covered_end) : stop])
                covered_end = max(covered_end, stop)
        self._pinned_chunks = pinned_chunks
