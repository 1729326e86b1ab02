"""Corrupt rows on one disk: how a node answers and writes until they are repaired."""

from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.receipts import BucketReceipt
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records import actor_epochs, bucket_sizes, row_keys
from dynamo.kernel.storage.records.hints import HintStore, repair_hints
from dynamo.kernel.storage.records.purge import purge_bucket_records
from dynamo.kernel.storage.records.recount import ReferenceRecounter, needs_recount
from dynamo.kernel.storage.records.row_repair import CorruptRowRepairer, read_scrub_position
from dynamo.kernel.storage.records.verdicts import UNRECOVERABLE
from dynamo.kernel.storage.row_codec import ScrubPosition
from dynamo.kernel.storage.state.node_state import NodeState
from tests.support.disk import (
    BUCKET_ID,
    DamageHeard,
    Disk,
    draft,
    failing,
    now,
    record,
    step_recount,
)
from tests.support.examples import examples
from tests.support.receipts import drop_delivered_hints


def damage(disk: Disk, table: str, row: bytes, at: int = -1) -> None:
    rotten = bytearray(disk.engine.tables[table].values[row])
    rotten[at] ^= 1
    disk.engine.tables[table].set(row, bytes(rotten))


def break_record(disk: Disk, key: bytes, table: str = "records", at: int = -1) -> None:
    damage(disk, table, row_keys.row_key(BUCKET_ID, key), at)


def heard(disk: Disk) -> list[Any]:
    """Return a list that collects what the disk reports."""
    return DamageHeard(disk.records).reports


def judge(disk: Disk, key: bytes) -> bool:
    return now(CorruptRowRepairer(disk.records).store_verdict(BUCKET_ID, key))


def mend(disk: Disk, key: bytes, known: Record) -> None:
    now(CorruptRowRepairer(disk.records).restore_record(BUCKET_ID, key, known))


def signs_as(disk: Disk) -> str:
    return actor_epochs.current_actor(disk.engine.view(), "me")


@given(st.integers(0, 10_000), st.integers(0, 7), st.sampled_from(["records", "held"]))
def test_a_flipped_bit_in_a_row_is_always_noticed(at: int, bit: int, table: str) -> None:
    """The read fails. It neither returns wrong bytes nor claims that there is no record."""
    disk = Disk()
    put = disk.merge if table == "records" else lambda k, r: disk.hold("n2", k, r)
    put(b"k", record("1", "a"))
    values = disk.engine.tables[table].values
    rotten = bytearray(values[BUCKET_ID + b"k"])
    rotten[at % len(rotten)] ^= 1 << bit
    values[BUCKET_ID + b"k"] = bytes(rotten)
    with pytest.raises(Corrupt):
        disk.read(b"k")


def test_a_row_stored_under_another_key_is_noticed() -> None:
    """Its bytes are intact, but they do not belong to this key."""
    disk = Disk()
    disk.put(b"k", draft("1"))
    values = disk.engine.tables["records"].values
    disk.put(b"l", draft("2"))
    values[BUCKET_ID + b"l"] = values[BUCKET_ID + b"k"]
    with pytest.raises(Corrupt):
        disk.read(b"l")


def test_a_corrupt_record_stays_unreadable_until_it_is_repaired() -> None:
    """Setting it aside, merging into it and a restart do not change that. The repaired record
    contains what was merged in the meantime."""
    disk = Disk()
    reports = heard(disk)
    was = disk.put(b"k", draft("1"))
    break_record(disk, b"k")
    late = record("2", "other")
    checks: list[Any] = [
        lambda: None,
        lambda: judge(disk, b"k"),
        lambda: disk.merge(b"k", late),
    ]
    for step in checks:
        step()
        for again in (disk, Disk(disk)):
            with pytest.raises(Corrupt):
                again.read(b"k")
            with pytest.raises(Corrupt):
                again.keys()
            with pytest.raises(Corrupt):
                again.records.read_owned_and_fallback(BUCKET_ID, b"k")
    assert reports.count("record") == 1
    assert b"k" in reports
    mend(disk, b"k", was)
    assert disk.read(b"k") == was.merge(late)
    assert disk.keys() == [b"k"]
    assert not judge(disk, b"k")


