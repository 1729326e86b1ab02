"""Tests of the oracle's checks of each commit: repeated dots, lost knowledge, dropped copies."""

from collections import defaultdict
from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.task import Clock

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import Record, Version, make_draft
from dynamo.kernel.storage.records import hints, row_keys
from dynamo.kernel.storage.row_codec import (
    CORRUPTED_ROWS,
    HINT,
    RECORD_ROWS,
    STATE,
    CorruptedRow,
    Hint,
)
from sim.oracle.disk_registry import DiskRegistry
from sim.world.history import History, Write, etag_of, make_body
from sim.world.memory_tables import Changes
from sim.world.tally import InvariantTally
from tests.support.random_seeds import self_test
from tests.support.sim_disk import drive_on

pytestmark = [pytest.mark.long, self_test]

MADE = Bucket("b").create(1, 1, BucketProperties())


class Drives:
    """Two drives that commit what a test says, and a tally of the violations."""

    def __init__(self, made: Bucket = MADE) -> None:
        self.history, self.tally = History(), InvariantTally()
        self.registry = DiskRegistry(
            self.history, self.tally, lambda: 1.0, defaultdict(lambda: drive_on(Clock()))
        )
        self._hooks: dict[str, Callable[[Changes], None]] = {}
        self.watch("n1")
        self.watch("n2")
        self.commit("n1", "buckets", b"b", None, STATE.encode(b"b", made))

    def watch(self, name: str) -> None:
        self._hooks[name] = self.registry.watch_drive(name)

    def commit(self, at: str, table: str, row: bytes, old: Any, new: Any, **more: Any) -> None:
        self._hooks[at]({table: {row: (old, new)}, **more})

    def keep(self, at: str, record: Record, *, table: str = "records", key: str = "k") -> None:
        self.commit(
            at, table, self.row(key), None, RECORD_ROWS[table].encode(self.row(key), record)
        )

    def drop(self, at: str, *, table: str = "records", key: str = "k", **more: Any) -> None:
        self.commit(at, table, self.row(key), b"?", None, **more)

    def note(self, at: str, target: str, key: str = "k", sequence: int = 0) -> bytes:
        """Give a drive a hint. Return the hint's row."""
        row = hints.hint_row(target, MADE.bucket_id, key.encode())
        hint = HINT.encode(row, Hint(sequence, MADE.bucket_id, key.encode()))
        self.commit(at, "hints", row, None, hint)
        return row

    def row(self, key: str = "k") -> bytes:
        return row_keys.row_key(MADE.bucket_id, key.encode())

    def write(self, name: str, key: str = "k") -> Version:
        body = make_body(name, 30)
        self.history.begin_write(Write(name, "b", key, 0, "n1", 0.0, body=body))
        return make_draft(write=name.encode(), size=30, etag=etag_of(body), body=body)

    def broken(self) -> list[str]:
        return [violation.invariant for violation in self.tally.violations]


def put(record: Record, draft: Version, actor: str = "n1", **more: Any) -> Record:
    return record.put(draft, actor=actor, stamp=5, **more)


def test_records_that_only_grow_are_no_violation() -> None:
    """The registry then knows the dots of each write and the drives that hold them."""
    drives = Drives()
    first = put(Record(), drives.write("w1"))
    drives.keep("n1", first)
    drives.keep("n2", first)
    drives.keep("n1", put(first, drives.write("w2")))
    assert drives.broken() == []
    assert drives.tally.exercised["I5"] == 3
    assert drives.tally.exercised["I7"] == 1
    assert drives.registry.dots["w1"] == {(drives.row(), "n1", 1)}
    assert drives.registry.find_holders((drives.row(), "n1", 1)) == ["n1", "n2"]
    assert drives.registry.find_holders((drives.row(), "n1", 2)) == ["n1"]
    assert drives.registry.find_covering_nodes(drives.row(), {"n1": 1}) == ["n1"], (
        "n2 shows it still"
    )
    assert drives.registry.find_covering_nodes(drives.row(), {"n1": 2}) == []
    drives.keep("n2", Record({"n1": 2}))
    assert drives.registry.find_covering_nodes(drives.row(), {"n1": 2}) == ["n2"]


def test_a_dot_of_two_writes_is_a_violation() -> None:
    """The second write may be on another drive.

    The same actor and counter may occur again at another key.
    """
    drives = Drives()
    drives.keep("n1", put(Record(), drives.write("w1")))
    drives.keep("n2", put(Record(), drives.write("w3", "l")), key="l")
    assert drives.broken() == []
    drives.keep("n2", put(Record(), drives.write("w2")))
    assert drives.broken() == ["I5"]
    assert "w1" in drives.tally.violations[0].message
    assert "w2" in drives.tally.violations[0].message


def test_a_write_has_one_dot_unless_its_client_sent_it_twice() -> None:
    """Invariant I11."""
    for again in (True, False):
        drives = Drives()
        draft = drives.write("w1")
        drives.history.writes["w1"].was_retried = again
        first = put(Record(), draft)
        drives.keep("n1", first)
        drives.keep("n2", first)
        assert drives.broken() == []
        drives.keep("n2", first.merge(put(Record(), draft, "n2")))
        assert drives.broken() == ([] if again else ["I11"])


