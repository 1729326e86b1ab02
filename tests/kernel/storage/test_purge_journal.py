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
from sim.world.memory_engine import MemoryEngine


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


def make_round(generation):
    return JournalRound(generation, 1, 10 * generation, b"entries")


def append(engine, *generations):
    """Store a round of each generation, and return the header."""
    for generation in generations:
        commit(engine, purge_journal.append_round, make_round(generation))
    return purge_journal.read_header(engine.view())


@pytest.fixture
def round_bytes():
    return append(MemoryEngine(), 1).size


def test_pages_have_a_bounded_size_and_the_positions_of_earlier_releases(monkeypatch):
    engine = MemoryEngine()
    append(engine, 1, 2, 3, 4, 5)
    _, data = next(engine.view().scan(PURGES, b"r"))
    for excess, stop in ((0, 4), (1, 5)):
        monkeypatch.setattr(purge_journal, "PAGE_BYTES", 2 * len(data) + excess)
        _, rounds, start = purge_journal.read_page(engine.view(), purge_journal.position_after(1))
        assert rounds == list(map(make_round, range(2, stop)))
        assert start == stop.to_bytes(8) + (1).to_bytes(8)


@pytest.mark.parametrize(("index", "count"), [(0, 2), (1, 1)], ids=["header", "round"])
def test_the_size_stays_exact_after_a_repeated_round_and_a_corrupt_row(round_bytes, index, count):
    engine = MemoryEngine()
    assert append(engine, 1, 2, 2).size == 2 * round_bytes
    row, data = list(engine.view().scan(PURGES, b""))[index]
    engine.commit([lambda txn: txn.put(PURGES, row, data[::-1])])
    commit(engine, purge_journal.delete_corrupt_row, row)
    assert append(engine).size == count * round_bytes
    assert append(engine).coverage.after == (2 if index else 0)


def test_a_gap_has_the_stamp_of_its_last_round_or_else_of_the_next(monkeypatch, round_bytes):
    monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 2 * round_bytes)
    engine = MemoryEngine()
    assert append(engine, 1, 2, 3, 4).coverage == JournalCoverage(2, 4, 20)
    commit(engine, purge_journal.record_gap, 3, 25)
    assert append(engine).coverage == JournalCoverage(3, 4, 25)
    assert append(engine, 5).coverage == JournalCoverage(3, 5, 30)
    commit(engine, purge_journal.record_gap, 6, None)
    monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 0)
    assert append(engine, 6).coverage == JournalCoverage(6, 6, None)


@pytest.mark.parametrize(
    ("source_after", "stored", "expected"),
    [
        (1, (2, 3, 4), JournalCoverage(1, 4, 15)),
        (1, (3, 4), JournalCoverage(3, 4, 30)),
        (1, (), JournalCoverage(4, 4, 45)),
        (4, (2, 3, 4), JournalCoverage(4, 4, 45)),
    ],
)
def test_a_journal_is_extended_only_by_copies_that_have_not_expired(source_after, stored, expected):
    engine = MemoryEngine()
    commit(engine, purge_journal.record_gap, 4, 45)
    append(engine, *stored)
    source = JournalCoverage(source_after, 9, 15)
    commit(engine, purge_journal.extend_coverage, 4, source, make_round(2))
    assert append(engine).coverage == expected
