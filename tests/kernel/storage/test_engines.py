"""Tests that every storage engine keeps the same promises."""

import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dynamo.errors import DynamoError, NoSuchFile, StorageFault, StorageFull
from dynamo.kernel.storage.disk.engine import KEY_BYTES_MAX, TABLES, Engine, Job, Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.transaction import frees_space
from sim.world.memory_engine import MemoryEngine
from tests.support.sim_disk import WaitingEngine

THREADED = ["lmdb"]
"""Engines that can be read in one thread while another commits. Those in memory have one thread."""


@pytest.fixture(params=[*THREADED, "memory", "sim"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    make: dict[str, Callable[[], Engine]] = {
        "lmdb": lambda: LmdbEngine(tmp_path / "db"),
        "memory": MemoryEngine,
        "sim": WaitingEngine,
    }
    made = make[request.param]()
    yield made
    made.close()


@pytest.fixture(params=["lmdb", "memory", "sim"])
def small(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    """An engine with room for about a megabyte."""
    make: dict[str, Callable[[], Engine]] = {
        "lmdb": lambda: LmdbEngine(tmp_path / "db", map_bytes=2 << 20, reserve_bytes=512 << 10),
        "memory": lambda: MemoryEngine(bytes_max=1 << 20),
        "sim": lambda: WaitingEngine(bytes_max=1 << 20),
    }
    made = make[request.param]()
    yield made
    made.close()


def put(key: bytes, value: bytes, table: str = "records") -> Job:
    return lambda t: t.put(table, key, value)


def delete(*keys: bytes, table: str = "records") -> Job:
    def job(t: Transaction) -> None:
        for key in keys:
            t.delete(table, key)

    return frees_space(job)


def everything(engine: Engine, table: str = "records") -> dict[bytes, bytes]:
    return dict(engine.view().scan(table, b""))


def test_a_key_that_was_never_put_reads_as_none(engine: Engine) -> None:
    """This includes keys that are too short or too long to be stored."""
    view = engine.view()
    for key in (b"a", b"", b"k" * (KEY_BYTES_MAX + 1)):
        assert view.get("records", key) is None


def test_a_new_view_shows_the_last_commit(engine: Engine) -> None:
    """Values are always of type `bytes`."""
    for value in (b"1", b"22", b""):
        assert engine.commit([put(b"a", value)]) == [None]
        assert engine.view().get("records", b"a") == value
        assert type(engine.view().get("records", b"a")) is bytes


def test_a_view_does_not_change_when_others_commit(engine: Engine) -> None:
    """This holds for `get` and for a `scan` that has begun."""
    engine.commit([put(b"a", b"old"), put(b"c", b"old")])
    view = engine.view()
    items = view.scan("records", b"")
    first = next(items)

    engine.commit([put(b"a", b"new"), put(b"b", b"new"), delete(b"c")])

    assert view.get("records", b"a") == b"old"
    assert [first, *items] == [(b"a", b"old"), (b"c", b"old")]
    assert everything(engine) == {b"a": b"new", b"b": b"new"}


def test_the_same_key_in_two_tables_is_two_keys(engine: Engine) -> None:
    engine.commit([put(b"k", table.encode(), table) for table in TABLES])
    for table in TABLES:
        assert everything(engine, table) == {b"k": table.encode()}


def test_a_value_is_known_to_be_in_memory_after_it_was_loaded(engine: Engine) -> None:
    value = b"v" * 10_000
    engine.commit([put(b"a", value), put(b"b", value)])
    engine.load("records", b"a")
    known = [engine.has_loaded("records", key, len(value)) for key in (b"a", b"b", b"absent")]
    assert known == [True, False, False]


def test_a_value_whose_memory_was_given_back_can_be_read(engine: Engine) -> None:
    value = bytes(range(256)) * 32
    engine.commit([lambda txn: txn.put("bodies", b"a", value)])
    for key in (b"a", b"absent"):
        engine.evict_value("bodies", key)
    assert engine.view().get("bodies", b"a") == value


def test_a_value_is_in_memory_after_a_read_that_was_begun_before(engine: Engine) -> None:
    """`load` waits for the disk, so there is nothing left to begin."""
    value = b"v" * 10_000
    engine.commit([put(b"a", value), put(b"b", value)])
    number = engine.prefetch_value("records", b"a")
    engine.load("records", b"a")
    assert engine.prefetch_value("records", b"a") == 0
    assert engine.poll_prefetch(number)
    assert engine.view().get("records", b"a") == value


def test_the_whole_index_can_be_touched_in_parts(engine: Engine) -> None:
    """A table without rows has no pages."""
    assert engine.touch_index("records", b"", 3) == (b"", 0, 0)
    engine.commit([put(b"%04d" % number, b"v" * 1000) for number in range(100)])
    start, pages = b"", 0
    while True:
        found = engine.touch_index("records", start, 3)
        assert found.uncached_pages <= found.pages <= 3
        start, pages = found.stop, pages + found.pages
        if not start:
            break
    assert pages == engine.count_pages("records")


def test_scan_returns_keys_in_byte_order_within_its_bounds(engine: Engine) -> None:
    """The start is included and the stop is not.

    Bytes are unsigned, and a shorter key comes before a longer one with the same beginning.
    """
    keys = [b"\x00", b"a", b"a\x00", b"aa", b"b", b"\x80", b"\xff", b"\xff\xff"]
    engine.commit([put(key, b"v" + key) for key in reversed(keys)])
    view = engine.view()

    assert [k for k, _ in view.scan("records", b"")] == keys
    assert [k for k, _ in view.scan("records", b"a", b"b")] == [b"a", b"a\x00", b"aa"]
    assert [k for k, _ in view.scan("records", b"a\x00\x00")] == keys[3:]
    assert list(view.scan("records", b"b", b"b")) == []
    assert list(view.scan("records", b"b", b"a")) == []
    assert list(view.scan("records", b"\xff\xff\xff")) == []
    assert list(view.scan("hints", b"")) == []
    assert all(value == b"v" + key for key, value in view.scan("records", b""))


def test_a_job_sees_its_own_changes_and_those_of_earlier_jobs(engine: Engine) -> None:
    engine.commit([put(b"a", b"1"), put(b"b", b"1")])

    def later(t: Transaction) -> Any:
        t.put("records", b"c", b"3")
        return t.get("records", b"a"), t.get("records", b"b"), dict(t.scan("records", b""))

    outcomes = engine.commit([put(b"a", b"2"), delete(b"b"), later])

    assert outcomes[2] == (b"2", None, {b"a": b"2", b"c": b"3"})


def test_a_job_can_put_and_delete_while_it_scans(engine: Engine) -> None:
    """The scan continues behind the last key that it returned."""
    keys = [b"%03d" % number for number in range(200)]
    engine.commit([put(key, b"x" * 100) for key in keys])

    def job(t: Transaction) -> list[bytes]:
        seen = []
        for key, _ in t.scan("records", b"", b"500"):
            seen.append(key)
            t.delete("records", key)
            t.put("records", b"9" + key, b"behind the stop")
        return seen

    assert engine.commit([job]) == [keys]
    assert list(everything(engine)) == [b"9" + key for key in keys]


def test_job_rejected_before_writing_does_not_affect_others(engine: Engine) -> None:
    """Its `DynamoError` is returned as its outcome."""
    refusal = NoSuchFile("b", "k")

    def refuse(t: Transaction) -> None:
        assert t.get("records", b"a") == b"1"
        raise refusal

    outcomes = engine.commit([put(b"a", b"1"), refuse, put(b"b", b"2")])

    assert outcomes == [None, refusal, None]
    assert everything(engine) == {b"a": b"1", b"b": b"2"}


@pytest.mark.parametrize("error", [ValueError("bug"), DynamoError("late"), KeyError(1)])
def test_a_job_that_raises_is_undone_and_the_others_stay(engine: Engine, error: Exception) -> None:
    """The failing job also changed a key that an earlier job of the same commit wrote."""
    engine.commit([put(b"old", b"0"), put(b"gone", b"0")])

    def fail(t: Transaction) -> None:
        t.put("records", b"old", b"bad")
        t.put("records", b"old", b"worse")
        t.put("records", b"new", b"bad")
        t.put("records", b"batch", b"bad")
        t.put("meta", b"m", b"bad")
        t.delete("records", b"gone")
        t.delete("records", b"batch")
        raise error

    outcomes = engine.commit([put(b"batch", b"1"), fail, put(b"after", b"1")])

    assert outcomes == [None, error, None]
    assert everything(engine) == {b"old": b"0", b"gone": b"0", b"batch": b"1", b"after": b"1"}
    assert everything(engine, "meta") == {}


def test_a_commit_in_which_every_job_fails_changes_nothing(engine: Engine) -> None:
    engine.commit([put(b"a", b"1")])

    def fail(t: Transaction) -> None:
        t.delete("records", b"a")
        raise ValueError

    assert all(isinstance(outcome, ValueError) for outcome in engine.commit([fail] * 50))
    assert everything(engine) == {b"a": b"1"}


def test_outcomes_come_in_the_order_of_the_jobs(engine: Engine) -> None:
    def number(i: int) -> Job:
        return lambda t: i

    assert engine.commit([number(i) for i in range(100)]) == list(range(100))
    assert engine.commit([]) == []


def test_keys_have_1_to_511_bytes(engine: Engine) -> None:
    """Only the job that puts another key fails."""
    longest = b"k" * KEY_BYTES_MAX
    outcomes = engine.commit([put(longest, b"v"), put(longest + b"k", b"v"), put(b"", b"v")])

    assert [type(outcome) for outcome in outcomes] == [type(None), ValueError, ValueError]
    assert everything(engine) == {longest: b"v"}
    assert engine.commit([lambda t: list(t.scan("records", longest))]) == [[(longest, b"v")]]
    assert engine.commit([delete(b"", longest + b"k")]) == [None]


def test_values_of_up_to_a_megabyte_read_back(engine: Engine) -> None:
    """Values of other sizes can replace them."""
    big = bytes(range(256)) * 4096
    engine.commit([put(b"a", big), put(b"b", b""), put(b"c", big[:5000])])
    assert everything(engine) == {b"a": big, b"b": b"", b"c": big[:5000]}
    engine.commit([put(b"a", b""), put(b"b", big)])
    assert everything(engine) == {b"a": b"", b"b": big, b"c": big[:5000]}


def test_deleting_an_absent_key_does_nothing(engine: Engine) -> None:
    assert engine.commit([delete(b"a", b"a")]) == [None]
    assert everything(engine) == {}


def test_on_a_full_disk_reads_and_deletes_still_work(small: Engine) -> None:
    """Other jobs fail with `StorageFull`, and none of their writes remain.

    The space that deletes free can be used again.
    """
    number, full = 0, False
    while not full:
        outcomes = small.commit([put(b"%04d" % (number + i), b"v" * 9000) for i in range(4)])
        full = any(isinstance(outcome, StorageFull) for outcome in outcomes)
        number += 0 if full else 4
        assert number < 400, "the disk never filled"
    assert all(isinstance(outcome, StorageFull) for outcome in outcomes)
    held = everything(small)
    assert sorted(held) == [b"%04d" % i for i in range(number)]
    assert set(held.values()) == {b"v" * 9000}

    victims = [b"%04d" % i for i in range(number // 2)]
    huge = b"v" * 700_000
    outcomes = small.commit([put(b"x", huge), delete(*victims), put(b"y", huge)])
    assert [type(outcome) for outcome in outcomes] == [StorageFull, type(None), StorageFull]
    assert len(everything(small)) == number - len(victims)

    assert small.commit([put(b"x", b"v" * 9000), put(b"y", b"v" * 9000)]) == [None, None]
    assert small.view().get("records", b"x") == b"v" * 9000


def test_a_job_that_ignores_a_full_disk_is_not_committed(small: Engine) -> None:
    """Otherwise only half of its writes would be stored."""
    keys = [b"%04d" % i for i in range(600)]

    def swallow(t: Transaction) -> None:
        for key in keys:
            try:
                t.put("records", key, b"v" * 9000)
            except Exception:
                return

    assert isinstance(small.commit([swallow])[0], StorageFull)
    assert everything(small) == {}


def test_bytes_used_is_at_least_the_size_of_the_values(engine: Engine) -> None:
    engine.commit([put(b"%d" % i, b"v" * 10_000) for i in range(100)])
    assert engine.bytes_used() >= 1_000_000


def test_a_closed_engine_raises_storage_fault(engine: Engine) -> None:
    """This also holds for a view that was taken before. Closing an engine twice does nothing."""
    engine.commit([put(b"a", b"1")])
    view = engine.view()
    engine.close()
    engine.close()
    uses: list[Callable[[], object]] = [
        engine.view,
        lambda: engine.commit([put(b"b", b"1")]),
        lambda: view.get("records", b"a"),
    ]
    for use in uses:
        with pytest.raises(StorageFault):
            use()


def test_a_commit_that_only_reads_returns_the_results(engine: Engine) -> None:
    engine.commit([put(b"a", b"1")])
    assert engine.commit([lambda t: t.get("records", b"a")]) == [b"1"]


def test_the_number_of_the_last_commit_grows_with_each_commit(engine: Engine) -> None:
    before = engine.commit_number()
    engine.commit([put(b"a", b"1")])
    first = engine.commit_number()
    engine.commit([put(b"a", b"2"), put(b"b", b"2")])
    assert before < first < engine.commit_number()


def test_the_number_of_the_last_commit_survives_a_restart(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path / "db")
    for value in (b"1", b"2", b"3"):
        engine.commit([put(b"a", value)])
    number = engine.commit_number()
    engine.close()
    again = LmdbEngine(tmp_path / "db")
    assert again.commit_number() >= number
    again.close()


@pytest.fixture
def nervous() -> Iterator[None]:
    """Let threads take turns very often."""
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    yield
    sys.setswitchinterval(interval)


@pytest.mark.parametrize("engine", THREADED, indirect=True)
@pytest.mark.usefixtures("nervous")
def test_a_view_shows_whole_commits_while_another_thread_commits(engine: Engine) -> None:
    """Two keys that are always written together are always equal."""
    enough = threading.Event()
    outcomes: list[Any] = []

    def write() -> None:
        while not enough.is_set():
            number = len(outcomes)
            value = b"%d" % number * 50
            jobs = [put(b"a", value), put(b"m%d" % (number % 7), value), put(b"z", value)]
            outcomes.append(engine.commit(jobs))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(500):
            view = engine.view()
            items = dict(view.scan("records", b""))
            assert items.get(b"a") == items.get(b"z") == view.get("records", b"a")
            assert view.get("records", b"z") == view.get("records", b"a")
    finally:
        enough.set()
        writer.join()
    assert outcomes == [[None] * 3] * len(outcomes)
