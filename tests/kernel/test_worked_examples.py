"""The examples with which the modules of histories, handovers, purges and merges begin."""

import pytest

from dynamo.kernel.handover.gate import HeldForSnapshots
from dynamo.kernel.membership.directory_history import DirectoryHistory, Rollback
from dynamo.kernel.membership.journal_replay import (
    JournalReplay,
    find_journals,
    list_journal_keepers,
)
from dynamo.kernel.model.formats.entries import ADMIN, FORMER_ADMIN
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.merging.merged_settings import Terms
from dynamo.kernel.model.merging.store_meeting import Store, judge_meeting
from dynamo.kernel.model.merging.table_merge import (
    MERGE_PREFIX,
    ClusterTable,
    Merge,
    plan_table_merge,
)
from dynamo.kernel.model.purge_evidence import JournalCoverage, JournalRound
from dynamo.kernel.storage.records import purge_journal
from dynamo.kernel.wire.standing import Standing
from sim.world.memory_engine import MemoryEngine
from tests.kernel.handover.test_owners import is_released, make_member
from tests.kernel.model.test_merge_conflicts import create, describe, edit
from tests.kernel.model.test_store_meeting import (
    OTHER,
    REAL,
    entry,
    first_start,
    judge,
    make_store,
    nodes,
    real_store,
)
from tests.kernel.rebalance.test_journal_replay import FILE, RIVAL, OutdatedNode, make_round
from tests.kernel.storage.test_purge_journal import commit, read_all
from tests.support.bucket_tables import INTERIM_MS, NOW_MS, REAL_MS, play
from tests.support.stub_members import BIRTH

HOUR_MS = 3_600_000


def replay(node, purged, **facts):
    """Replay from generation 4 on. Return True if the journal has covered all missed rounds."""
    view = node.view
    history = DirectoryHistory(standing=Standing(BIRTH, 4, purged), **facts)
    search = view.run(find_journals(view.clock, list_journal_keepers(view), purged))
    journal_replay = JournalReplay(node.disk.records, history, BIRTH)
    return journal_replay.covers(view.run(journal_replay.run(search.journals)))


@pytest.mark.parametrize(("served_at_hour", "is_set_aside"), [(12, True), (9, False)])
def test_directory_history(served_at_hour, is_set_aside):
    history = DirectoryHistory(
        standing=Standing(), rollback=Rollback.RESTORED, served_at_ms=served_at_hour * HOUR_MS
    )
    missed_round = JournalRound(1, 1, 11 * HOUR_MS << LOGICAL_BITS, b"")
    assert history.may_have_undone(missed_round) == is_set_aside


def test_gate():
    owners = ("n2", "n3", "n4")
    held, deserted, free = (make_member("n2 n3 n4") for _ in range(3))
    held.is_held = True
    with pytest.raises(HeldForSnapshots):
        is_released(held, owners)
    deserted.view.mark_down("n3")
    assert not is_released(deserted, owners)
    assert is_released(free, owners)


@pytest.mark.parametrize(
    ("full_at", "afters", "kept_keys"),
    [(6, [0, 6, 6], [b"b.jpg"]), (None, [0, 0, 0], [])],
    ids=["n2", "n3"],
)
def test_purge_journal(full_at, afters, kept_keys):
    engine = MemoryEngine()
    node = OutdatedNode()
    for generation in range(1, 5):
        commit(engine, purge_journal.append_round, make_round(generation))
    keys = (b"a.jpg", b"b.jpg", b"c.jpg")
    for generation, key, after in zip((5, 6, 7), keys, afters, strict=True):
        node.disk.merge(key, FILE)
        journal_round = make_round(generation, key)
        if generation == full_at:
            commit(engine, purge_journal.record_gap, generation, journal_round.stamp)
        else:
            commit(engine, purge_journal.append_round, journal_round)
        coverage, rounds = read_all(engine)
        assert (coverage.after, coverage.through) == (after, generation)
    for name in ("n2", "n3"):
        node.offer(name, coverage, *rounds)
    assert replay(node, 7, rollback=Rollback.RESTORED) == (not kept_keys)
    assert node.disk.keys() == kept_keys


def test_journal_replay():
    node = OutdatedNode()
    node.disk.merge(b"a.jpg", FILE.merge(RIVAL))
    node.disk.merge(b"d.jpg", FILE)
    node.offer("n2", JournalCoverage(5, 5))
    node.offer("n3", JournalCoverage(0, 5), make_round(5, b"a.jpg"))
    assert replay(node, 5, was_evicted=True)
    assert node.list_sources() == ["n3"]
    assert node.disk.read(b"a.jpg").versions == RIVAL.versions
    assert node.disk.read(b"d.jpg") == FILE


def test_store_meeting():
    n1 = make_store(OTHER, first_start(INTERIM_MS), age_s=5, **nodes("1"))
    blank_n1 = make_store(OTHER, first_start(INTERIM_MS), has_files=False, age_s=5, **nodes("1"))
    both, only_n2 = (real_store(has_seed=True, **nodes("123", up)) for up in ("23", "2"))
    assert judge(both, n1) == (REAL, Terms.REPLACEMENT)
    assert "the bucket 'b'" in judge_meeting(only_n2, n1).reason
    assert judge(only_n2, n1, REAL) == (REAL, Terms.CONSENT)
    assert judge(only_n2, blank_n1) == (REAL, Terms.BLANK)


def test_table_merge():
    monday = create(REAL_MS, public="read")
    friday = create(INTERIM_MS)
    established = make_store(1, [monday, entry(ADMIN, REAL_MS, b"1")])
    interim = make_store(2, [friday, play("logs", "c", INTERIM_MS), entry(ADMIN, INTERIM_MS, b"2")])
    assert monday.merge(friday).properties.public is None

    plan = plan_table_merge(Merge(established.table, interim.table, Terms.REPLACEMENT), NOW_MS, 3)
    token, docs = plan.reconciled
    assert describe(docs) == ({"public": "read"}, [])
    assert docs.made > friday.made
    assert docs.bucket_id == monday.bucket_id == friday.bucket_id
    assert token.properties.entry == b"1"
    entry_names = [state.name for state in plan.entries]
    assert entry_names == [MERGE_PREFIX + "1/2", FORMER_ADMIN + b"2".hex()]

    states = interim.table.states | {s.name: s for s in (*plan.entries, *plan.reconciled)}
    late_plan = plan_table_merge(judge_meeting(Store(ClusterTable(1, states)), interim), NOW_MS, 3)
    assert late_plan.rules.is_interim(friday)
    assert (late_plan.reconciled, late_plan.entries, docs.merge(friday)) == ([], [], docs)


def test_merge_conflicts():
    older = make_store(1, [create(REAL_MS, lifecycle="30 days", versioning="Enabled", n=3)])
    younger = make_store(2, [create(INTERIM_MS, public="read", n=5)])
    plan = plan_table_merge(Merge(older.table, younger.table, Terms.REPLACEMENT), NOW_MS, 3)
    (docs,) = plan.reconciled
    assert describe(docs)[1] == [
        ("lifecycle", "30 days", None, None),
        ("n", 3, 5, 5),
        ("public", None, "read", None),
        ("versioning", "Enabled", None, "Enabled"),
    ]
    _, differences = describe(edit(docs, NOW_MS, lifecycle="90 days"))
    assert [difference[0] for difference in differences] == ["n", "public", "versioning"]
