"""A node starts a new actor epoch when a record with its own dots leaves its disk."""

import pytest

from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.records import actor_epochs
from tests.support.disk import Disk, draft, record


def signs_as(disk: Disk, actor: str = "me") -> str:
    return actor_epochs.current_actor(disk.engine.view(), actor)


def stand_in(disk: Disk, key: bytes, name: str) -> str:
    made = disk.put(key, draft(name), context={}, is_owner=False, missed_by=["n2"])
    return next(v.id for v in made.versions if v.etag == name)


def test_a_node_first_writes_under_its_own_name() -> None:
    """The number of its disk is part of that name, except for the first disk."""
    assert signs_as(Disk()) == "me"
    assert signs_as(Disk(), "me~3") == "me~3"


def test_dropping_a_replica_with_own_dots_starts_a_new_actor_epoch() -> None:
    """Otherwise a later write could reuse a dot that has left this disk, or claim to have seen its
    version."""
    disk = Disk()
    assert stand_in(disk, b"k", "1") == "me.1"
    kept = disk.read(b"k")
    disk.drop("n2")
    assert signs_as(disk) == "me~1~2"
    assert signs_as(disk, "me~3") == "me~3~2"
    assert stand_in(disk, b"k", "2") == "me~1~2.1"
    both = kept.merge(disk.read(b"k"))
    assert len(both.siblings()) == 2


def test_the_actor_epoch_survives_a_restart() -> None:
    """The new epoch is stored in the same commit that drops the copy."""
    disk = Disk()
    for actor_epoch in (2, 3, 4):
        stand_in(disk, b"k", str(actor_epoch))
        disk.drop("n2")
        disk = Disk(disk)
        assert signs_as(disk) == f"me~1~{actor_epoch}"


def test_dropping_many_replicas_starts_only_one_actor_epoch() -> None:
    """Contexts stay short: each handoff adds one actor, not each file."""
    disk = Disk()
    for i in range(50):
        stand_in(disk, b"%d" % i, str(i))
    disk.drop("n2")
    assert signs_as(disk) == "me~1~2"


def test_dropping_replicas_written_by_others_keeps_the_actor_epoch() -> None:
    """The same holds for a hint whose record this node keeps as an owner."""
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    disk.put(b"l", draft("2"), missed_by=["n2"])
    disk.drop("n2")
    assert signs_as(disk) == "me"


def test_a_write_in_a_new_actor_epoch_replaces_older_versions() -> None:
    """The context keeps the dots of the older epoch and gets one more entry."""
    disk = Disk()
    disk.put(b"own", draft("1"))
    stand_in(disk, b"k", "2")
    disk.drop("n2")
    after = disk.put(b"own", draft("3"))
    assert after.context == {"me": 1, "me~1~2": 1}
    assert [v.id for v in after.versions] == ["me~1~2.1"]


@pytest.mark.parametrize(
    ("actor", "is_own"), [("me", True), ("me~1~1~5", True), ("me~1~10~5", False), ("me2", False)]
)
def test_one_own_dot_among_those_of_others_ends_the_epoch(actor: str, is_own: bool) -> None:
    disk = Disk()
    disk.hold("n2", b"k", Record(dict(sorted({"a": 9, actor: 1, "z": 9}.items()))))
    disk.drop("n2")
    assert (signs_as(disk) != "me") == is_own


def test_a_later_purge_of_an_older_record_does_not_lower_the_floor() -> None:
    disk = Disk()
    for stamp in (10, 20, 30):
        newer = disk.put(b"newer", draft(str(stamp)), stamp=stamp)
    older = disk.put(b"older", draft("1"), stamp=5).merge(Record({"other": 99}))
    for purged in (newer, older):
        disk.engine.commit(
            [lambda txn, purged=purged: actor_epochs.raise_dot_floor(txn, "me", purged)]
        )
    assert actor_epochs.read_dot_floor(disk.engine.view(), "me") == (3, 30)
