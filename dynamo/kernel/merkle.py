"""Merkle trees, with which two replicas of a partition find the keys that differ (Dynamo §4.7).

Keys are assigned to leaves by their hash position. A leaf is the sum, modulo 2^64, of its keys'
fingerprints: an additive multiset hash (Bellare and Micciancio, "A new paradigm for collision-free
hashing", 1997). A write subtracts the old fingerprint and adds the new one, so a leaf is never
rescanned. Inner nodes are hashed on demand. Replicas compare roots, descend into differing
subtrees, and finally compare the keys of differing leaves.

A fingerprint covers the key, the causal context, each version's dot and mutable metadata, and the
deduplication entries of replaced writes. It omits content, which the dot identifies. 64 bits
protect only against accidents: crafted collisions could hide a difference, but not cause one.
"""

import sys
from array import array
from collections.abc import Sequence
from hashlib import blake2b

import attrs
import msgspec

from dynamo.kernel.model.record import Record

FAN_OUT = 16

LEAVES_MAX = 256

LEAVES_MIN = 16

LEAVES_IN_ALL = 2**18
"""Target number of leaves over all partitions (2 MiB), subject to `LEAVES_MIN` per partition."""

HASH_BYTES = 8
POSITION_BITS = 64
MASK = 2**64 - 1

_encode = msgspec.msgpack.Encoder().encode


@attrs.frozen
class TreeShape:
    """The geometry of the Merkle trees, determined by the number of partitions."""

    partitions: int
    leaves: int
    """Leaves of each partition, a power of two."""

    depth: int
    """Level of the leaves. The root has level 0."""

    shift: int
    """Number of low bits of a hash position that do not influence the leaf."""

    @classmethod
    def for_partitions(cls, partitions: int) -> TreeShape:
        leaves = min(LEAVES_MAX, max(LEAVES_MIN, LEAVES_IN_ALL // partitions))
        depth = 1
        while FAN_OUT**depth < leaves:
            depth += 1
        # The highest bits of a position choose the partition, and the next ones the leaf.
        shift = POSITION_BITS - (partitions * leaves).bit_length() + 1
        return cls(partitions, leaves, depth, shift)

    def locate(self, position: bytes) -> tuple[int, int]:
        """Return the partition and leaf of a hash position (`dynamo.api.partitions.position`)."""
        return divmod(int.from_bytes(position, "big") >> self.shift, self.leaves)

    def bounds(self, partition: int, leaf: int) -> tuple[bytes, bytes | None]:
        """Return a leaf's half-open range of hash positions. The end is None for the last leaf."""
        start = (partition * self.leaves + leaf) << self.shift
        end = start + (1 << self.shift)
        stop = None if end > MASK else end.to_bytes(8, "big")
        return start.to_bytes(8, "big"), stop

    def empty_leaves(self) -> array[int]:
        """Return the leaves of a partition without keys."""
        return array("Q", bytes(8 * self.leaves))

    def leaves_per_node(self, level: int) -> int:
        """Return the number of leaves below a node of this level."""
        return min(self.leaves, int(FAN_OUT ** (self.depth - level)))

    def children(self, level: int, nodes: Sequence[int]) -> list[int]:
        """Return the child indexes of these Merkle tree nodes, ignoring indexes out of range."""
        fan_out = self.leaves_per_node(level) // self.leaves_per_node(level + 1)
        width = self.leaves // self.leaves_per_node(level)
        return [n * fan_out + i for n in nodes if 0 <= n < width for i in range(fan_out)]

    def hash(self, leaves: array[int], level: int, node: int) -> bytes:
        """Return the 8-byte hash of a Merkle tree node."""
        span = self.leaves_per_node(level)
        subtree = leaves[node * span : (node + 1) * span]
        # Hash big-endian bytes, so that all architectures agree.
        if sys.byteorder == "little":
            subtree.byteswap()
        # A leaf already has 64 bits, so it is sent as it is.
        if span == 1:
            return subtree.tobytes()
        return blake2b(subtree, digest_size=HASH_BYTES).digest()

    def root(self, leaves: array[int]) -> bytes:
        return self.hash(leaves, 0, 0)

    def hashes(self, leaves: array[int], level: int, nodes: Sequence[int]) -> bytes:
        """Return the concatenated hashes of these Merkle tree nodes."""
        return b"".join([self.hash(leaves, level, node) for node in nodes])

    def differing_nodes(
        self, leaves: array[int], level: int, nodes: Sequence[int], peer_hashes: bytes
    ) -> list[int]:
        """Return the nodes whose hashes differ from `peer_hashes`, which a peer got from `hashes`.

        Raises `ValueError` if the length of `peer_hashes` does not fit the number of nodes.
        """
        if len(peer_hashes) != HASH_BYTES * len(nodes):
            raise ValueError(f"{len(peer_hashes)} bytes are not the hashes of {len(nodes)} nodes")
        return [
            node
            for i, node in enumerate(nodes)
            if self.hash(leaves, level, node) != peer_hashes[HASH_BYTES * i : HASH_BYTES * (i + 1)]
        ]


def update_leaf(leaves: array[int], leaf: int, delta: int) -> None:
    """Add a change of a key's fingerprint to its leaf."""
    leaves[leaf] = (leaves[leaf] + delta) & MASK


def fingerprint(index_row: bytes, record: Record) -> int:
    """Return the 64-bit fingerprint of a record's metadata. Content does not affect it."""
    context = record.context
    if len(context) > 1:
        context = dict(sorted(context.items()))
    dots = [(v.actor, v.counter, *(note.stamp for note in v.notes)) for v in record.versions]
    fields = (context, dots, record.replaced) if record.replaced else (context, dots)
    digest = blake2b(index_row + _encode(fields), digest_size=HASH_BYTES).digest()
    return int.from_bytes(digest, "big")
