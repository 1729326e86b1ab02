"""What a node concludes from the purges that its peers know of, and what it stores about them."""

from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.membership.admission import PeerAdmission
from dynamo.kernel.storage.state.standing_store import PurgeStandingStore, read_standing
from dynamo.kernel.wire.standing import Standing
from tests.support.disk import Disk, now

LINEAGE = 9


def open_store(disk: Disk, lineage: int = LINEAGE) -> PurgeStandingStore:
    layouts = Mock(engine=disk.engine, committer=disk.records.committer)
    layouts.layout.lineage = lineage
    return PurgeStandingStore(layouts)


def admission_at(disk: Disk, *, is_member: bool = True) -> PeerAdmission:
    """Return the admission of a node that has stored generation 5, and knows of purge 3."""
    store = open_store(disk)
    now(store.prepare(5))
    now(store.record_purge(3))
    identity = Mock(standing=store)
    identity.layout_store.layout = Mock(lineage=LINEAGE, may_hold_data=lambda _: is_member)
    return PeerAdmission(identity, Mock())


@pytest.mark.parametrize(
    ("prepared", "purged", "is_outdated"),
    [(5, 5, False), (6, 5, False), (6, 6, True), (4, 6, True)],
)
def test_only_a_finished_purge_that_a_member_has_missed_outdates_it(prepared, purged, is_outdated):
    disk = Disk()
    admission_at(disk).admit("n2", "boot", 1, Standing(LINEAGE, prepared, purged))
    standing = read_standing(disk.engine.view())
    assert (standing.is_outdated, standing.prepared) == (is_outdated, 5)
    assert not is_outdated or standing.purged == 6


def test_an_outdated_node_waits_for_the_newest_layout_and_generation_of_any_peer():
    admission = admission_at(Disk())
    admission.admit("n2", "boot", 4, Standing(LINEAGE, 8, 7))
    admission.admit("n3", "boot", 2, Standing(LINEAGE, 6, 6))
    assert (admission.generation, admission.purge_layout) == (8, 4)


@pytest.mark.parametrize("has_seen_later_state", [False, True])
def test_only_a_handshake_tells_a_newcomer_from_an_early_snapshot(has_seen_later_state):
    admission = admission_at(Disk(), is_member=False)
    peer = Standing(LINEAGE, 6, 6)
    admission.admit("n2", "boot", 1, peer)
    assert "handshake" in admission.refusal_reason(peer, has_records=False, reaches_outdated=False)
    hello = Mock(standing=peer)
    hello.name = "n2"
    admission.record_handshake(hello, has_seen_later_state=has_seen_later_state)
    admission.admit("n2", "boot", 1, peer)
    assert admission.is_outdated == has_seen_later_state
    reason = admission.refusal_reason(peer, has_records=False, reaches_outdated=False)
    assert bool(reason) == has_seen_later_state


@pytest.mark.parametrize(
    ("prepared", "has_records", "is_refused"),
    [(2, True, True), (2, False, False), (3, True, False)],
)
def test_records_of_a_sender_that_has_missed_a_purge_are_refused(prepared, has_records, is_refused):
    sender = Standing(LINEAGE, prepared, 1)
    reason = admission_at(Disk()).refusal_reason(
        sender, has_records=has_records, reaches_outdated=True
    )
    assert bool(reason) == is_refused


def test_late_messages_lower_no_generation_and_forget_no_lost_tombstones():
    disk = Disk()
    store = open_store(disk)
    for generation, has_lost_tombstones in ((5, True), (3, False)):
        now(store.prepare(generation))
        now(store.record_purge(generation + 1))
        now(store.mark_outdated(has_lost_tombstones=has_lost_tombstones))
    assert open_store(disk).current == Standing(LINEAGE, 5, 6, True, 0, True)
    now(store.mark_current(2))
    assert open_store(disk).current == Standing(LINEAGE, 6, 6)


def test_a_recovered_directory_is_a_witness_only_for_later_generations():
    disk = Disk()
    store = open_store(disk)
    now(store.prepare(5))
    now(Deferred.fromCoroutine(store.record_recovery()))
    assert open_store(disk).current.intact_since == 6


def test_the_start_and_the_end_of_a_merge_are_stored():
    disk = Disk()
    now(open_store(disk).record_merge(7))
    store = open_store(disk)
    assert store.merged_at_ms == 7
    now(store.end_merge())
    assert (store.merged_at_ms, open_store(disk).merged_at_ms) == (0, 0)


def test_the_purges_of_a_former_cluster_outdate_no_member_of_the_present_one():
    disk = Disk()
    admission_at(disk)
    assert open_store(disk, LINEAGE + 1).current == Standing(LINEAGE + 1, 5, 0)
