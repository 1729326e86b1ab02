"""The scrub: it verifies all data on a disk at a limited rate, and has damage repaired."""

from typing import Any

import pytest
from twisted.internet.task import Clock, deferLater

from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.repair import scrub as scrub_module
from dynamo.kernel.repair import table_checks
from dynamo.kernel.repair.scrub import SLOW_DISK_SHARE, Scrubber
from dynamo.kernel.repair.scrub_schedule import ScrubSchedule
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.kernel.storage.records import verdicts
from tests.support.cluster import SCRUB_BYTES_PER_S, SCRUB_INTERVAL_S, TestCluster, body_of
from tests.support.cluster_node import TestNode
from tests.support.disk import record as make_record

BIG = body_of(2 * CHUNK_BYTES + 5)
LONG = "l" * 600


def filled(count: int = 10, **more: Any) -> TestCluster:
    """Return three nodes with objects of all kinds."""
    cluster = TestCluster(3, **more)
    for i in range(count):
        cluster.put("n1", f"k{i:03d}", b"%d" % i)
    cluster.put("n1", LONG, b"long")
    cluster.put("n1", "k", BIG)
    cluster.pass_time(2)
    return cluster


def scrub_of(cluster: TestCluster, name: str = "n1") -> Scrubber:
    return cluster.nodes[name].background.scrub


def test_a_pass_verifies_every_record_and_chunk() -> None:
    """It changes nothing on a sound disk."""
    cluster = filled()
    node = cluster.nodes["n1"]
    seen: list[int] = []
    node.metrics.items_verified = seen.append  # type: ignore[method-assign, assignment]
    before = {t: dict(node.engine.tables[t].values) for t in ("records", "refs", "hints")}
    cluster.scrub("n1")
    assert sum(seen) == 12 + 3
    assert before == {t: dict(node.engine.tables[t].values) for t in before}
    assert node.corrupt == []
    assert node.background.scrub.bytes_read >= len(BIG)


@pytest.mark.parametrize("at", [0, 3, 30, -1])
def test_corrupt_records_are_found_and_repaired(at: int) -> None:
    """The flipped bit may be anywhere in the row, and the key may be long."""
    cluster = filled()
    node = cluster.nodes["n1"]
    keys = ["k003", "k009", "k", LONG]
    before = [node.owned(key) for key in keys]
    for key in keys:
        node.damage(key, at=at)
    cluster.scrub("n1")
    assert [node.owned(key) for key in keys] == before
    assert node.corrupt == ["record"] * 4


def test_corrupt_and_missing_chunks_are_found_and_fetched() -> None:
    """One chunk has a flipped bit, one is cut off, and one is gone."""
    cluster = filled()
    node = cluster.nodes["n1"]
    one, two, three = node.owned("k").versions[0].chunks
    before = dict(node.chunks.stored)
    node.rot(one)
    node.chunks.stored[two] = before[two][:100]
    del node.chunks.stored[three]
    cluster.scrub("n1")
    assert node.chunks.stored == before
    assert node.corrupt == ["chunk"] * 2
    cluster.cut("n2")
    cluster.cut("n3")
    assert cluster.stream("n1", "k", r=1) == BIG


def test_corrupt_replicas_and_hints_of_a_fallback_are_repaired() -> None:
    """The owner still gets its record."""
    cluster = TestCluster(4)
    a, _, c, d = cluster.ranking("k")
    cluster.put_without(c, a, "k", b"x")
    node = cluster.nodes[d]
    assert node.records.hints.counts == {c: 1}
    node.damage("k", "held")
    hint = next(iter(node.engine.tables["hints"].values))
    rotten = bytearray(node.engine.tables["hints"].values[hint])
    rotten[-1] ^= 1
    node.engine.tables["hints"].set(hint, bytes(rotten))
    cluster.scrub(d)
    assert node.corrupt == ["hint", "record"]
    cluster.heal(c)
    cluster.hand_off()
    assert cluster.hints() == {}
    assert [v.body for v in cluster.nodes[c].owned("k").versions] == [b"x"]


def test_a_corrupt_hint_without_a_record_is_deleted() -> None:
    """Otherwise its target would wait for it for ever."""
    cluster = filled(1)
    node = cluster.nodes["n1"]
    cluster.wait(node.records.store_hint("n2", node.buckets.get("b").bucket_id, b"never written"))
    (row,) = node.engine.tables["hints"].values
    node.engine.tables["hints"].set(row, b"\x02rotten")
    cluster.scrub("n1")
    assert node.records.hints.counts == {}
    assert node.engine.tables["hints"].keys == []


