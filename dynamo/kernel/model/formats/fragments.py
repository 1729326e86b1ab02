"""The part of a coded file that one member keeps (`dynamo.features.erasure_coding`).

A *stripe* is k chunks of a file in a row, and parity chunks that are computed from them. *Fragment*
number i is chunk i of each stripe. All of these are ordinary chunks, named by their digests.

    chunks   c0 c1 c2 c3 | c4 c5 c6 c7      fragment 0: c0 c4   ...   fragment 4: P0 P1
    parity      P0 Q0    |    P1 Q1         fragment 3: c3 c7         fragment 5: Q0 Q1

A short last stripe would need as much parity as a full one. So in a small file its bytes are *cut*
anew, into k equal *pieces*. These take the place of its chunks.

With k = 1 there is only fragment 0, which is a full copy.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from blake3 import blake3

from dynamo.kernel.model.record import Record, make_draft

CONTENT_ID_BYTES = 16


def content_id(chunks: Sequence[bytes]) -> bytes:
    """Return the id of the content with these chunks. Versions with equal bytes share it."""
    return blake3(b"".join(chunks)).digest(CONTENT_ID_BYTES)


class Cut(msgspec.Struct, frozen=True, array_like=True):
    """The last chunks of a content, and the pieces that have the same bytes."""

    chunks: tuple[bytes, ...]
    sizes: tuple[int, ...]
    """The length of each of `chunks`."""

    pieces: tuple[bytes, ...]
    piece_bytes: int
    """The length of each piece. The last one may be shorter."""


class Fragment(msgspec.Struct, frozen=True, array_like=True):
    """A fragment of one content of a key."""

    key: bytes
    """The key of the record."""

    chunks: tuple[bytes, ...]
    """All chunks of the content."""

    k: int
    index: int
    parity: tuple[bytes, ...] = ()
    """For an `index` of k or more, the parity chunk of each stripe."""

    sizes: tuple[int, ...] = ()
    """For an `index` of k or more, the length of each of `data_chunks`."""

    cut: Cut | None = None
    """None unless the last stripe is cut."""

    @property
    def stripes(self) -> int:
        """Return the number of stripes."""
        return -(-len(self.chunks) // self.k)

    @property
    def data_chunks(self) -> tuple[bytes, ...]:
        """Return the chunks of all data fragments, stripe by stripe."""
        if self.cut is None:
            return self.chunks
        return self.chunks[: -len(self.cut.chunks)] + self.cut.pieces

    @property
    def own_chunks(self) -> tuple[bytes, ...]:
        """Return the chunks of this fragment, one for each stripe that has one."""
        return self.parity if self.index >= self.k else self.data_chunks[self.index :: self.k]

    def as_record(self) -> Record:
        """Return a record that needs the same chunks, so that they can be counted alike."""
        return Record({}, (make_draft(write=b"", size=0, etag="", chunks=self.own_chunks),))