def test_a_merge_into_a_corrupt_record_is_kept() -> None:
    """It is on disk when it is acknowledged, and becomes part of the repaired record."""
    disk = Disk()
    reports = heard(disk)
    disk.put(b"k", draft("1"))
    break_record(disk, b"k")
    new = record("2", "other")
    assert disk.merge(b"k", new) == new
    assert reports == ["record", b"k"]
    mend(disk, b"k", EMPTY)
    assert disk.read(b"k") == new


def test_a_corrupt_record_does_not_affect_other_merges_in_the_same_job() -> None:
    disk = Disk()
    disk.put(b"k", draft("1"))
    break_record(disk, b"k")
    one, two = record("2", "a"), record("3", "b")
    many = [(BUCKET_ID, b"k", one, False), (BUCKET_ID, b"l", two, False)]
    assert now(disk.records.merge_all(many)) == [one, two]
    assert disk.read(b"l") == two
    with pytest.raises(Corrupt):
        disk.read(b"k")


@pytest.mark.parametrize("owner", [True, False])
def test_a_node_coordinates_no_write_to_a_corrupt_record(owner: bool) -> None:
    """It does not know which versions the write would replace. Another owner can coordinate it."""
    disk = Disk()
    reports = heard(disk)
    disk.put(b"k", draft("1"), is_owner=owner)
    break_record(disk, b"k", "records" if owner else "held")
    before = dict(disk.engine.tables["meta"].values)
    for _ in range(2):
        error = failing(
            lambda: disk.records.store_client_write(
                BUCKET_ID, b"k", draft("2"), actor="me", stamp=1, context=None
            )
        )
        assert isinstance(error, Corrupt)
    assert disk.engine.tables["meta"].values == before
    assert reports == [b"k", b"k"]


@pytest.mark.parametrize("table", ["records", "held"])
@pytest.mark.parametrize("first", ["repair", "merge"])
def test_losing_own_dots_to_corruption_starts_a_new_actor_epoch(table: str, first: str) -> None:
    """The node no longer knows which dots it gave to this key. It must not use one again or claim
    to have seen one."""
    disk = Disk()
    missed = [] if table == "records" else ["n2"]
    lost = disk.put(b"k", draft("1"), is_owner=not missed, missed_by=missed)
    break_record(disk, b"k", table)
    if first == "repair":
        judge(disk, b"k")
        mend(disk, b"k", EMPTY)
    elif missed:
        disk.hold("n2", b"k", record("2", "other"))
    else:
        disk.merge(b"k", record("2", "other"))
    assert signs_as(disk) == "me~1~2"
    assert signs_as(Disk(disk)) == "me~1~2"
    mend(disk, b"k", EMPTY)
    made = disk.put(b"k", draft("3"), context={}, is_owner=not missed)
    assert "me~1~2.1" in [v.id for v in made.versions]
    assert "me" not in made.context
    assert {v.etag for v in made.merge(lost).versions} >= {"1", "3"}
    assert signs_as(disk) == "me~1~2"


def test_dropping_a_corrupt_replica_starts_a_new_actor_epoch() -> None:
    """The copy was intact when it was delivered, and became corrupt before the
    acknowledgement came."""
    disk = Disk()
    disk.put(b"k", draft("1"), is_owner=False, missed_by=["n2"])
    break_record(disk, b"k", "held")
    disk.drop("n2")
    assert disk.rows("held") == 0
    assert signs_as(disk) == "me~1~2"
    assert disk.records.hints.counts == {}


def test_a_corrupt_record_without_other_owners_can_be_overwritten() -> None:
    """It stays unreadable until a client writes or deletes the key."""
    disk = Disk()
    for key in (b"k", b"l"):
        disk.put(key, draft("1"))
        break_record(disk, key)
        judge(disk, key)
        now(CorruptRowRepairer(disk.records).store_verdict(BUCKET_ID, key, UNRECOVERABLE))
        with pytest.raises(Corrupt):
            disk.read(key)
    assert [v.etag for v in disk.put(b"k", draft("2")).versions] == ["2"]
    assert [v.etag for v in disk.read(b"k").versions] == ["2"]
    disk.put(b"l", None)
    assert disk.read(b"l").siblings() == ()


