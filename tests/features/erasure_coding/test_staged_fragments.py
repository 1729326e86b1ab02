"""A fragment's chunks are flushed before its row is committed."""

import pytest
from twisted.internet.defer import succeed

from tests.features.erasure_coding.test_full_cluster import SIZE, limit, settle, with_files


def defer_syncs(chunks) -> None:
    """Make `has` deny new chunks until they are synced, as it does on a real disk."""
    durable = set(chunks.stored)
    chunks.has = lambda digest: digest in durable and digest in chunks.stored
    chunks.find_unsynced = lambda digests: (chunks.stored.keys() & set(digests)) - durable
    chunks.sync = lambda digests: durable.update(chunks.find_unsynced(digests))
    chunks.flush = lambda digests: succeed(chunks.sync(digests))


@pytest.mark.long
def test_a_conversion_into_the_reserve_flushes_its_chunks() -> None:
    cluster = with_files(1, 5)
    for name in cluster.names[:4]:
        defer_syncs(cluster.nodes[name].chunks)
        limit(cluster, name, 0, reserve=SIZE // 3)
    cluster.change(*cluster.names)
    cluster.switch()
    cluster.end()
    settle(cluster, cluster.names, 4)
    assert {node.chunks.bytes_used() for node in cluster.up} == {SIZE // 3}
