"""Encrypts and hashes the chunks of an upload, and computes its ETag."""

from blake3 import blake3

from dynamo.kernel.coordinator.requests import Upload


class ChunkMaker:
    """The cipher and hash state of one upload. Any thread may use it, but only one at a time."""

    def __init__(self, upload: Upload) -> None:
        self._encrypt = upload.encrypt
        self._hasher = blake3() if upload.describe is None else None
        """Running hash of the plaintext. None if the caller supplies the ETag."""
        self._is_first = True

    @property
    def only_hashes_once(self) -> bool:
        """True if each chunk needs just one BLAKE3 pass, which is cheaper than a thread handoff."""
        return self._encrypt is None and self._hasher is None

    def make_chunk(self, piece: bytes) -> tuple[bytes, bytes]:
        """Return the digest and the stored bytes of the body's next chunk."""
        is_first, self._is_first = self._is_first, False
        if self._hasher is not None:
            self._hasher.update(piece)
            if is_first and self._encrypt is None:
                return self._hasher.digest(), piece
        chunk = piece if self._encrypt is None else self._encrypt(piece)
        return blake3(chunk).digest(), chunk

    def etag(self) -> str:
        """Return the BLAKE3 ETag of the data so far, or "" if the caller supplies the ETag."""
        return "" if self._hasher is None else self._hasher.hexdigest()
