"""Turns the pieces of a body into chunks: it encrypts and names them, and computes the ETag."""

from __future__ import annotations

from blake3 import blake3

from dynamo.kernel.coordinator.requests import Upload


class ChunkMaker:
    """The chunks of one upload. Any thread may make the next one, but only one at a time."""

    def __init__(self, upload: Upload) -> None:
        self._encrypt = upload.encrypt
        self._whole = blake3() if upload.describe is None else None
        """The digest of the plain body. None if the upload has an ETag of its own."""
        self._is_first = True

    def make(self, piece: bytes) -> tuple[bytes, bytes]:
        """Return the name and the bytes of the chunk for the next piece of the body."""
        is_first, self._is_first = self._is_first, False
        if self._whole is not None:
            self._whole.update(piece)
            if is_first and self._encrypt is None:
                return self._whole.digest(), piece
        chunk = piece if self._encrypt is None else self._encrypt(piece)
        return blake3(chunk).digest(), chunk

    def etag(self) -> str:
        """Return the usual ETag of the pieces so far, or "" if the upload has one of its own."""
        return "" if self._whole is None else self._whole.hexdigest()
