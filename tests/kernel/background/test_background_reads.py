"""A node that reads from a fast disk asks other nodes meanwhile.

A read must give the same result as without that, and take no longer.
"""

from collections.abc import Callable
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.preloader import PREFETCH_BUDGET_MAX, SLOW_S, Preloader
from dynamo.kernel.storage.records.record_reader import RecordReader
from dynamo.kernel.wire import peer_messages
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import MemoryEngine
from tests.support.cluster import TestCluster
from tests.support.disk import BUCKET_ID, DamageHeard, Disk, draft, record
from tests.support.disk_reads import ReadDisk, lagging_owner, read_from_disk
from tests.support.examples import examples

BODY = b"b" * 5000


def watched(cluster: TestCluster, name: str) -> list[float]:
    """Return a list that gets the time of each read of a body that was begun before."""
    ended: list[float] = []
    engine: Any = cluster.nodes[name].engine

    def has_read(number: int) -> bool:
        ended.append(cluster.clock.seconds())
        return True

    engine.poll_prefetch = has_read
    return ended


def written(size: int = 3, **more: Any) -> tuple[TestCluster, str]:
    """Return a cluster with a file, and the first owner of its key."""
    cluster = read_from_disk(TestCluster(size, **more))
    cluster.put("n1", "k", BODY)
    cluster.pass_time(1)
    cluster.sent.clear()
    return cluster, cluster.ranking("k")[0]


def test_the_disk_reads_the_body_until_another_node_has_answered() -> None:
    cluster, name = written()
    ended, began = watched(cluster, name), cluster.clock.seconds()
    found = cluster.get(name, "k")
    assert [v.body for v in found.record.siblings()] == [BODY]
    assert found.replicas[0] == name
    assert [op.full for _, _, op in cluster.sent if isinstance(op, peer_messages.Read)] == [False]
    assert ended == [cluster.clock.seconds()]
    assert ended[0] > began


def test_if_no_other_node_has_to_answer_the_body_is_read_immediately() -> None:
    cluster, name = written()
    ended, began = watched(cluster, name), cluster.clock.seconds()
    assert cluster.live(name, "k", r=1)[0].body == BODY
    assert not ended
    assert cluster.clock.seconds() == began


def read_while(cluster: TestCluster, name: str, happens: Callable[[], object]) -> list[bytes]:
    """Read the file, and let something happen before the other nodes answer."""
    for other in cluster.names:
        if other != name:
            cluster.link(name, other).delay = 0.05
    ended = watched(cluster, name)
    read = cluster.nodes[name].coordinator.get("b", "k", options=RequestOptions())
    reading = cluster.begin(read)
    happens()
    assert not ended
    shown = cluster.wait(reading).record.siblings()
    assert ended
    return [version.body for version in shown]


@pytest.mark.parametrize("body", [b"short", 2 * BODY])
def test_a_body_that_is_replaced_in_the_meantime_is_never_shown_in_part(body: bytes) -> None:
    cluster, name = written()
    shown = read_while(cluster, name, lambda: cluster.put(name, "k", body, options={"w": 1}))
    assert shown == [body]


def test_a_file_that_is_deleted_in_the_meantime_is_not_found() -> None:
    cluster, name = written()
    node = cluster.nodes[name]
    bucket_id, later = node.buckets.get("b").bucket_id, 1 << 60

    def delete() -> None:
        cluster.wait(
            node.records.store_client_write(
                bucket_id, b"k", None, actor=name, stamp=later, context=None
            )
        )

    assert read_while(cluster, name, delete) == []


def damage_body(cluster: TestCluster, name: str) -> None:
    rows = cluster.nodes[name].engine.tables["bodies"]
    for key, value in list(rows.values.items()):
        rows.set(key, value[:-1] + bytes([value[-1] ^ 1]))


def test_instead_of_a_corrupt_body_that_of_another_node_is_shown() -> None:
    """The node gets its copy repaired, as after an ordinary read."""
    cluster, name = written()
    repaired = DamageHeard(cluster.nodes[name].records).reports
    assert read_while(cluster, name, lambda: damage_body(cluster, name)) == [BODY]
    assert repaired == [b"k"]


def test_stale_replica_with_a_late_body_is_not_sufficient_alone() -> None:
    cluster, owner = lagging_owner()
    assert cluster.bodies(owner, "k") == [b"new"]
    read_from_disk(cluster)
    assert cluster.bodies(owner, "k") == [b"new"]


def test_hint_holders_for_a_stale_replica_are_queried_immediately() -> None:
    """They are not on the preference list, so otherwise nobody asks them before the first
    answer."""
    cluster = TestCluster(7)
    cluster.put("n1", "k", BODY)
    cluster.pass_time(1)
    owner, *others, first, second, holder, _ = cluster.ranking("k")
    cluster.put_without((owner, first, second), others[0], "k", b"new")
    cluster.heal()
    for other in others:
        cluster.cut(other)
    read_from_disk(cluster)
    cluster.sent.clear()
    reading = cluster.begin(
        cluster.nodes[owner].coordinator.get("b", "k", options=RequestOptions())
    )
    assert holder in {to for _, to, _ in cluster.sent}
    assert [v.body for v in cluster.wait(reading).record.siblings()] == [b"new"]


