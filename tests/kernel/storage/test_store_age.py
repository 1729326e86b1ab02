"""What the rows of `meta` reveal about the releases that have used a store."""

import pytest

from dynamo.kernel.storage.facts import RELEASE, write_fact
from dynamo.kernel.storage.old_formats.store_age import is_unnumbered_protocol
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.protocol_store import (
    KnownVersions,
    MemberVersion,
    ProtocolVersionStore,
)
from tests.support.disk import Disk, now


def load_state(disk: Disk) -> NodeState:
    state = NodeState(disk.engine, disk.records.committer)
    state.load()
    return state


@pytest.mark.parametrize(
    ("release", "has_unnumbered_purges"),
    [
        (None, True),
        (b"0.1.0", True),
        (b"0.6.0", True),
        (b"0.7.0", False),
        (b"0.10.0", False),
        (b"1.0.0", False),
    ],
)
def test_the_creator_of_a_store_decides_its_age(
    release: bytes | None, has_unnumbered_purges: bool
) -> None:
    disk = Disk()
    now(load_state(disk).save("n1", "demo/64"))
    disk.engine.commit([lambda txn: txn.delete("meta", RELEASE)])
    if release:
        disk.engine.commit([lambda txn: write_fact(txn, RELEASE, release)])
    state = load_state(disk)
    assert state.has_unnumbered_purges == has_unnumbered_purges


def test_an_empty_store_is_not_old() -> None:
    state = load_state(Disk())
    assert not state.has_unnumbered_purges


def test_a_member_without_a_stored_version_is_old() -> None:
    disk = Disk()
    store = ProtocolVersionStore(disk.engine, disk.records.committer)
    members = {"n2": MemberVersion(0, 1, 1), "n3": MemberVersion(8, 2, 1)}
    now(store.save_members(KnownVersions(members)))
    versions = [member.newest for member in store.load()[1].members.values()]
    assert [is_unnumbered_protocol(version) for version in versions] == [True, False]
