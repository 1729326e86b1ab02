"""Tombstones of buckets, keys and grants cost disk space only, and nothing deleted returns."""

import hashlib
from random import Random
from unittest.mock import patch

import msgspec
import pytest
from twisted.internet.defer import Deferred, fail

from dynamo.errors import NoSuchBucket, Overloaded, StorageFault
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.entries import Right, key_entry_name
from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, BucketProperties, BucketVote
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.row_codec import BUCKET, FORMAT, RowSeal
from dynamo.kernel.storage.state.node_state import NodeState
from sim.world.memory_engine import MemoryEngine
from tests.support.aged import aged_table, job_tombstones, open_table, plant
from tests.support.disk import now

LIVE = Bucket("live").create(1, 1, BucketProperties())


def random_changes(rng: Random, count: int) -> list[Bucket]:
    """Return the successive states of a few buckets and their grants, shuffled."""
    grants = [Right(Bucket(name, 1).bucket_id, "key", "read").entry_name for name in "ab"]
    latest = {name: Bucket(name) for name in ("a", "b", "é", *grants)}
    history = []
    for stamp in range(1 << 40, (count + 1) << 40, 1 << 40):
        state = latest[rng.choice(sorted(latest))]
        if state.retained and rng.random() < 0.3:
            state = retention.purge(state, [state.retained[0].generation])
        elif state.deleted and state.retained and rng.random() < 0.5:
            state = retention.undelete(state, state.retained[-1], stamp)
        elif state.deleted:
            state = state.create(stamp, 1, BucketProperties())
        elif not state.is_system_entry and rng.random() < 0.6:
            state = retention.delete(state, stamp, 100)
        else:
            state = state.delete(stamp)
        latest[state.name] = state
        history.append(state)
    return sorted(history, key=lambda state: (state.last_stamp >> 40) + rng.uniform(0, 8))


def digest_on_the_wire(states) -> str:
    total = 0
    for state in states:
        common = FORMAT + msgspec.msgpack.encode(msgspec.structs.astuple(state)[:9])
        encoded = BUCKET.encode(state) if state.retains_deleted_data else common
        total += int.from_bytes(hashlib.blake2b(encoded, digest_size=8).digest())
    return f"#{total % 2**64 >> 4:015x}"


def index_rows(table) -> dict[bytes, bytes]:
    rows = table.engine.tables["bucket_index"].values
    return {row: data for row, data in rows.items() if not row.startswith(b"u")}


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("has_space", [True, False])
def test_a_table_knows_the_same_after_merges_a_restart_and_a_rebuild(seed, has_space) -> None:
    rng = Random(seed)
    engine = MemoryEngine(bytes_max=None if has_space else 0)
    table = open_table(engine)
    assert table.is_indexed == has_space
    engine.bytes_max = None
    model: dict[str, Bucket] = {}
    changes = random_changes(rng, 40)
    while changes:
        batch = [changes.pop(0) for _ in range(min(len(changes), rng.randint(1, 3)))]
        now(table.merge(batch))
        for state in batch:
            model[state.name] = state.merge(model.get(state.name, state))
        rebuilt = aged_table(model.values())
        assert {name: table.get(name) for name in model} == model
        assert table.digest() == digest_on_the_wire(model.values())
        stored = {each for state in model.values() for each in state.stored_buckets()}
        for other in (rebuilt, open_table(engine)) if has_space else (rebuilt,):
            assert (other.states, other.digest()) == (table.states, table.digest())
            assert (other.by_id, other.sizes) == (table.by_id, table.sizes)
            assert not has_space or index_rows(other) == index_rows(table)
        for state in (model[name] for name in "abé" if name in model):
            for generation in range(1, state.generation + 2):
                bucket_id = Bucket(state.name, generation).bucket_id
                is_purged = generation <= state.deleted_generations and bucket_id not in stored
                assert (bucket_id in table.purged) == is_purged


def count_rows_read(action) -> int:
    with patch.object(RowSeal, "unseal", autospec=True, side_effect=RowSeal.unseal) as unseal:
        action()
    return unseal.call_count


def test_start_memory_and_a_change_do_not_grow_with_the_history() -> None:
    def measure(jobs: int) -> tuple[int, int]:
        table = aged_table([LIVE, *job_tombstones(jobs)])
        assert table.states == {"live": LIVE}
        assert not table.purged.uncleaned
        start = count_rows_read(lambda: open_table(table.engine))
        change = count_rows_read(lambda: (table.merge([LIVE.delete(2)]), table.digest()))
        return start, change

    assert measure(50) == measure(500)


def test_a_stale_state_revives_nothing_after_a_restart() -> None:
    tombstones = job_tombstones(1)
    table = open_table(aged_table(tombstones).engine)
    access = AccessTable()
    table.watch_entries(access.update)
    stale = [msgspec.structs.replace(state, deleted=False) for state in tombstones]
    assert now(table.merge(stale)) == tombstones
    assert (table.states, access.keys, access.rights()) == ({}, {}, [])
    with pytest.raises(NoSuchBucket, match="ci-000000"):
        table.require_not_deleted(tombstones[0].bucket_id)


def test_the_grants_of_a_purged_bucket_leave_memory() -> None:
    table = open_table()
    access = AccessTable()
    table.watch_entries(access.update)
    right = Right(LIVE.bucket_id, "key", "read")
    grant = Bucket(right.entry_name).create(1, 1, BucketProperties())
    retained = retention.delete(LIVE, 2, 100)
    table.merge([LIVE, grant, retained])
    assert access.rights() == [right]
    table.merge([retention.purge(retained, [1])])
    assert (table.states, table.sizes, access.rights()) == ({}, {}, [])
    assert table.list_permissions(LIVE.bucket_id) == [grant]


