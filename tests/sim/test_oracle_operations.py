"""Tests of the oracle's checks during a run: acknowledgements, reads, listings and failures."""

from types import SimpleNamespace
from typing import Any

import pytest

from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.row_codec import STATE
from sim.oracle.operations import FAULT_FREE_S, ClientOperationChecker
from sim.world.history import BucketChange, Listing, ObservedRead, RequestResult, Write
from tests.sim.test_oracle_disk_registry import MADE, Drives, Spoilt, put
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

CALM = 100.0


class Run(Drives):
    """A history made by hand, over two drives. The bucket is called `strict`."""

    def __init__(self) -> None:
        super().__init__()
        self.nodes: Any = SimpleNamespace(
            world=SimpleNamespace(calm_since=CALM),
            is_all_up=lambda entry: False,
            is_recovered=lambda: False,
            is_outdated=lambda name, change: True,
            is_member_since=lambda name, since: True,
        )
        self.live = ClientOperationChecker(self.history, self.registry, self.tally, self.nodes, 5)

    def did(self, name: str, begun: float, ended: float, **more: Any) -> Write:
        seen = more.pop("seen", ())
        write = Write(
            name, "strict", "k", 0, "n1", begun,
            covered_writes=None if seen is None else frozenset(seen), body=name.encode(), **more,
        )  # fmt: skip
        self.history.begin_write(write)
        write.outcome, write.ended_at = "acked", ended
        return write

    def read(self, shown: str, begun: float, ended: float, **more: Any) -> None:
        ids = frozenset(shown.split())
        self.live.on_read(ObservedRead("strict", "k", 0, "n2", begun, ended, ids, **more))


def test_an_acknowledged_write_on_too_few_disks_is_a_violation() -> None:
    """Invariant I10. The bucket's W is 2 here."""
    run = Run()
    write = run.did("w1", 0, 1)
    draft = run.write("w9")
    run.history.by_etag[draft.etag] = write
    record = put(Record(), draft)
    run.keep("n1", record)
    run.live.on_write(write)
    assert run.broken() == ["I10"]
    run.keep("n2", record, table="held")
    run.live.on_write(write)
    assert run.broken() == ["I10"]
    assert run.tally.exercised["I10"] == 2


def test_a_write_whose_answer_came_after_its_replacement_is_not_judged() -> None:
    """The tombstone may be purged by then, and no disk knows of the write."""
    run = Run()
    write = run.did("w1", 0, 5)
    draft = run.write("w9")
    run.history.by_etag[draft.etag] = write
    run.keep("n1", put(Record(), draft))
    run.did("w2", 2, 3, seen=("w1",), is_delete=True)
    run.live.on_write(write)
    assert run.broken() == []


def test_a_write_that_was_replaced_in_its_own_commit_is_found_by_its_dot() -> None:
    """The response to the client names the dot. If it does not, the write is not judged."""
    run = Run()
    write = run.did("w1", 0, 1)
    run.live.on_write(write)
    assert (run.broken(), run.tally.exercised["I10"]) == ([], 0)
    write.bucket, write.version = "b", "n1.7"
    assert run.live.find_holders(write) == []
    run.keep("n1", Record({"n1": 8}))
    assert run.live.find_holders(write) == ["n1"]


def test_a_disk_that_was_lost_during_a_write_counts_as_having_it() -> None:
    """No system can prevent this. A disk that was lost before the write does not count."""
    run = Run()
    write = run.did("w1", 5, 6)
    draft = run.write("w9")
    run.history.by_etag[draft.etag] = write
    run.keep("n1", put(Record(), draft))
    run.live.data_lost_at["n2"] = 5.5
    run.live.on_write(write)
    assert run.broken() == []
    run.live.data_lost_at["n2"] = 4.0
    run.live.on_write(write)
    assert run.broken() == ["I10"]


def test_a_version_beside_the_write_that_replaced_it_is_a_violation() -> None:
    """Invariant I8, and also I9 because the bucket is strict."""
    run = Run()
    run.did("w1", 0, 1)
    run.did("w2", 2, 3, seen=("w1",))
    run.read("w2", 4, 5)
    assert run.broken() == []
    run.read("w1 w2", 4, 5)
    assert run.broken() == ["I8", "I9"]


@pytest.mark.parametrize(
    ("shown", "begun", "more", "broken"),
    [
        ("w1", 2, {}, []),
        ("", 2, {}, ["I9", "I22"]),
        ("", 0.5, {}, []),
        ("", 2, {"r": 1}, []),
        ("", 2, {"quorum": "sloppy"}, []),
        ("", 2, {"newest": True}, []),
    ],
)
def test_a_strict_read_shows_every_write_acknowledged_before_it(
    shown: str, begun: float, more: dict[str, Any], broken: list[str]
) -> None:
    """Invariant I9. It holds only if R + W > N."""
    run = Run()
    run.did("w1", 0, 1)
    run.read(shown, begun, begun + 1, **more)
    assert run.broken() == broken


def test_a_strict_read_may_miss_a_write_if_a_disk_was_emptied() -> None:
    """After a flipped bit, it may not.

    The node knows that it lacks something, and has to ask others.
    """
    run = Run()
    run.did("w1", 0, 1)
    run.live.data_lost_at["n2"] = 1.5
    run.read("", 2, 3)
    assert run.broken() == ["I9", "I22"]
    run.live.wiped_at["n2"] = 1.5
    run.read("", 2, 3)
    assert run.broken() == ["I9", "I22"]
    assert run.live.exemptions["disk lost"] == 2


