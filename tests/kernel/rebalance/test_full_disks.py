"""A ring change and the freeing of space do not wait for each other."""

from tests.support.transfers import (
    cluster_of,
    count,
    emptied,
    fill,
    fill_up,
    owners_to_be,
    transfer,
)


def test_a_joiner_pulls_from_all_owners_if_one_is_too_full_to_recover() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    full = emptied(cluster, "n2")
    count(cluster)
    full.engine.bytes_max = 0
    fill_up(cluster, full)
    assert not full.node_state.has_all_data
    cluster.change(*cluster.names)
    cluster.cut("n3")
    assert transfer(cluster, "n4") == []
    cluster.heal()
    cluster.pass_time(10)
    assert transfer(cluster, "n4") == ["n4"]
    keys = [f"k{i}" for i in range(100) if "n4" in owners_to_be(cluster, f"k{i}")]
    assert {len(cluster.nodes["n4"].owned(key).versions) for key in keys} == {1}


def test_a_former_owner_frees_its_replicas_during_the_next_change() -> None:
    cluster = cluster_of(3, 5)
    fill(cluster)
    cluster.change(*cluster.names[:4])
    transfer(cluster, *cluster.names[:4])
    cluster.switch()
    cluster.end()
    cluster.change(*cluster.names)
    node, keys = cluster.nodes["n1"], {f"k{i}" for i in range(100)}
    while cluster.run(node.background.cleanup.step()):
        pass
    owned = {k for k in keys if "n1" in (*cluster.ranking(k)[:3], *owners_to_be(cluster, k))}
    assert {key for key in keys if node.owned(key).versions} == owned < keys