def test_the_index_is_rebuilt_only_after_an_older_release_has_used_the_store() -> None:
    table = aged_table([LIVE])
    engine = table.engine
    now(NodeState(engine, table.committer).save_incarnation(1, 5))
    assert index.is_valid(engine, 5)
    plant(engine, [LIVE.delete(2)])
    upgraded = open_table(engine, incarnation=6)
    assert (upgraded.states, upgraded.purged.get(LIVE.bucket_id)) == ({}, "live")


def test_the_cleanup_of_a_purged_bucket_survives_a_restart_and_then_ends() -> None:
    table = open_table()
    successor = LIVE.delete(2).create(3, 3, BucketProperties())
    table.merge([LIVE, successor])
    table = open_table(table.engine)
    assert table.purged.uncleaned == {LIVE.bucket_id: "live"}
    assert table.expects_files(successor.bucket_id)
    now(table.mark_cleanup_done(LIVE.bucket_id))
    assert not table.expects_files(successor.bucket_id)
    assert not open_table(table.engine).purged.uncleaned


def test_an_undeleted_bucket_expects_no_files_so_its_tombstones_can_be_purged() -> None:
    retained = retention.delete(LIVE, 2, 100)
    table = aged_table([retention.undelete(retained, retained.retained[0], 3)])
    assert not table.expects_files(LIVE.bucket_id)


def test_the_digest_ignores_a_proposal() -> None:
    voted = LIVE.delete(2).with_vote(BucketVote((1, b"a"), (1, b"a"), LIVE))
    assert aged_table([voted]).digest() == digest_on_the_wire([voted])


def flip_bit(table, name: str, row: bytes) -> None:
    rows = table.engine.tables[name]
    rows.set(row, rows.values[row][:-1] + bytes([rows.values[row][-1] ^ 1]))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_corrupt_tombstone_changes_the_digest_until_a_peer_restores_it(restarts) -> None:
    tombstones = job_tombstones(2)
    table = aged_table(tombstones)
    healthy = table.digest()
    flip_bit(table, "buckets", b"ci-000000")
    assert table.get("ci-000000").generation == 0
    table = open_table(table.engine) if restarts else table
    assert table.digest() == aged_table(tombstones[1:]).digest()
    table.merge(tombstones)
    assert (table.digest(), table.damaged_names) == (healthy, set())
    assert open_table(table.engine).digest() == healthy


def test_no_corrupt_index_row_changes_what_a_table_knows() -> None:
    states = [LIVE, *job_tombstones(1)]
    changes = [LIVE.delete(2), states[1].create(1 << 50, 2, BucketProperties())]
    healthy = aged_table([*states, *changes])
    for row in list(index_rows(aged_table(states))):
        table = aged_table(states)
        flip_bit(table, "bucket_index", row)
        table.merge(changes)
        for each in (table, open_table(table.engine)):
            assert (each.states, each.digest()) == (healthy.states, healthy.digest())
            assert LIVE.bucket_id in each.purged
            assert states[1].bucket_id in each.purged


def test_a_committed_merge_takes_effect_without_a_read() -> None:
    key = Bucket("\0key/k").create(1, 1, BucketProperties())
    grant = Bucket(Right(LIVE.bucket_id, "k", "read").entry_name).create(1, 1, BucketProperties())
    table = aged_table([LIVE, key, grant])
    reused = Bucket("reused", 2000)
    with patch.object(table.engine, "view", side_effect=StorageFault("The store is closed.")):
        now(table.merge([LIVE.delete(2), key.delete(2), reused]))
    assert (table.states, table.purged.uncleaned) == ({}, {LIVE.bucket_id: "live"})


def test_a_rescan_that_the_disk_refuses_is_repeated_and_peers_are_asked() -> None:
    tombstones = job_tombstones(1)
    table = aged_table(tombstones)
    digests = []
    table.damage_watchers.append(lambda: digests.append(table.digest()))
    flip_bit(table, "buckets", b"ci-000000")
    with patch.object(table.committer, "submit", return_value=fail(Overloaded("commit queue"))):
        table.get("ci-000000")
    assert not digests
    table.get("ci-000000")
    assert digests == [aged_table(tombstones[1:]).digest()]


@pytest.mark.parametrize("was_live", [False, True])
def test_a_creation_is_invisible_until_its_watchers_know_it(was_live) -> None:
    """Its row is readable earlier, while the preceding intent or deletion takes effect."""
    table = open_table(MemoryEngine())
    commits = []

    def run_later(commit):
        commits.append(Deferred())
        result = commit()
        return commits[-1].addCallback(lambda _: result)

    key = Bucket(key_entry_name("key"))
    if was_live:
        (key,) = now(table.merge([key.create(1, 1, BucketProperties(entry=b"old"))]))
    tombstone = key.delete(2) if was_live else key.with_intent(2)
    created = tombstone.create(3, 1, BucketProperties(entry=b"new"))
    table.committer = GroupCommitter(table.engine, run_later)
    table.merge([tombstone])
    table.merge([created])
    commits[0].callback(None)
    assert table.read(table.engine.view(), key.name).exists
    assert table.get(key.name) == tombstone
    commits[1].callback(None)
    assert table.get(key.name).properties.entry == b"new"
    table.merge([created.delete(4)])
    commits[2].callback(None)
    assert not table.get(key.name).exists
