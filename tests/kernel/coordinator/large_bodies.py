"""Bodies that are stored as chunks, for the tests of uploads, downloads and copies."""

from dynamo.kernel.coordinator.bodies.uploads import (
    CHUNK_BYTES,
    INLINE_MAX,
)
from tests.support.cluster import TestCluster, body_of

LARGE = bytes(range(256)) * (INLINE_MAX // 64)


BIG = body_of(5 * CHUNK_BYTES + 17)


def stored(cluster: TestCluster) -> list[int]:
    """Return the number of chunks on each node."""
    return [len(node.chunks.stored) for node in cluster.nodes.values()]