def test_a_strict_read_may_miss_a_write_with_a_smaller_w() -> None:
    run = Run()
    run.did("w1", 0, 1, w=1)
    run.read("", 2, 3)
    assert run.broken() == []


def listing(*entries: tuple[str, str], begun: float = 2.0) -> Listing:
    return Listing("strict", "n2", begun, begun + 1, entries)


def test_a_strict_listing_shows_every_key_once_and_as_it_was_written() -> None:
    """Invariants I9, I12 and I2."""
    run = Run()
    write = run.did("w1", 0, 1)
    run.live.on_listing(listing(("k", write.etag)))
    assert run.broken() == []
    run.live.on_listing(listing())
    assert run.broken() == ["I9"]
    run.live.on_listing(listing(begun=0.5))
    assert run.broken() == ["I9"]
    run.live.on_listing(listing(("k", "other")))
    assert run.broken() == ["I9", "I2"]
    run.live.on_listing(listing(("k", write.etag), ("k", write.etag)))
    assert run.broken() == ["I9", "I2", "I12"]


def test_a_strict_listing_shows_a_folder_exactly_while_it_has_a_file() -> None:
    """Invariants I9, I12 and I2. The key has the delimiter."""

    def broken_by(*folders: str, begun: float) -> list[str]:
        known = len(run.broken())
        run.live.on_listing(Listing("strict", "n2", begun, begun + 1, (), None, None, "k", folders))
        return run.broken()[known:]

    run = Run()
    run.did("w1", 0, 1)
    assert broken_by("k", begun=2) == []
    assert broken_by(begun=2) == ["I9"]
    assert broken_by("k", "k", begun=2) == ["I12"]
    assert broken_by("k", "ok", begun=2) == ["I2"]
    run.did("d1", 4, 5, is_delete=True, seen=frozenset({"w1"}))
    assert broken_by("k", begun=4.5) == broken_by(begun=6) == []
    assert broken_by("k", begun=6) == ["I9"]


def test_only_a_file_whose_record_was_damaged_may_be_listed_as_unreadable() -> None:
    """Invariants I2 and I9. The same goes for its folder."""
    run = Run()
    run.did("w1", 0, 1)
    run.did("d1", 4, 5, is_delete=True, seen=frozenset({"w1"}))
    listings = (
        listing(("k", ""), begun=6),
        Listing("strict", "n2", 6, 7, (), None, None, "k", ("k",)),
    )
    run.registry.buckets["strict"] = run.registry.buckets["b"]
    for damaged in (run.row() + b"2", run.row()):
        run.registry.reload_drive("n1", Spoilt({damaged: b"damaged"}))
        for each in listings:
            run.live.on_listing(each)
        assert run.broken() == ["I2", "I9"]
    assert run.live.exemptions == {"listed after damage": 2}


def ended(begun: float, status: int, word: str = "", patience: float = 12.0) -> RequestResult:
    return RequestResult("get", "n1", "b/k", begun, begun + 1, status, word, patience)


def test_a_failed_request_is_a_violation_if_there_was_no_fault_for_a_while() -> None:
    """Invariant I15. Requests with a short timeout are excepted."""
    run = Run()
    later = CALM + FAULT_FREE_S
    for fine in (ended(later, 200), ended(later, 404), ended(later, 409)):
        run.live.on_result(fine)
    stale = RequestResult("get", "n1", "b/k", later, later, 0, "lost", 12.0, stale=True)
    for excused in (ended(later - 1, 503), ended(later, 503, patience=1.0), stale):
        run.live.on_result(excused)
    assert run.broken() == []
    run.live.on_result(ended(later, 503))
    run.live.on_result(ended(later, 0, "lost"))
    run.live.on_result(ended(later, 500))
    assert run.broken() == ["I15"] * 3
    run.nodes.world.calm_since = None
    run.live.on_result(ended(later, 503))
    assert run.broken() == ["I15"] * 3


def test_files_of_a_deleted_bucket_must_not_return_in_a_new_one_of_its_name() -> None:
    """Invariant I3.

    It holds if all members had the deletion on disk. A file that was written during the deletion
    may belong to the new bucket.
    """
    for alone, begun, told in ((True, 40, ["I3"]), (True, 20.5, []), (False, 40, [])):
        run = Run()
        run.nodes.is_recovered, run.nodes.recovered_since = lambda: True, 0.0
        gone = STATE.encode(b"b", MADE.delete(2))
        for name in ("n1", "n2"):
            run.commit(name, "buckets", b"b", None, gone)
        old, new = run.did("w1", 0, 1), run.did("w2", 20, 22)
        run.history.writes_by_file["b", "k"] = [old, new]
        run.live.on_bucket_change(BucketChange("b", True, 20.0, 21.0, "acked", alone))
        run.live.on_read(ObservedRead("b", "k", 0, "n2", begun, begun + 1, frozenset(("w2",))))
        assert run.broken() == []
        run.live.on_read(ObservedRead("b", "k", 0, "n2", begun, begun + 1, frozenset(("w1",))))
        assert run.broken() == told