def random_read(seed: int, *, from_disk: bool) -> tuple[object, float]:
    """Read a file from a cluster with random faults. Return what came, and how long it took."""
    rng = Random(seed)
    cluster = TestCluster(rng.randint(1, 6), seed=seed)
    cluster.put(rng.choice(cluster.names), "k", BODY)
    cluster.pass_time(1)
    if len(cluster.names) > 2 and rng.random() < 0.5:
        writer, *away = rng.sample(cluster.names, rng.randint(2, 3))
        with suppress(QuorumNotMet):
            cluster.put_without(tuple(away), writer, "k", 2 * BODY, options={"w": 1})
        cluster.heal()
    reader = rng.choice(cluster.names)
    for name in cluster.names:
        if name == reader:
            continue
        link = cluster.link(reader, name)
        link.delay = rng.choice([0.001, 0.02, 0.3])
        if rng.random() < 0.4:
            setattr(link, rng.choice(["down", "hang", "deaf"]), True)
        if rng.random() < 0.4:
            cluster.told(reader, name, rng.choice(["dead", "suspect"]))
    if from_disk:
        read_from_disk(cluster)
    began = cluster.clock.seconds()
    options: dict[str, Any] = {
        "r": rng.randint(1, min(3, len(cluster.names))),
        "quorum": rng.choice(["sloppy", "strict"]),
        "timeout": rng.choice([0.05, 2.0]),
    }
    shown: object
    try:
        shown = [version.body for version in cluster.live(reader, "k", **options)]
    except QuorumNotMet as error:
        shown = str(error)
    return shown, cluster.clock.seconds() - began


@pytest.mark.long
@settings(max_examples=examples(400), deadline=None)
@given(seed=st.integers(0, 1 << 32))
@example(seed=2281)  # The time is up before any other node answers.
def test_with_any_faults_a_read_gives_the_same_result_at_the_same_time(seed: int) -> None:
    assert random_read(seed, from_disk=True) == random_read(seed, from_disk=False)


class SlowBodies(MemoryEngine):
    """An engine that waits a while for each missing page. The system reads none by itself."""

    time = 100.0
    pages_read = 0

    def wait(self) -> None:
        self.time += 10 * SLOW_S
        self.pages_read += 1

    def poll_prefetch(self, number: int) -> bool:
        return False


def read_slowly(engine: SlowBodies, missing: str) -> RecordReader:
    """Return the reads of an engine that has to wait for the pages of one table."""
    disk = Preloader(run_inline, lambda: engine.time, lambda: engine.pages_read)
    disk.reads_until = engine.time + 1e9
    view_of: Any = engine.view

    def view() -> Any:
        shown = view_of()

        def get(table: str, key: bytes) -> bytes | None:
            if table == missing:
                engine.wait()
            return shown.get(table, key)

        return SimpleNamespace(get=get, scan=lambda *span: ())

    engine.view = view  # type: ignore[method-assign]
    return RecordReader(
        engine,
        disk,
        BucketTable(engine, GroupCommitter(engine, run_inline)),
    )


@pytest.mark.parametrize("missing", ["records", "bodies"])
def test_background_reads_detect_a_slow_disk(missing: str) -> None:
    """Afterwards other threads read from it. The answer of another node may come long before the
    body."""
    disk = Disk()
    disk.put(b"k", draft("1", BODY))
    engine = SlowBodies(disk.engine.tables)
    reads = read_slowly(engine, missing)
    for _ in range(20):
        begun = reads.prefetch(BUCKET_ID, b"k")
        if begun is None:
            break
        assert begun.finish().versions[0].body == BODY
    assert reads.preloader.is_needed


def test_no_background_read_starts_without_benefit() -> None:
    disk = Disk()
    disk.put(b"long", draft("1", BODY))
    disk.put(b"short", draft("2", b"body"))
    preloader = ReadDisk(run_inline, lambda: 0.0)
    reads = disk.records
    reads.preloader = preloader
    assert reads.prefetch(BUCKET_ID, b"long") is not None
    assert reads.prefetch(BUCKET_ID, b"short") is None
    assert reads.prefetch(BUCKET_ID, b"absent") is None
    preloader.is_needed = True
    assert reads.prefetch(BUCKET_ID, b"long") is None
    preloader.is_needed, preloader.has_recent_miss = False, False
    assert reads.prefetch(BUCKET_ID, b"long") is None
    preloader.has_recent_miss = True
    disk.hold("n2", b"other", record("3"))
    assert reads.prefetch(BUCKET_ID, b"long") is None


def test_reads_stop_looking_ahead_while_their_bodies_are_in_memory() -> None:
    """A single read from the disk must not slow down thousands that need none."""
    disk = Disk()
    disk.put(b"long", draft("1", BODY))
    disk.put(b"short", draft("2", b"body"))
    reads = disk.records
    reads.preloader = ReadDisk(run_inline, lambda: 0.0)
    for _ in range(PREFETCH_BUDGET_MAX):
        assert reads.prefetch(BUCKET_ID, b"short") is None
    assert reads.prefetch(BUCKET_ID, b"long") is None
    reads.preloader.record_prefetch(0.0, has_ended=True)
    assert reads.prefetch(BUCKET_ID, b"long") is not None
