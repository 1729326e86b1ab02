"""Chunks that are in use although no record on this disk refers to them.

A chunk is freed when the last record that names it is gone. But a client may still be downloading
the old file, and an upload may rely on a chunk that it found here. Such chunks are *kept* until
their last use ends.

- A *reader* is a download, which may run through another node. It names the chunks that it still
  needs, and renews this from time to time.
- An *upload* has written a chunk, or found it here. Its use ends when its own version is stored, or
  when the upload is given up. Other files with the same chunk may come and go meanwhile. An upload
  that falls silent is forgotten, because its node may have died.

An upload's name begins with the id of its write, so that the stored version tells which uploads it
ends. The rest of the name is different in each try of the request: one try may be given up while
another one goes on.

The number of kept chunks is limited, so that slow clients cannot fill the disk.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable

import attrs

KEPT_MAX = 8192
"""Most chunks without a record that are kept. Each has up to 1 MiB."""

UPLOADED_MAX = 100_000
"""Most uses by unfinished uploads that are remembered. The oldest are forgotten first."""

OWN_WORK = b"own work "
"""The beginning of the names of uploads that a node makes for itself, and no client."""

STALLED = OWN_WORK + b"stalled"
"""The upload that takes over the unfinished copies on a full disk. Nothing renews it."""

SILENT_LOOKS = 4
"""Calls of `ChunkUses.expire` in a row that an upload may be silent for. Calls are counted, and not
seconds, so that a pause of this process ends no upload."""


@attrs.frozen
class ChunkReader:
    """The chunks that a download still needs."""

    digests: tuple[bytes, ...]
    until: float
    """Time at which the reader expires if it is not renewed, in seconds."""


@attrs.define
class ChunkUses:
    """The chunk uses of one process.

    `is_used` and `is_read` may be called from another thread than the other methods.
    """

    kept_max: int = KEPT_MAX
    uploads_max: int = UPLOADED_MAX
    given_up: int = 0
    """Number of chunks that were freed early because of the limit."""

    orphans: dict[bytes, float] = attrs.field(factory=dict)
    """Chunks that the scrub has found without a reference, and since when nobody has needed
    them."""

    upload_watchers: list[Callable[[], None]] = attrs.field(factory=list)
    """Called for each chunk of a client's upload."""

    _readers: dict[str, ChunkReader] = attrs.field(factory=dict)
    _read: Counter[bytes] = attrs.field(factory=Counter)
    """Number of readers of each chunk."""

    _uploads: dict[bytes, dict[bytes, None]] = attrs.field(factory=dict)
    """The names of the uploads that use each chunk. Chunks and names are in the order in which they
    came."""

    _upload_uses: int = 0
    """Number of names in `_uploads`."""

    _silent: dict[bytes, int] = attrs.field(factory=dict)
    """For the uploads that keep a chunk, the number of looks since they were last heard of."""

    _expiring: set[bytes] = attrs.field(factory=set)
    """The chunks in `_uploads` that `note_full` has already returned."""

    _kept: dict[bytes, None] = attrs.field(factory=dict)
    """Chunks that no record refers to, the oldest first."""

    def __len__(self) -> int:
        """Return the number of chunks that are kept although no record refers to them."""
        return len(self._kept)

    @property
    def may_expire(self) -> bool:
        """Return True if `expire` has something to look at."""
        return bool(self._readers or self._kept)

    @property
    def may_drop_uploads(self) -> bool:
        """True if uploads pin so many chunks that their oldest pins may have been evicted."""
        return self._upload_uses > self.uploads_max // 2

    @property
    def has_readers(self) -> bool:
        """Return True if a download is under way."""
        return bool(self._readers)

    @property
    def keeps_for_uploads(self) -> bool:
        """Return True if a chunk is kept for an upload."""
        return any(digest in self._uploads for digest in self._kept)

    def is_used(self, digest: bytes) -> bool:
        """Return True if the chunk must not be freed."""
        return self.is_read(digest) or digest in self._uploads

    def is_read(self, digest: bytes) -> bool:
        """Return True if a download needs the chunk."""
        return digest in self._read

    def is_copied(self, digest: bytes) -> bool:
        """Return True if the chunk is a copy from another member whose record has not come."""
        uploads = self._uploads.get(digest, ())
        return b"" in uploads or STALLED in uploads

    def note_full(self) -> list[bytes]:
        """Note that the disk is full. Return the chunks to free, or to `keep` if still in use.

        Slow downloads lose their chunks at once. Unfinished copies from other members expire,
        because their files may be deleted before there is space. Their sources still have them.
        Uploads expire unless they are renewed, because they may have ended without this node.
        """
        copied = [digest for digest, uploads in self._uploads.items() if b"" in uploads]
        for digest in copied:
            self._upload_uses += STALLED not in self._uploads[digest]
            self._uploads[digest][STALLED] = None
            self._end(digest, b"")
        uploaded = [
            digest
            for digest, uploads in self._uploads.items()
            if digest not in self._expiring and not all(n.startswith(OWN_WORK) for n in uploads)
        ]
        self._expiring.update(uploaded)
        unneeded = [d for d in self._kept if not (self.is_copied(d) or d in self._expiring)]
        return copied + uploaded + self._give_up(unneeded)

    def renew_reader(self, reader: str, digests: Iterable[bytes], until: float) -> list[bytes]:
        """Set which chunks a reader still needs. Return the chunks that may be freed now."""
        before = self._readers.pop(reader, None)
        wanted = tuple(dict.fromkeys(digests))
        if wanted:
            self._readers[reader] = ChunkReader(wanted, until)
            self._read.update(wanted)
        if before is None:
            return []
        # The new uses are counted first, so that chunks in both lists are not freed.
        for digest in before.digests:
            if self._read[digest] > 1:
                self._read[digest] -= 1
            else:
                self._read.pop(digest, None)
        return self._unused(before.digests)

    def expire(self, now: float) -> list[bytes]:
        """Forget late readers and silent uploads. Return the chunks that may be freed now."""
        late = [name for name, reader in self._readers.items() if reader.until <= now]
        free = [digest for name in late for digest in self.renew_reader(name, (), now)]
        uses = [(digest, name) for digest in self._kept for name in self._uploads.get(digest, ())]
        self._silent = {name: self._silent.get(name, 0) + 1 for _, name in uses}
        for digest, name in uses:
            if self._silent[name] > SILENT_LOOKS:
                free += self.end_upload([digest], name)
        return free

    def renew_upload(self, upload: bytes) -> None:
        """Note that an upload goes on."""
        self._silent.pop(upload, None)

    def add_upload(self, digest: bytes, upload: bytes = b"") -> list[bytes]:
        """Note that an upload relies on a chunk. Return the chunks that may be freed now.

        Without a name, the chunk is a copy from another member. Any record with the chunk ends this
        use. None comes if the file is replaced or coded meanwhile, and the use then falls silent.
        """
        self.renew_upload(upload)
        self.orphans.pop(digest, None)
        for watcher in self.upload_watchers if upload and not upload.startswith(OWN_WORK) else ():
            watcher()
        uploads = self._uploads.setdefault(digest, {})
        if upload not in uploads:
            uploads[upload] = None
            self._upload_uses += 1
        if self._upload_uses <= self.uploads_max:
            return []
        oldest = next(iter(self._uploads))
        self._end(oldest, next(iter(self._uploads[oldest])))
        return self._unused([oldest])

    def end_upload(self, digests: Iterable[bytes], upload: bytes = b"") -> list[bytes]:
        """Note that an upload was given up. Return those of its chunks that may be freed now."""
        some = list(digests)
        for digest in some:
            self._end(digest, upload)
        return self._unused(some)

    def store(self, write: bytes, digests: Iterable[bytes]) -> list[bytes]:
        """Note that a version with these chunks is stored. Return the chunks that may be freed now.

        This ends all uploads for the same write, and the uses of copies from other members.
        """
        some = [digest for digest in digests if digest in self._uploads]
        for digest in some:
            for upload in list(self._uploads.get(digest, ())):
                if upload in (b"", STALLED) or upload.startswith(write):
                    self._end(digest, upload)
        return self._unused(some)

    def forget_uploads(self, digests: Iterable[bytes]) -> None:
        """Forget all uploads of these chunks. They ended without a message."""
        for digest in digests:
            self._upload_uses -= len(self._uploads.pop(digest, ()))
            self._expiring.discard(digest)

    def keep(self, digests: Iterable[bytes]) -> list[bytes]:
        """Keep chunks that no record refers to any more.

        Return the chunks that must be freed anyway.

        Those are chunks that are not in use, and the oldest ones if too many are kept.
        """
        free = []
        for digest in digests:
            if self.is_used(digest):
                self._kept[digest] = None
            else:
                free.append(digest)
        return free + self.give_up(max(len(self._kept) - self.kept_max, 0))

    def give_up(self, count: int) -> list[bytes]:
        """Forget the uses of the `count` oldest kept chunks and return these chunks."""
        return self._give_up(list(self._kept)[:count])

    def _give_up(self, digests: list[bytes]) -> list[bytes]:
        for digest in digests:
            del self._kept[digest]
            self._read.pop(digest, None)
        self.forget_uploads(digests)
        self.given_up += len(digests)
        return digests

    def _end(self, digest: bytes, upload: bytes) -> None:
        uploads = self._uploads.get(digest, {})
        if upload in uploads:
            del uploads[upload]
            self._upload_uses -= 1
            if not uploads:
                del self._uploads[digest]
                self._expiring.discard(digest)

    def _unused(self, digests: Iterable[bytes]) -> list[bytes]:
        """Stop keeping those of the chunks that are not in use any more, and return them."""
        free = []
        for digest in digests:
            if digest in self._kept and not self.is_used(digest):
                del self._kept[digest]
                free.append(digest)
        return free