def test_a_pass_is_spread_over_half_of_the_interval() -> None:
    """So clients do not notice it, although the disk could be read within seconds."""
    cluster = filled()
    scrub = scrub_of(cluster)
    began = cluster.clock.seconds()
    while scrub.passes < 1:
        cluster.run(scrub.step())
        cluster.pass_time(1.0)
    took = cluster.clock.seconds() - began
    assert 0.25 * SCRUB_INTERVAL_S < took < 0.75 * SCRUB_INTERVAL_S


def test_scrub_ends_on_time_despite_many_hinted_replicas() -> None:
    """These copies do not count as files of this node."""
    cluster = TestCluster(2, n=1)
    scrub = scrub_of(cluster)
    key = next(key for key in map(str, range(99)) if cluster.ranking(key)[0] == "n2")
    cluster.put_without("n2", "n1", key, body_of(6 * CHUNK_BYTES))
    began = cluster.clock.seconds()
    while scrub.passes < 1:
        cluster.run(scrub.step())
        cluster.pass_time(10.0)
    assert cluster.clock.seconds() - began < 0.75 * SCRUB_INTERVAL_S


def test_a_scrub_keeps_to_its_rate_limit_even_if_that_makes_it_late() -> None:
    """The rate is a megabyte a second, however often it takes a step."""
    cluster = filled()
    scrub = scrub_of(cluster)
    scrub.schedule.interval = 1.0
    began = cluster.clock.seconds()
    while scrub.passes < 1:
        cluster.run(scrub.step())
        cluster.pass_time(0.05)
        done = scrub.bytes_read
        assert done <= SCRUB_BYTES_PER_S * (cluster.clock.seconds() - began) + CHUNK_BYTES
    assert cluster.clock.seconds() - began >= (len(BIG) - CHUNK_BYTES) / SCRUB_BYTES_PER_S


def test_the_scrub_leaves_most_of_a_slow_disks_time_to_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each small file takes the disk long, although it has few bytes."""
    cluster = filled()
    scrub = scrub_of(cluster)
    records = cluster.nodes["n1"].records
    reading = 0.0

    def read_slowly(read: Any) -> Any:
        nonlocal reading
        reading += 0.02
        return deferLater(cluster.clock, 0.02, read)

    monkeypatch.setattr(Preloader, "is_needed", True)
    monkeypatch.setattr(records.preloader, "run", read_slowly)
    began = cluster.clock.seconds()
    while scrub.passes < 1:
        cluster.run(scrub.step())
        cluster.pass_time(0.05)
    assert 0 < reading <= SLOW_DISK_SHARE * (cluster.clock.seconds() - began) + 0.02


def test_the_scrub_does_not_catch_up_after_a_pause() -> None:
    """A node that was stopped for an hour must not verify an hour's data at once."""
    cluster = filled()
    scrub = scrub_of(cluster)
    scrub.schedule.interval = 1.0
    assert cluster.run(scrub.step())
    cluster.pass_time(SCRUB_INTERVAL_S / 2)
    before = scrub.bytes_read
    cluster.run(scrub.step())
    assert scrub.bytes_read - before <= SCRUB_BYTES_PER_S + CHUNK_BYTES


def test_the_next_pass_starts_after_the_interval_and_not_before() -> None:
    cluster = filled()
    scrub = scrub_of(cluster)
    began = cluster.clock.seconds()
    cluster.scrub("n1")
    done = scrub.bytes_read
    cluster.pass_time(began + SCRUB_INTERVAL_S - 1 - cluster.clock.seconds())
    assert not cluster.run(scrub.step())
    assert scrub.bytes_read == done
    cluster.pass_time(2)
    cluster.run(scrub.step())
    cluster.pass_time(60)
    cluster.run(scrub.step())
    assert scrub.bytes_read > done


@pytest.mark.long
def test_the_scrub_continues_after_a_restart_where_it_was(monkeypatch: pytest.MonkeyPatch) -> None:
    """Records that were verified before are left to the next pass."""
    monkeypatch.setattr(scrub_module, "STORE_POSITION_S", 0.1)
    monkeypatch.setattr(scrub_module, "ROWS_MAX", 3)
    monkeypatch.setattr(scrub_module, "STEP_BYTES", 4096)
    cluster = filled(20)
    node = cluster.nodes["n1"]
    while node.background.scrub.position.part < 1 or node.background.scrub.position.key < b"k010":
        cluster.run(node.background.scrub.step())
        cluster.pass_time(0.2)
    again = cluster.restart("n1")
    assert again.background.scrub.position.key >= b"k007"
    again.damage("k001")
    again.damage("k018")
    cluster.scrub("n1")
    assert again.corrupt == ["record"]
    cluster.scrub("n1")
    assert again.corrupt == ["record"] * 2


