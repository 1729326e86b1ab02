"""Only clients slow down repair: an idle cluster makes no pauses, and a busy one makes them also
within a large file."""

from collections.abc import Callable

import pytest

from dynamo.kernel.background.admission import STREAMING_SHARE_MAX
from dynamo.kernel.background.task import Task
from dynamo.kernel.coordinator.bodies import uploads
from dynamo.kernel.rebalance.partition_pull import GRANT_RENEWED_S
from dynamo.kernel.replica.chunk_leases import UPLOAD_ACTIVE_S
from dynamo.kernel.wire.message import PeerRequest
from dynamo.kernel.wire.peer_messages import ChunksKeep
from tests.support.cluster import TestCluster, body_of
from tests.support.receipts import drop_delivered_hints
from tests.support.transfers import count

CHUNKS, CHUNK_BYTES, CHUNK_S = 96, 1024, 0.1
BODY = body_of(CHUNKS * CHUNK_BYTES)


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "CHUNK_BYTES", CHUNK_BYTES)


def lose_disk(cluster: TestCluster) -> tuple[str, Task]:
    cluster.put("n1", "k", BODY)
    cluster.pass_time(2)
    return "n3", cluster.wipe("n3").disk_recovery


def miss_write(cluster: TestCluster) -> tuple[str, Task]:
    cluster.put_without("n3", "n1", "k", BODY)
    cluster.heal("n3")
    return "n1", cluster.nodes["n1"].hinted_handoff


def miss_write_and_hint(cluster: TestCluster) -> tuple[str, Task]:
    miss_write(cluster)
    node = cluster.nodes["n1"]
    hints = [hint for _, hint in node.records.hints.read_batch(node.engine.view(), "n3", b"", 10)]
    cluster.wait(drop_delivered_hints(node.records, "n3", node.node_state.actor, hints))
    partition = cluster.ring.partition(hints[0].bucket_id, b"k")
    asker = "n3" if partition % 2 else "n1"
    return asker, cluster.nodes[asker].repair


Damage = Callable[[TestCluster], tuple[str, Task]]


def download(cluster: TestCluster, name: str) -> None:
    """Let a node keep a chunk for a download that goes on."""
    cluster.wait(cluster.nodes[name].local.call(ChunksKeep("reader", (bytes(32),), 1000.0)))


def start(cluster: TestCluster, damage: Damage) -> str:
    """Begin the repair of a file over slow links. Return the node that does the work."""
    name, task = damage(cluster)
    count(cluster)
    cluster.pass_time(UPLOAD_ACTIVE_S)
    for link in cluster.around("n3"):
        link.chunk_delay = CHUNK_S
    cluster.sent.clear()
    cluster.nodes[name].background.runner.add(task)
    return name


def seconds_to_copy(cluster: TestCluster) -> float:
    """Return the seconds from the first chunk that arrives to the whole file."""
    node = cluster.nodes["n3"]
    cluster.until(lambda: bool(node.chunks.stored), "a chunk has come")
    began = cluster.clock.seconds()
    cluster.until(lambda: node.owned("k").has_history(), "the file has come")
    return cluster.clock.seconds() - began


@pytest.mark.parametrize("damage", [lose_disk, miss_write, miss_write_and_hint])
def test_a_large_file_is_copied_at_full_speed_unless_clients_are_there(damage: Damage) -> None:
    idle, busy = TestCluster(3, partitions=8), TestCluster(3, partitions=8)
    start(idle, damage)
    unhindered = seconds_to_copy(idle)
    assert unhindered < CHUNKS * CHUNK_S / 3, "several chunks travel at once"
    assert not [op for _, _, op in idle.sent if isinstance(op, PeerRequest) and op.has_client()]
    download(busy, start(busy, damage))
    assert 2 * unhindered < seconds_to_copy(busy) < 6 * unhindered


def test_a_source_that_gets_clients_slows_down_the_file_that_is_being_pulled() -> None:
    cluster = TestCluster(3, partitions=8)
    start(cluster, lose_disk)
    node = cluster.nodes["n3"]
    for link in cluster.around("n3"):
        link.chunk_delay = GRANT_RENEWED_S / 2
    cluster.until(lambda: bool(node.chunks.stored), "a chunk has come")
    assert node.disk_recovery.granted_share() == 1.0
    download(cluster, "n1")
    download(cluster, "n2")
    cluster.pass_time(2 * GRANT_RENEWED_S)
    assert node.disk_recovery.granted_share() == STREAMING_SHARE_MAX
    assert len(node.chunks.stored) < CHUNKS


def test_an_upload_lowers_the_share_of_its_owners_only_while_it_lasts() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", BODY)
    runners = [node.background.runner for node in cluster.nodes.values()]
    assert [runner.throttle_status().share for runner in runners] == [STREAMING_SHARE_MAX] * 3
    cluster.pass_time(2 * UPLOAD_ACTIVE_S)
    assert [runner.throttle_status().share for runner in runners] == [1.0] * 3