def test_a_record_cannot_be_repaired_without_its_chunks() -> None:
    """It stays corrupt until the missing chunks are there."""
    disk = Disk()
    disk.put(b"k", draft("1"))
    break_record(disk, b"k")
    one = disk.chunk(b"one")
    disk.chunks.delete(one)
    whole = record("2", "a", 1, one)
    with pytest.raises(MissingChunks):
        mend(disk, b"k", whole)
    with pytest.raises(Corrupt):
        disk.read(b"k")
    disk.chunk(b"one")
    mend(disk, b"k", whole)
    assert disk.read(b"k") == whole


def test_chunk_references_are_recounted_at_the_next_start_after_a_corruption() -> None:
    """Until then no chunk of the corrupt record is freed. After the recount none is kept
    without need."""
    disk = Disk()
    one, two = disk.chunk(b"one"), disk.chunk(b"two")
    was = disk.put(b"k", draft("1", b"", one))
    disk.put(b"l", draft("2", b"12345", two))
    break_record(disk, b"k")
    judge(disk, b"k")
    assert Disk(disk).sweep() == 0
    mend(disk, b"k", was)
    assert disk.records.totals() == (2, 7)
    disk.put(b"k", None)
    assert one in disk.chunks.stored
    again = Disk(disk)
    again.sweep()
    assert set(again.chunks.stored) == {two}
    assert again.references(one, two) == [0, 1]
    assert again.records.totals() == (1, 6)
    assert not needs_recount(again.engine.view())


def test_a_record_that_was_corrupt_in_a_rebuild_of_the_store_counts_after_its_repair() -> None:
    """The rebuild has counted without it, and has left no request for a recount."""
    disk = Disk()
    was = disk.put(b"k", draft("1", b"12345"))
    break_record(disk, b"k")
    judge(disk, b"k")

    def count_without_it(txn, effects) -> None:
        txn.delete("meta", actor_epochs.RECOUNT_REQUEST)
        effects.sizes[BUCKET_ID] = bucket_sizes.BucketSize(-1, 0, -5)

    now(disk.records.submit(count_without_it, frees_space=True))
    mend(disk, b"k", was)
    again = Disk(disk)
    again.sweep()
    assert again.records.totals() == (1, 5)


@settings(max_examples=examples(50))
@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 3)), max_size=20), st.integers(0, 20))
def test_a_recount_is_right_although_records_change_meanwhile(
    changes: list[tuple[int, int]], before: int
) -> None:
    """Each change writes one of four chunks under one of six keys."""
    disk = Disk()
    chunks = [disk.chunk(b"%d" % number) for number in range(4)]

    def write(change: tuple[int, int]) -> None:
        now(disk.chunks.write(chunks[change[1]], b"%d" % change[1]))
        disk.put(b"%d" % change[0], draft(f"{change}", b"", chunks[change[1]]))

    for number in range(6):
        write((number, number % 4))
    was = disk.read(b"0")
    break_record(disk, b"0")
    judge(disk, b"0")
    mend(disk, b"0", was)
    recount = ReferenceRecounter(disk.engine)
    for change in changes[:before]:
        write(change)
    while step_recount(recount):
        pass
    for change in changes[before:]:
        write(change)
    now(disk.records.submit(recount.apply_corrections, frees_space=True))
    used = [digest for number in range(6) for digest in disk.read(b"%d" % number).chunk_digests()]
    assert disk.references(*chunks) == [used.count(chunk) for chunk in chunks]
    assert disk.records.totals() == (6, 6)
    assert not needs_recount(disk.engine.view())


def test_a_chunk_with_a_corrupt_reference_count_is_kept() -> None:
    disk = Disk()
    one = disk.chunk(b"one")
    disk.put(b"k", draft("1", b"", one))
    damage(disk, "refs", one)
    disk.put(b"k", None)
    assert one in disk.chunks.stored


