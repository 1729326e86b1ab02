"""A journal never claims a generation of which it lacks a round."""

from functools import partial
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.model.purge_evidence import JournalCoverage, JournalRound
from dynamo.kernel.storage.disk.transaction import sole_outcome
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import purge_journal
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.purge_journal import PURGES
from dynamo.kernel.storage.row_codec import STANDING
from dynamo.kernel.storage.state.standing_store import STANDING_ROW
from dynamo.kernel.wire.standing import Standing
from dynamo.sim.world.memory_engine import MemoryEngine


def commit(engine, job, *arguments):
    sole_outcome(engine.commit([partial(job, *arguments, effects=CommitEffects())]))


def prepare(generation, txn, effects):
    write_fact(txn, STANDING_ROW, STANDING.encode(Standing(prepared=generation)))


def read_all(engine):
    rounds = []
    start = b""
    while start is not None:
        coverage, page, start = purge_journal.read_page(engine.view(), start)
        rounds += page
    return coverage, rounds


@given(
    st.lists(st.sampled_from(["round", "concurrent round", "gap", "older release"]), max_size=20),
    st.integers(0, 400),
)
def test_the_coverage_and_the_size_limit_hold(steps, limit):
    engine = MemoryEngine()
    rounds = []
    generation = 1
    with mock.patch.multiple(purge_journal, JOURNAL_BYTES_MAX=limit, PAGE_BYTES=40):
        for stamp, step in enumerate(steps, 1):
            generation += step != "concurrent round"
            rounds.append(JournalRound(generation, stamp, stamp, b"entries"))
            if step == "gap":
                commit(engine, purge_journal.record_gap, generation, stamp)
            elif step != "older release":
                commit(engine, purge_journal.append_round, rounds[-1])
            commit(engine, prepare, generation)
        coverage, stored_rounds = read_all(engine)
    for missing_round in set(rounds) - set(stored_rounds):
        assert missing_round.generation <= coverage.after
        assert coverage.gap_stamp is None or missing_round.stamp <= coverage.gap_stamp
    assert (coverage.after == 0) == (stored_rounds == rounds)
    assert sum(len(row + data) for row, data in engine.view().scan(PURGES, b"r")) <= limit


@pytest.mark.parametrize("index", [0, 1], ids=["header", "round"])
def test_a_corrupt_row_is_a_gap_before_and_after_its_removal(index):
    engine = MemoryEngine()
    commit(engine, purge_journal.append_round, JournalRound(1, 1, 1, b"entries"))
    commit(engine, prepare, 1)
    row, data = list(engine.view().scan(PURGES, b""))[index]
    engine.commit([lambda txn: txn.put(PURGES, row, data[::-1])])
    assert read_all(engine)[0] == JournalCoverage(1, 1)
    commit(engine, purge_journal.delete_corrupt_row, row)
    commit(engine, purge_journal.append_round, JournalRound(2, 2, 7, b"entries"))
    assert read_all(engine)[0] == JournalCoverage(1, 2, 7)
