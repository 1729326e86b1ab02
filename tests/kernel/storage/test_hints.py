"""A hint is kept until its owner has acknowledged the record, and then it is dropped."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.storage.records.hints import COUNT_PREFIX, HintStore, target_id
from dynamo.kernel.storage.records.record_rows import HELD, put_record
from dynamo.kernel.storage.row_codec import Hint
from sim.world.memory_tables import MemoryTable
from tests.support.disk import BUCKET_ID, Disk, draft, now, record
from tests.support.receipts import drop_delivered_hints


def hints(disk: Disk, target: str) -> list[Hint]:
    return [h for _, h in disk.records.hints.read_batch(disk.engine.view(), target, b"", 1000)]


def drop(disk: Disk, target: str, delivered: list[Hint]) -> None:
    now(drop_delivered_hints(disk.records, target, "me", delivered))


def test_several_writes_to_one_key_make_one_hint() -> None:
    """The copy that belongs to the hint has all versions."""
    disk = Disk()
    for number in range(3):
        disk.hold("n2", b"k", record(str(number), f"a{number}"))
    assert [(h.bucket_id, h.key) for h in hints(disk, "n2")] == [(BUCKET_ID, b"k")]
    assert disk.records.hints.counts == {"n2": 1}
    assert len(disk.read(b"k").versions) == 3
    assert disk.records.hints.has_any()


def test_hinted_attempt_does_not_delete_the_owned_one_that_superseded_it() -> None:
    """The bucket keeps the latest version. The hint would bring the empty record to all owners."""
    disk, write = Disk(), replace(draft("x"), write=b"a write's own id")
    disk.records.buckets.by_id.clear()  # An unknown bucket may keep the latest version.
    first, second = (EMPTY.put(write, actor=f"a{n}", stamp=n, latest=True) for n in (1, 2))
    disk.hold("n2", b"k", first)
    now(disk.records.merge(BUCKET_ID, b"k", first.merge(second, latest=True), latest=True))
    assert [version.actor for version in disk.read(b"k").versions] == ["a2"]


def test_a_delivered_hint_is_dropped_together_with_its_replica() -> None:
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    drop(disk, "n2", hints(disk, "n2"))
    assert disk.read(b"k") == EMPTY
    assert disk.records.hints.counts == {}
    assert not disk.records.hints.has_any()
    assert (disk.rows("hints"), disk.rows("held"), disk.rows("refs")) == (0, 0, 0)


def test_a_hint_that_changed_since_it_was_read_is_kept() -> None:
    """It is dropped only if it still has the sequence number that was delivered."""
    disk = Disk()
    disk.hold("n2", b"k", record("1", "a"))
    delivered = hints(disk, "n2")
    disk.hold("n2", b"k", record("2", "b"))
    drop(disk, "n2", delivered)
    assert disk.records.hints.counts == {"n2": 1}
    assert len(disk.read(b"k").versions) == 2
    drop(disk, "n2", hints(disk, "n2"))
    assert disk.records.hints.counts == {}


def test_a_replica_is_kept_while_another_owner_needs_it() -> None:
    """The last acknowledgement deletes it."""
    disk = Disk()
    chunk = disk.chunk(b"c")
    for target in ("n2", "n3", "n4"):
        disk.hold(target, b"k", record("1", "a", 1, chunk))
    assert disk.references(chunk) == [1]
    for target, left in (("n3", 1), ("n2", 1), ("n4", 0)):
        drop(disk, target, hints(disk, target))
        assert disk.references(chunk) == [left]
        assert disk.read(b"k").has_history() is bool(left)
    assert disk.chunks.stored == {}


def test_dropping_a_hint_does_not_delete_an_owned_record() -> None:
    """If an owner keeps a hint for another owner, the hint refers to its own record."""
    disk = Disk()
    disk.put(b"k", draft("1"), missed_by=["n2", "n3"])
    now(disk.records.store_hint("n4", BUCKET_ID, b"k"))
    assert disk.records.hints.counts == {"n2": 1, "n3": 1, "n4": 1}
    for target in ("n2", "n3", "n4"):
        drop(disk, target, hints(disk, target))
    assert disk.read(b"k").siblings()
    assert disk.records.hints.counts == {}


def test_dropping_an_unknown_hint_has_no_effect() -> None:
    """An acknowledgement may come twice."""
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    delivered = hints(disk, "n2")
    drop(disk, "n3", delivered)
    drop(disk, "n2", [Hint(0, BUCKET_ID, b"other")])
    assert disk.records.hints.counts == {"n2": 1}
    drop(disk, "n2", delivered)
    drop(disk, "n2", delivered)
    assert disk.records.hints.counts == {}


def test_batches_contain_every_hint_for_a_member_once() -> None:
    disk = Disk()
    for i in range(25):
        disk.hold("n2", b"%02d" % i, record(str(i)))
        disk.hold("n3", b"x%02d" % i, record(str(i)))
    found, after = [], b""
    while batch := disk.records.hints.read_batch(disk.engine.view(), "n2", after, 10):
        assert len(batch) <= 10
        found += [hint.key for _, hint in batch]
        after = batch[-1][0]
    assert sorted(found) == [b"%02d" % i for i in range(25)]
    assert len(found) == 25


def test_hints_are_counted_again_after_a_restart() -> None:
    disk = Disk()
    for i in range(3):
        disk.hold("n2", b"%d" % i, record(str(i)))
    disk.hold("n3", b"k", record("k"))
    drop(disk, "n3", hints(disk, "n3"))
    again = Disk(disk)
    assert again.records.hints.counts == {"n2": 3}
    assert again.records.hints.targets_of(again.engine.view(), BUCKET_ID, b"1") == ("n2",)
    drop(again, "n2", hints(again, "n2"))
    assert again.records.hints.counts == {}


def test_a_start_does_not_count_the_hints_again() -> None:
    """There may be millions. They are counted if their number is missing or damaged."""
    disk = Disk()
    for number in range(5):
        disk.hold("n2", b"%d" % number, record("1"))
    disk.drop("n2")
    disk.hold("n2", b"k", record("1"))
    disk.hold("n3", b"k", record("1"))
    hints_table, meta = disk.engine.tables["hints"], disk.engine.tables["meta"]
    hidden = disk.engine.tables["hints"] = MemoryTable()
    assert HintStore(disk.engine.view()).counts == {"n2": 1, "n3": 1}
    assert not hidden.values
    disk.engine.tables["hints"] = hints_table
    meta.set(COUNT_PREFIX + target_id("n2"), None)
    meta.set(COUNT_PREFIX + target_id("n3"), b"damaged")
    assert HintStore(disk.engine.view()).counts == {"n2": 1, "n3": 1}
    disk.hold("n2", b"l", record("1"))
    assert HintStore(disk.engine.view()).counts == {"n2": 2, "n3": 1}


def test_hints_work_for_long_keys() -> None:
    """Keys with the same long beginning are not mixed up."""
    disk = Disk()
    keys = [b"k" * 1000 + b"%d" % i for i in range(3)]
    for key in keys:
        disk.hold("n2", key, record(key.decode()))
    assert sorted(h.key for h in hints(disk, "n2")) == keys
    drop(disk, "n2", hints(disk, "n2")[:1])
    assert sum(1 for key in keys if disk.read(key).has_history()) == 2


def test_a_repaired_replica_without_content_is_dropped_with_its_hint() -> None:
    """The copy was corrupt, and no node knew of any version."""
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    disk.records.submit(
        lambda txn, effects: put_record(txn, effects, HELD, BUCKET_ID, b"k", record("1"), EMPTY),
        frees_space=False,
    )
    drop(disk, "n2", hints(disk, "n2"))
    assert disk.rows("held") == 0


def test_a_changed_hint_does_not_keep_the_rest_of_its_batch() -> None:
    disk = Disk()
    for key in (b"a", b"b", b"c"):
        disk.hold("n2", key, record("1"))
    first, second, third = delivered = hints(disk, "n2")
    disk.hold("n2", first.key, record("2", "b"))
    disk.hold("n3", second.key, record("1"))
    drop(disk, "n2", delivered)
    assert disk.keys() == sorted([first.key, second.key])
    assert disk.read(third.key) == EMPTY
    assert Disk(disk).records.hints.counts == {"n2": 1, "n3": 1}


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_a_hint_that_rots_during_its_delivery_keeps_its_replica(is_rewritten: bool) -> None:
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    delivered = hints(disk, "n2")
    rows = disk.engine.tables["hints"]
    rows.set(rows.keys[0], b"rotten")
    if is_rewritten:
        disk.hold("n2", b"k", record("2", "b"))
    drop(disk, "n2", delivered)
    assert len(disk.read(b"k").versions) == 1 + is_rewritten


def test_a_corrupt_hint_does_not_hide_those_after_it() -> None:
    disk = Disk()
    for key in (b"a", b"b"):
        disk.hold("n2", key, record("1"))
    rows = disk.engine.tables["hints"]
    rows.set(rows.keys[0], b"rotten")
    assert len(disk.records.hints.read_batch(disk.engine.view(), "n2", b"", 1)) == 1
