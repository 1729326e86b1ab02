"""Pins that keep unreferenced chunks on disk while downloads or uploads still need them.

- A download (reader) pins the chunks that it has yet to read, with a lease that it renews. A long
  one leases their version (`version_pins`).
- An upload pins each chunk that it writes or deduplicates, until its version is stored, it is
  aborted, or it times out.

An upload's name is its write id plus a suffix per attempt. Storing the version thus releases all
attempts, while aborting releases only one. Pins are limited, so slow clients cannot fill the disk.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from itertools import islice
from math import inf

import attrs

from dynamo.kernel.storage.records.version_pins import (
    DroppedChunkList,
    LeasedRange,
    VersionPinTracker,
)

RETAINED_MAX = 8192
"""Maximum unreferenced chunks that pins keep on disk."""

UPLOAD_PINS_MAX = 100_000
"""Maximum upload pins. The oldest are dropped first."""

INTERNAL_UPLOAD_PREFIX = b"own work "
"""The name prefix of internal uploads, which no client has started."""

ABANDONED_CHECKS = 240
"""Calls of `ChunkPinTracker.expire` (an hour) after which an inactive upload loses its pins.
Counting calls instead of seconds tolerates a pause of this process."""

IDLE_CHECKS_MAX = 4
"""The same limit for the chunks of deleted files, and after `ChunkPinTracker.shorten_timeouts`."""

REPLICATION_PIN_CHECKS = 7 * 24 * ABANDONED_CHECKS
"""The lifetime of a replication pin (a week) while other chunks keep arriving. It must outlast the
slowest transfer of one file, which could otherwise never complete."""

LONG_TRANSFER_PINS = 2000
"""Replication pins from which a transfer's chunks are protected across a restart."""


def is_client_upload(upload: bytes) -> bool:
    return bool(upload) and not upload.startswith(INTERNAL_UPLOAD_PREFIX)


@attrs.frozen
class DownloadLease:
    """The chunks that a download still needs."""

    digests: tuple[bytes, ...]
    expires_at: float
    """Time at which the reader expires if it is not renewed, in seconds."""