def test_a_deleted_bucket_is_freed_together_with_its_corrupt_records() -> None:
    disk = Disk()
    for key in (b"k", b"l", b"m"):
        disk.put(key, draft("1"))
    break_record(disk, b"k")
    break_record(disk, b"l")
    judge(disk, b"l")
    assert now(purge_bucket_records(disk.records, BucketReceipt(BUCKET_ID))) == 3
    assert disk.rows("records") == 0


def test_a_corrupt_hint_is_skipped_until_its_key_is_found() -> None:
    """It is neither dropped nor taken for the hint of another key."""
    disk = Disk()
    disk.hold("n2", b"k", record("1", "a"))
    (row,) = disk.engine.tables["hints"].values
    damage(disk, "hints", row)
    assert disk.records.hints.read_batch(disk.engine.view(), "n2", b"", 10) == []
    now(disk.records.submit(partial(repair_hints, {row: b"k"}), frees_space=True))
    ((_, hint),) = disk.records.hints.read_batch(disk.engine.view(), "n2", b"", 10)
    assert hint.key == b"k"
    disk.drop("n2")
    assert disk.records.hints.counts == {}
    assert disk.rows("held") == 0


def test_a_corrupt_hint_is_replaced_when_the_owner_misses_another_write() -> None:
    """The new hint gets a higher number, so that a late acknowledgement of the old one
    does not remove it."""
    disk = Disk()
    disk.hold("n2", b"k", record("1", "a"))
    ((row, before),) = disk.records.hints.read_batch(disk.engine.view(), "n2", b"", 10)
    damage(disk, "hints", row)
    disk.hold("n2", b"k", record("2", "b"))
    now(drop_delivered_hints(disk.records, "n2", "me", [before]))
    assert disk.records.hints.counts == {"n2": 1}
    assert HintStore(disk.engine.view()).counts == {"n2": 1}


def test_a_corrupt_hint_that_is_given_up_is_no_longer_counted() -> None:
    """An intact hint is left alone."""
    disk = Disk()
    disk.hold("n2", b"k", record("1", "a"))
    (row,) = disk.engine.tables["hints"].values
    now(disk.records.submit(partial(repair_hints, {row: None}), frees_space=True))
    assert disk.records.hints.counts == {"n2": 1}
    damage(disk, "hints", row)
    now(disk.records.submit(partial(repair_hints, {row: None}), frees_space=True))
    assert disk.records.hints.counts == {}


def identity(disk: Disk) -> NodeState:
    return NodeState(disk.engine, disk.records.committer)


@pytest.mark.parametrize("fact", [b"actor", b"incarnation", b"hand"])
def test_a_node_with_a_corrupt_identity_does_not_start(fact: bytes) -> None:
    """It might write under the actor name of another node."""
    disk = Disk()
    now(identity(disk).save("me", "demo/64"))
    now(identity(disk).save_incarnation(5, 7))
    disk.put(b"k", draft("1"), is_owner=False, missed_by=["n2"])
    disk.drop("n2")
    again = identity(disk)
    again.load()
    assert (again.actor, again.directory_id, again.incarnation) == ("me", 5, 7)
    damage(disk, "meta", fact)
    with pytest.raises(Corrupt, match="identity"):
        identity(disk).load()


def test_a_node_starts_if_its_remembered_members_are_corrupt() -> None:
    """It then asks its seeds."""
    disk = Disk()
    now(identity(disk).save("me", "demo/64"))
    now(identity(disk).save_members([]))
    damage(disk, "meta", b"remembered")
    again = identity(disk)
    again.load()
    assert again.actor == "me"


