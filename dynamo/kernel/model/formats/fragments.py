"""The stored format of an erasure-coded fragment (`dynamo.features.erasure_coding`).

A stripe is k consecutive data chunks plus their parity chunks. Fragment i consists of chunk i of
every stripe. All are ordinary content-addressed chunks.

    data     c0 c1 c2 c3 | c4 c5 c6 c7      fragment 0: c0 c4  ...  fragment 4: P0 P1
    parity         P0 Q0 |       P1 Q1      fragment 3: c3 c7       fragment 5: Q0 Q1

A short last stripe would need as much parity as a full one, so in small files it is re-split into k
equal tail chunks (`Cut`). With k = 1, the only fragment is a full replica.
"""

from collections.abc import Sequence

import msgspec
from blake3 import blake3

from dynamo.kernel.model.record import Record, make_draft

CONTENT_ID_BYTES = 16

Dots = tuple[tuple[str, int], ...]
"""Some versions of a key, as the highest counter of each actor."""


def content_id(chunks: Sequence[bytes]) -> bytes:
    """Return the id of the content with these chunks. Versions with equal bytes share it."""
    return blake3(b"".join(chunks)).digest(CONTENT_ID_BYTES)


class Cut(msgspec.Struct, frozen=True, array_like=True):
    """A short last stripe: its original `chunks`, and the k equal `pieces` that replace them."""

    chunks: tuple[bytes, ...]
    sizes: tuple[int, ...]
    """The length of each of `chunks`."""

    pieces: tuple[bytes, ...]
    piece_bytes: int
    """The length of each of `pieces`. The last may be shorter."""


class Fragment(msgspec.Struct, frozen=True, array_like=True):
    """One member's erasure-coded fragment of a file's content."""

    key: bytes

    chunks: tuple[bytes, ...]
    """Digests of all chunks of the original file body."""

    k: int
    index: int
    parity: tuple[bytes, ...] = ()
    """For a parity fragment, the digest of its chunk in each stripe."""

    sizes: tuple[int, ...] = ()
    """For a parity fragment, the lengths of the file's data chunks."""

    cut: Cut | None = None
    """Set if the last stripe was re-split into equal tail chunks."""

    dots: Dots = ()
    """The versions for which it was stored. If empty, an owner's scan adds them."""

    chunk_bytes: int = 0
    """The file's chunk size, for reserving memory and space, or 0 if it was not recorded."""

    @property
    def stripes(self) -> int:
        return -(-len(self.chunks) // self.k)

    @property
    def data_chunks(self) -> tuple[bytes, ...]:
        """Return the chunks of all data fragments, stripe by stripe."""
        if self.cut is None:
            return self.chunks
        return self.chunks[: -len(self.cut.chunks)] + self.cut.pieces

    @property
    def own_chunks(self) -> tuple[bytes, ...]:
        """Return this fragment's chunk digests, at most one per stripe."""
        return self.parity if self.index >= self.k else self.data_chunks[self.index :: self.k]

    def as_record(self) -> Record:
        """Return a dummy record that references this fragment's chunks, for reference counting."""
        return Record({}, (make_draft(write=b"", size=0, etag="", chunks=self.own_chunks),))