@attrs.define(repr=False)
class ChunkPinTracker:
    """The chunk pins of one process. Only `is_pinned` and `has_reader` are thread-safe."""

    retained_max: int = RETAINED_MAX
    uploads_max: int = UPLOAD_PINS_MAX
    freed_early: int = 0
    """Number of chunks that were freed early because of the limit."""

    upload_watchers: list[Callable[[bytes], None]] = attrs.field(factory=list)
    """Called with the upload's name for each new pin."""

    evicted: dict[bytes, float] = attrs.field(factory=dict)
    """The uploads that have lost pins to the limit and may still run, with those pins' deadline."""

    versions: VersionPinTracker = attrs.field(factory=VersionPinTracker)
    _readers: dict[str, DownloadLease] = attrs.field(factory=dict)
    _reader_counts: Counter[bytes] = attrs.field(factory=Counter)
    """Number of readers of each chunk."""

    uploads: dict[bytes, dict[bytes, float]] = attrs.field(factory=OrderedDict)
    """The uploads that pin each chunk, oldest first, each with its deadline in `_checks`. A plain
    dict would search for its oldest entry among all that were removed."""

    _checks: int = 0

    _replication_pins: int = 0
    _has_resumed_transfer: bool = False

    upload_pins: int = 0
    """The total number of pins in `uploads`."""

    _idle_checks: dict[bytes, int] = attrs.field(factory=dict)
    """The calls of `expire` since each upload was last active."""

    _short_timeout_uploads: set[bytes] = attrs.field(factory=set)

    retained: dict[bytes, None] = attrs.field(factory=OrderedDict)
    """Chunks that no record refers to, the oldest first."""

    def __len__(self) -> int:
        """Return the number of chunks that are kept although no record refers to them."""
        return len(self.retained)

    @property
    def may_expire(self) -> bool:
        """True if there are pins that `expire` could release."""
        return bool(self.has_readers or self.retained or self.uploads or self.evicted)

    @property
    def has_readers(self) -> bool:
        return bool(self._readers or self.versions.leases)

    @property
    def is_retaining_for_uploads(self) -> bool:
        """Return True if a chunk is kept for an upload."""
        return any(digest in self.uploads for digest in self.retained)

    def has_long_transfer(self) -> bool:
        """Return True if very many replicated chunks wait for their record."""
        has_many_pins = self._replication_pins >= LONG_TRANSFER_PINS
        return has_many_pins or (self._has_resumed_transfer and b"" in self.evicted)

    def resume_long_transfer(self) -> None:
        """Treat the replication pins of the previous process as evicted, which stops the sweep."""
        self._has_resumed_transfer = True
        self.evicted[b""] = self._checks + REPLICATION_PIN_CHECKS

    def count_upload_chunks(self) -> int:
        """Return the number of chunks that clients' unfinished uploads have pinned."""
        return sum(any(map(is_client_upload, uploads)) for uploads in self.uploads.values())

    def is_pinned(self, digest: bytes) -> bool:
        """Return True if the chunk must not be freed."""
        return self.has_reader(digest) or digest in self.uploads

    def has_reader(self, digest: bytes) -> bool:
        return digest in self._reader_counts or self.versions.is_pinned(digest)

    def has_replication_pin(self, digest: bytes) -> bool:
        """Return True if a chunk was replicated here and its record has not arrived yet."""
        return b"" in self.uploads.get(digest, ())

    def handle_disk_full(self) -> list[bytes]:
        """Release pins on a full disk. Return the chunks to free, or for `retain_pinned` if used.

        Downloads lose their pins immediately. Those of unfinished replication expire, since the
        sources still have the chunks. Those of uploads expire unless renewed.
        """
        replicated_chunks = list(filter(self.has_replication_pin, self.uploads))
        for digest in replicated_chunks:
            uploads = self.uploads[digest]
            uploads[b""] = min(uploads[b""], self._checks + IDLE_CHECKS_MAX)
        if self._has_resumed_transfer:
            self._has_resumed_transfer = False
            self.evicted.pop(b"", None)
        self.shorten_timeouts()
        return replicated_chunks + self._free_early(
            [digest for digest in self.retained if digest not in self.uploads]
        )

    def shorten_timeouts(self) -> None:
        """Shorten the timeout of the current client uploads, which are renewed while they run."""
        self._short_timeout_uploads = set(
            filter(is_client_upload, set().union(*self.uploads.values()))
        )

    def renew_reader(
        self, reader_id: str, digests: Iterable[bytes], expires_at: float
    ) -> list[bytes]:
        """Set which chunks a reader still needs. Return the chunks that may be freed now."""
        old_reader = self._readers.pop(reader_id, None)
        needed_chunks = tuple(dict.fromkeys(digests))
        if needed_chunks:
            self._readers[reader_id] = DownloadLease(needed_chunks, expires_at)
            self._reader_counts.update(needed_chunks)
        if old_reader is None:
            return []
        # The new pins were added first, so that chunks in both lists are not freed.
        for digest in old_reader.digests:
            if self._reader_counts[digest] > 1:
                self._reader_counts[digest] -= 1
            else:
                self._reader_counts.pop(digest, None)
        return self._release_unpinned(old_reader.digests)

    def renew_version_reader(self, reader_id: str, lease: LeasedRange | None) -> list[bytes]:
        """Like `renew_reader`, for a reader that leases a version. None ends the lease."""
        has_changed = self.versions.renew(reader_id, lease)
        return self._release_unpinned(list(self.retained)) if has_changed else []

    def pin_leased_chunks(self, dropped: DroppedChunkList) -> list[bytes]:
        """Pin the chunks that readers of a dropped list still need. Return the chunks to free."""
        return self._release_unpinned(list(self.retained)) if self.versions.keep(dropped) else []

    def expire(self, now: float) -> list[bytes]:
        """Release the pins of expired readers and inactive uploads. Return the chunks to free."""
        expired_readers = [
            name for name, reader in self._readers.items() if reader.expires_at <= now
        ]
        freeable = [
            digest for name in expired_readers for digest in self.renew_reader(name, (), now)
        ]
        for reader_id, lease in list(self.versions.leases.items()):
            if lease.expires_at <= now:
                freeable += self.renew_version_reader(reader_id, None)
        self._checks += 1
        names = set(self.evicted).union(*self.uploads.values())
        self._idle_checks = {name: self._idle_checks.get(name, 0) + 1 for name in names}
        idle_uploads = {name for name in names if self._idle_checks[name] > IDLE_CHECKS_MAX}
        ended_uploads = {
            name
            for name in idle_uploads
            if name in self._short_timeout_uploads or self._idle_checks[name] > ABANDONED_CHECKS
        }
        self.evicted = {
            name: deadline
            for name, deadline in self.evicted.items()
            if name not in ended_uploads and deadline >= self._checks
        }
        is_full_scan = ended_uploads or self._checks % ABANDONED_CHECKS == 0
        for digest in list(self.uploads if is_full_scan else self.retained):
            expired_uploads = idle_uploads if digest in self.retained else ended_uploads
            for name, deadline in list(self.uploads.get(digest, {}).items()):
                if name in expired_uploads or deadline < self._checks:
                    self.retained[digest] = None
                    freeable += self.unpin_aborted_upload([digest], name)
        return freeable

    def renew_upload(self, upload: bytes) -> None:
        """Reset an upload's inactivity timeout."""
        self._idle_checks.pop(upload, None)

    def pin_for_upload(self, digest: bytes, upload: bytes = b"") -> list[bytes]:
        """Pin a chunk for an upload. Return the chunks to free because of the pin limit.

        An empty name means replication: any record with the chunk releases the pin, or it expires.
        """
        self.renew_upload(upload)
        uploads = self.uploads.setdefault(digest, {})
        self.upload_pins += upload not in uploads
        self._replication_pins += not upload and upload not in uploads
        uploads[upload] = inf if upload else self._checks + REPLICATION_PIN_CHECKS
        for watcher in self.upload_watchers:
            watcher(upload)
        if self.upload_pins <= self.uploads_max:
            return []
        oldest_chunk = next(iter(self.uploads))
        name, deadline = next(iter(self.uploads[oldest_chunk].items()))
        self.evicted[name] = deadline
        return self.unpin_aborted_upload([oldest_chunk], name)

    def unpin_aborted_upload(self, digests: Iterable[bytes], upload: bytes = b"") -> list[bytes]:
        """Release an aborted upload's pins. Return the chunks to free."""
        chunks = list(digests)
        for digest in chunks:
            self._unpin_upload(digest, upload)
        return self._release_unpinned(chunks)

    def unpin_stored_version(self, write_id: bytes, digests: Iterable[bytes]) -> list[bytes]:
        """Release the upload and replication pins of a stored version. Return the chunks to
        free."""
        chunks = [digest for digest in digests if digest in self.uploads]
        for digest in chunks:
            for upload in list(self.uploads.get(digest, ())):
                if not upload or upload.startswith(write_id):
                    self._unpin_upload(digest, upload)
        return self._release_unpinned(chunks)

    def retain_pinned(self, digests: Iterable[bytes]) -> list[bytes]:
        """Keep the given unreferenced chunks on disk if they are pinned. Return the chunks to free:
        the unpinned ones, and the oldest pinned ones beyond `retained_max`."""
        freeable = []
        for digest in digests:
            if self.is_pinned(digest):
                self.retained[digest] = None
            else:
                freeable.append(digest)
        return freeable + self._free_early(
            list(islice(self.retained, max(len(self.retained) - self.retained_max, 0)))
        )

    def _free_early(self, digests: list[bytes]) -> list[bytes]:
        for digest in digests:
            del self.retained[digest]
            self._reader_counts.pop(digest, None)
            self.versions.unpin(digest)
            self._replication_pins -= self.has_replication_pin(digest)
            self.upload_pins -= len(self.uploads.pop(digest, ()))
        self.freed_early += len(digests)
        return digests

    def _unpin_upload(self, digest: bytes, upload: bytes) -> None:
        uploads = self.uploads.get(digest, {})
        if upload in uploads:
            del uploads[upload]
            self.upload_pins -= 1
            self._replication_pins -= not upload
            if not uploads:
                del self.uploads[digest]

    def _release_unpinned(self, digests: Iterable[bytes]) -> list[bytes]:
        """Stop retaining the given chunks that have no pins left, and return them."""
        freeable = []
        for digest in digests:
            if digest in self.retained and not self.is_pinned(digest):
                del self.retained[digest]
                freeable.append(digest)
        return freeable