def test_a_corrupt_bucket_is_restored_from_a_peer() -> None:
    """After a restart the node does not know the bucket until a peer sends its state."""
    disk = Disk()
    made = Bucket("b").create(1, 1, BucketProperties())
    buckets = BucketTable(disk.engine, disk.records.committer)
    now(buckets.merge([made]))
    damage(disk, "buckets", b"b")
    again = BucketTable(disk.engine, disk.records.committer)
    again.load()
    assert again.states == {}
    now(again.merge([made]))
    once_more = BucketTable(disk.engine, disk.records.committer)
    once_more.load()
    assert once_more.states == {"b": made}


def test_a_bucket_that_becomes_corrupt_at_run_time_is_rewritten_from_memory() -> None:
    """This happens with the next message about the bucket, even if it says nothing new."""
    disk = Disk()
    made = Bucket("b").create(1, 1, BucketProperties())
    buckets = BucketTable(disk.engine, disk.records.committer)
    now(buckets.merge([made]))
    damage(disk, "buckets", b"b")
    assert now(buckets.merge([Bucket("b")])) == [made]
    again = BucketTable(disk.engine, disk.records.committer)
    again.load()
    assert again.states == {"b": made}


def test_the_position_of_the_scrub_survives_a_restart() -> None:
    """If the stored position is corrupt, the scrub starts again from the beginning."""
    disk = Disk()
    assert read_scrub_position(disk.engine.view()) == ScrubPosition()
    now(
        CorruptRowRepairer(disk.records).store_scrub_position(
            ScrubPosition(2, BUCKET_ID, b"k"), b""
        )
    )
    assert read_scrub_position(Disk(disk).engine.view()) == ScrubPosition(2, BUCKET_ID, b"k")
    damage(disk, "meta", b"scrubbing")
    assert read_scrub_position(disk.engine.view()) == ScrubPosition()


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["put", "merge", "break", "mend", "set aside", "hold", "drop"]),
        st.sampled_from([b"k", b"m" * 600]),
    ),
    max_size=25,
)


@settings(max_examples=examples(150))
@given(STEPS)
def test_corruption_never_repeats_a_dot_and_never_loses_an_accepted_write(steps: Any) -> None:
    """The test also keeps a peer that gets every write, as another replica would."""
    disk = Disk()
    peer: dict[bytes, Record] = {}
    dots: list[str] = []
    for number, (kind, key) in enumerate(steps):
        made = draft(str(number))
        try:
            if kind == "put":
                new = disk.put(key, made, context={})
                dots += [f"{v.id} of {key!r}" for v in new.versions if v.write == made.write]
                peer[key] = peer.get(key, EMPTY).merge(new)
            elif kind == "merge":
                peer[key] = peer.get(key, EMPTY).merge(record(str(number), f"a{number}"))
                disk.merge(key, record(str(number), f"a{number}"))
            elif kind == "hold":
                peer[key] = peer.get(key, EMPTY).merge(record(str(number), f"a{number}"))
                disk.hold("n2", key, record(str(number), f"a{number}"))
            elif kind == "drop":
                disk.drop("n2")
            elif kind == "break":
                table = "records" if number % 2 else "held"
                if row_keys.row_key(BUCKET_ID, key) in disk.engine.tables[table].values:
                    break_record(disk, key, table)
            elif kind == "set aside":
                judge(disk, key)
            else:
                mend(disk, key, peer.get(key, EMPTY))
        except Corrupt:
            assert kind == "put"
    assert len(set(dots)) == len(dots)
    for key in (b"k", b"m" * 600):
        mend(disk, key, peer.get(key, EMPTY))
        held = peer.get(key, EMPTY).merge(disk.read(key))
        ids = {v.etag for v in peer.get(key, EMPTY).versions}
        assert {v.etag for v in held.versions} == ids


def test_chunk_with_a_lost_reference_count_is_not_swept() -> None:
    disk = Disk()
    needed, left_over = disk.chunk(b"needed"), disk.chunk(b"left over")
    disk.put(b"k", draft("1", b"", needed))
    disk.engine.tables["refs"].set(needed, None)
    again = Disk(disk)
    again.chunks.needs_audit = True
    assert again.sweep() == 0
    again.chunks.needs_audit = False
    assert again.sweep() == 1
    assert (again.chunks.has(needed), again.chunks.has(left_over)) == (True, False)
