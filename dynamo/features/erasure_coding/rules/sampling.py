"""A uniform sample of distinct chunks, in bounded memory."""

import attrs

SAMPLE_MAX = 4096
"""Chunks that a sample keeps. Sums over more chunks are estimates, good to a few percent."""


@attrs.define
class ChunkSample[T]:
    """Keeps the chunks whose digest is a multiple of `weight`, each with a value.

    The digest alone decides, so a chunk counts once however many files share it.
    """

    values: dict[bytes, T] = attrs.field(factory=dict)
    weight: int = 1
    """The number of chunks that each kept one stands for."""

    def add(self, digest: bytes, value: T) -> None:
        """Offer a chunk. If it was offered before, it keeps its first value."""
        if self._is_sampled(digest):
            self.values.setdefault(digest, value)
        while len(self.values) > SAMPLE_MAX:
            self.weight *= 2
            self.values = {
                d: sampled_value for d, sampled_value in self.values.items() if self._is_sampled(d)
            }

    def _is_sampled(self, digest: bytes) -> bool:
        return int.from_bytes(digest) % self.weight == 0