def test_a_record_that_forgets_something_is_a_violation() -> None:
    """Its context shrinks, or a version comes back that it knew to be deleted."""
    first = Drives()
    old = put(Record(), first.write("w1"))
    first.keep("n1", put(old, first.write("w2")))
    first.keep("n1", old)
    assert first.broken() == ["I7"]
    second = Drives()
    old = put(Record(), second.write("w1"))
    second.keep("n1", put(old, second.write("w2"), context={}))
    second.keep("n1", Record({"n1": 2}, old.versions))
    assert second.broken() == []  # as after a delete: the context knows the version
    second.keep("n1", put(Record({"n1": 2}, ()), second.write("w3"), context={}))
    second.keep("n1", Record({"n1": 4}, ()))
    assert second.broken() == []
    second.keep("n1", Record({"n1": 4}, old.versions))
    assert second.broken() == ["I7"]


def test_an_owner_must_not_drop_a_record_while_its_bucket_exists() -> None:
    drives = Drives()
    record = put(Record(), drives.write("w1"))
    drives.keep("n1", record)
    drives.drop("n1")
    assert drives.broken() == ["I7"]
    drives.keep("n1", record)
    drives.commit("n2", "buckets", b"b", None, STATE.encode(b"b", MADE.delete(2)))
    drives.drop("n1")
    assert drives.broken() == ["I7"]


@pytest.mark.parametrize("delivered", [True, False])
def test_a_fallback_may_drop_a_replica_only_after_its_owner_has_it(delivered: bool) -> None:
    drives = Drives()
    drives.registry.owners = owned_by("n2")
    record = put(Record(), drives.write("w1"))
    drives.keep("n1", record, table="held")
    if delivered:
        drives.keep("n2", record)
    place = hints.hint_row("n2", MADE.bucket_id, b"k")
    hint = HINT.encode(place, Hint(0, MADE.bucket_id, b"k"))
    drives.drop("n1", table="held", hints={place: (hint, None)})
    assert drives.broken() == ([] if delivered else ["I7"])


class Spoilt:
    """A drive that was wiped, or that has only these records left."""

    def __init__(self, left: dict[bytes, bytes] | None = None) -> None:
        self.left = left or {}

    def get(self, table: str, key: bytes) -> bytes | None:
        return None

    def scan(self, table: str, start: bytes) -> list[tuple[bytes, bytes]]:
        return list(self.left.items()) if table == "records" else []


def test_a_write_that_only_a_lost_disk_had_is_excused() -> None:
    """No other write is."""
    drives = Drives()
    only = put(Record(), drives.write("w1"))
    both = put(Record(), drives.write("w2", "l"))
    drives.keep("n1", only)
    drives.keep("n1", both, key="l")
    drives.keep("n2", both, key="l")
    drives.registry.reload_drive("n1", Spoilt())
    assert drives.registry.losses.lost_writes == {"w1"}
    assert drives.registry.losses.lost_contexts == {drives.row(): [{"n1": 1}]}
    assert drives.registry.find_holders((drives.row("l"), "n1", 1)) == ["n2"]
    drives.keep("n1", both, key="l")
    assert drives.broken() == []


LATEST = Bucket("b").create(1, 1, BucketProperties(conflicts="latest"))


def test_a_new_write_gets_a_later_timestamp_than_its_coordinators_record() -> None:
    """Invariant I1 in a bucket where the latest write wins. It holds whatever the clock says."""
    drives = Drives(LATEST)
    first = drives.write("w1")
    old = Record().put(first, actor="n1", stamp=50, latest=True)
    drives.keep("n1", old)
    drives.keep("n1", old.put(drives.write("w2"), actor="n1", stamp=51, latest=True))
    assert drives.broken() == []
    lost = Drives(LATEST)
    old = Record().put(lost.write("w1"), actor="n1", stamp=50, latest=True)
    lost.keep("n1", old)
    lost.keep("n1", old.put(lost.write("w2"), actor="n1", stamp=49, latest=True))
    assert lost.broken() == ["I1"]


def owned_by(*names: str) -> Callable[[bytes], tuple[str, ...]]:
    return lambda row: names


def test_a_hint_may_go_only_after_its_target_has_the_record() -> None:
    """The target needs the record as it was when the hint was last written.

    If the target does not own the key, the owners need it. Targets whose disk was rolled back since
    are not judged.
    """
    for case, told in (("all", []), ("less", ["I7"]), ("other", []), ("put back", [])):
        drives = Drives()
        drives.registry.owners = owned_by("n1", *(["n2"] if case != "other" else []))
        first = put(Record(), drives.write("w1"))
        second = put(first, drives.write("w2"))
        drives.keep("n1", first)
        drives.note("n1", "n2")
        drives.keep("n1", second)
        hint = drives.note("n1", "n2", sequence=1)
        drives.keep("n1", put(second, drives.write("w3")))
        drives.keep("n2", second if case == "all" else first)
        if case == "put back":
            drives.registry.hint_checks.forget_drive("n2")
        drives.commit("n1", "hints", hint, b"?", None)
        assert drives.broken() == told, case