def test_lost_reference_counts_of_chunks_are_restored() -> None:
    """Otherwise the next start would delete the chunks."""
    cluster = filled(1)
    node = cluster.nodes["n1"]
    before = dict(node.chunks.stored)
    for digest in before:
        node.engine.tables["refs"].set(digest, None)
    cluster.scrub("n1")
    again: TestNode = cluster.restart("n1")
    assert again.chunks.stored == before


def test_a_step_of_the_scrub_reads_a_limited_number_of_rows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """So it does not block the reactor. No row is left out or read twice."""
    monkeypatch.setattr(scrub_module, "ROWS_MAX", 7)
    cluster = TestCluster(1, n=1)
    for i in range(50):
        cluster.put("n1", f"k{i}", b"x")
    cluster.put("n1", "k" * 470, b"x")
    cluster.put("n1", "k" * 470 + "z", b"x")
    seen: list[int] = []
    scrub_of(cluster).metrics.items_verified = seen.append
    cluster.scrub("n1")
    assert sum(seen) == 52
    assert max(seen) == 7


def test_an_expedited_scrub_has_no_rate_limit() -> None:
    cluster = filled()
    scrub = scrub_of(cluster)
    scrub.schedule.rate_max, scrub.is_hurried = 1, lambda: True
    assert not all(cluster.run(scrub.step()) for _ in range(5))
    assert scrub.passes == 1


@pytest.mark.parametrize(("size", "days"), [(1e9, 1), (3.6e12, 10), (11.2e12, 30), (60e12, 30)])
def test_the_default_rate_covers_any_disk_in_half_of_its_period(size: float, days: int) -> None:
    clock = Clock()
    schedule = ScrubSchedule(clock, clock.seconds, None, None, int(size))
    schedule.begin()
    assert round(schedule.period / 86400) == days
    assert schedule.rate() * schedule.period / 2 == pytest.approx(size)


def test_a_restart_neither_starts_a_pass_nor_hides_a_late_one(monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.repair.scrub_schedule.PERIOD_MAX_S", SCRUB_INTERVAL_S)
    cluster = filled(1)
    cluster.scrub("n1")
    scrub = cluster.restart("n1").background.scrub
    cluster.run(scrub.step())
    assert not scrub.schedule.is_running
    scrub.schedule.rate_max = 1
    for is_late in (False, True):
        cluster.pass_time(SCRUB_INTERVAL_S + 100)
        cluster.run(scrub.step())
        assert scrub.schedule.is_late() == scrub.is_restoring() == is_late
    assert cluster.restart("n1").background.scrub.schedule.is_late()
    cluster.scrub("n1")
    assert not scrub_of(cluster).schedule.is_late()


def test_a_pass_finds_every_corrupt_record_on_every_page_of_every_bucket(monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.repair.scrub.ROWS_MAX", 2)
    cluster = TestCluster(1, n=1)
    node = cluster.nodes["n1"]
    cluster.run(node.coordinator.create_bucket("other", BucketProperties()))
    keys = ["a", "a0", "a00", "k" * 900, "k" * 901]
    for bucket in ("b", "other"):
        for key in keys:
            cluster.wait(
                node.records.merge(
                    node.buckets.get(bucket).bucket_id, key.encode(), make_record("1")
                )
            )
            node.damage(key, bucket=bucket)
    cluster.scrub("n1")
    assert len(list(verdicts.list_corrupt(node.engine.view()))) == 2 * len(keys)


def test_the_corrupt_hints_of_one_key_are_restored_for_all_their_targets(monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.repair.scrub.ROWS_MAX", 1)
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    targets = ("n2", "n3")
    for key in (b"a", b"z"):
        for target in targets:
            cluster.wait(
                node.records.store_fallback(
                    target, node.buckets.get("b").bucket_id, key, make_record("1")
                )
            )
    rows = node.engine.tables["hints"]
    for row in list(rows.keys):
        rows.set(row, b"rotten")
    cluster.scrub("n1")
    cluster.hand_off()
    assert all(cluster.nodes[name].owned(key).siblings() for name in targets for key in "az")


def test_the_pages_of_a_table_check_leave_out_no_row(monkeypatch) -> None:
    monkeypatch.setattr(table_checks, "PAGE_ROWS", 2)
    cluster = TestCluster(1, n=1)
    node = cluster.nodes["n1"]
    for number in range(5):
        node.engine.tables["aside"].set(b"f%d" % number, b"rotten")
    corrupt_rows = []
    start = b""
    while start is not None:
        page = cluster.run(
            table_checks.check_table(node.background.corruption_repair, "aside", start)
        )
        corrupt_rows += page.corrupt
        start = page.next_start
    assert corrupt_rows == [b"f%d" % number for number in range(5)]