def test_a_hint_for_a_removed_node_may_go_if_the_owners_have_the_record_or_a_hint() -> None:
    for case, told in (("knows", []), ("hint", []), ("lacks", ["I7"]), ("lost", [])):
        drives = Drives()
        drives.registry.owners = owned_by("n1", "n2")
        record = put(Record(), drives.write("w1"))
        drives.keep("n1", record)
        drives.registry.watch_drive("n3")
        hint = drives.note("n1", "n3")
        drives.registry.mirrors.pop("n3")
        if case == "knows":
            drives.keep("n2", record)
        if case == "hint":
            drives.note("n1", "n2")
        if case == "lost":
            drives.registry.losses.lost_contexts[drives.row()] = [dict(record.context)]
        drives.commit("n1", "hints", hint, b"?", None)
        assert drives.broken() == told, case


@pytest.mark.parametrize("known", [True, False])
def test_hint_for_a_former_owner_may_be_dropped_if_owners_have_the_record(
    known: bool,
) -> None:
    """A leave was cancelled. The node that would have become an owner has passed the copy on."""
    drives = Drives()
    drives.registry.owners = owned_by("n3")
    record = put(Record(), drives.write("w1"))
    drives.keep("n1", record, table="held")
    if known:
        drives.watch("n3")
        drives.keep("n3", record)
    place = hints.hint_row("n2", MADE.bucket_id, b"k")
    hint = HINT.encode(place, Hint(0, MADE.bucket_id, b"k"))
    drives.drop("n1", table="held", hints={place: (hint, None)})
    assert drives.broken() == ([] if known else ["I7"])


def test_a_row_that_a_restored_disk_had_set_aside_is_corrupt() -> None:
    """The cluster is not at rest before the node has repaired it."""
    drives = Drives()
    drives.keep("n1", put(Record(), drives.write("w1")))
    broken = RECORD_ROWS["records"].encode(drives.row(), Record())
    aside = CORRUPTED_ROWS["records"].encode(drives.row(), CorruptedRow(Record(), broken))
    drives.registry.reload_drive("n1", Spoilt({drives.row(): aside}))
    assert list(drives.registry.mirrors["n1"].corrupt_records) == [drives.row()]


def test_the_hints_of_a_removed_disk_are_forgotten() -> None:
    """A node that joins under the same name has an empty disk. Hints for it at other nodes stay."""
    drives = Drives()
    drives.keep("n1", put(Record(), drives.write("w1")))
    drives.keep("n2", drives.registry.mirrors["n1"].records[drives.row()])
    drives.note("n1", "n2")
    drives.note("n2", "n1")
    assert [keeper for keeper, _ in drives.registry.hint_checks.hints_written_before(1e9)] == [
        "n1",
        "n2",
    ]
    drives.registry.hint_checks.handle_departure("n1")
    assert [keeper for keeper, _ in drives.registry.hint_checks.hints_written_before(1e9)] == ["n2"]


def test_a_fallback_may_replace_a_delivered_replica_by_a_new_one_in_one_commit() -> None:
    """No commit then shows that the old copy was dropped.

    The oracle can only check that its owner has it.
    """
    for delivered, told in ((True, []), (False, ["I7"])):
        drives = Drives()
        copy = put(Record(), drives.write("w1"))
        drives.keep("n1", copy, table="held")
        drives.note("n1", "n2")
        if delivered:
            drives.keep("n2", copy)
        drives.keep("n1", put(Record(), drives.write("w2"), actor="n1~1~2"), table="held")
        assert drives.broken() == told


def test_new_replica_may_lack_the_writes_that_a_delivered_tombstone_remembered() -> None:
    """Its context may cover the old one all the same."""
    for delivered, told in ((True, []), (False, ["I7"])):
        drives = Drives()
        copy = Record({"n1~1~1": 1}, (), {b"a write": 5})
        drives.keep("n1", copy, table="held")
        drives.note("n1", "n2")
        if delivered:
            drives.keep("n2", copy)
        drives.keep("n1", Record({"n1~1~1": 2}), table="held")
        assert drives.broken() == told


def test_a_deleted_version_that_a_restored_disk_brings_back_is_excused() -> None:
    """Its tombstone was purged by an agreement from before the disk was restored.

    If no disk was restored, the version is a violation.
    """
    for put_back, told in ((True, []), (False, ["I3"])):
        drives = Drives()
        draft = drives.write("w1")
        first = put(Record(), draft)
        gone = Record(first.context)
        for name in ("n1", "n2"):
            drives.keep(name, first)
        drives.keep("n1", gone)
        if put_back:
            drives.keep("n2", gone)
            row = drives.row()
            drives.registry.reload_drive(
                "n2", Spoilt({row: RECORD_ROWS["records"].encode(row, first)})
            )
        drives.drop("n1")
        assert drives.broken() == told
        assert drives.registry.losses.restored_writes == ({"w1"} if put_back else set())
