"""What the gate requires for each kind of receipt, and what a receipt allows."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from dynamo.errors import NotReady
from dynamo.kernel.handover.gate import OWNERS_COPYING, HandoverGate, HeldForSnapshots
from dynamo.kernel.handover.verification import CopyVerifier, VerifiedCopy
from dynamo.kernel.model.receipts import NO_RECEIPT, Receipt
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.records.set_aside import SetAsideFile
from tests.support.disk import BUCKET_ID, Disk, draft, now
from tests.support.stub_members import StubView

KEY = (BUCKET_ID, b"key")
FILE = EMPTY.put(draft("file", b"body"), actor="n1", stamp=10)


class Member:
    def __init__(self, coded=None):
        self.view = StubView("n1", "n2", "n3")
        self.view.second_ring = None
        self.records = Disk().records
        self.is_held = False
        hold = Mock(is_active=lambda: self.is_held)
        self.gate = HandoverGate(self.view, self.records, hold, coded)

    def change_ring(self, *names):
        self.view.layout = self.view.layout.change(list(map(RingMember, names)))
        return self.view.layout


@pytest.fixture
def member():
    return Member()


def drain(reason):
    return Mock(stay_reason=lambda: reason)


def test_records_are_released_only_without_a_hold_and_under_their_layout(member):
    copies = [VerifiedCopy(KEY, FILE, member.gate.begin(None).layout, ["n2"])]
    assert member.gate.release_records(copies, hint_for="n2") == Receipt({KEY: FILE})
    member.is_held = True
    with pytest.raises(HeldForSnapshots, match="hold for snapshots"):
        member.gate.release_records(copies, hint_for="n2")
    member.is_held = False
    member.change_ring("n1", "n2")
    with pytest.raises(NotReady, match="ring has changed"):
        member.gate.release_records(copies, hint_for="n2")


@pytest.mark.parametrize(
    ("receipt", "is_dropped"),
    [
        (NO_RECEIPT, False),
        (Receipt({KEY: EMPTY}), False),
        (Receipt({(BUCKET_ID, b"other"): FILE}), False),
        (Receipt({KEY: FILE}), True),
        (Receipt({KEY: FILE.put(draft("newer"), actor="n1", stamp=11)}), True),
    ],
)
def test_a_fallback_replica_and_its_hint_stay_unless_the_receipt_includes_it(receipt, is_dropped):
    disk = Disk()
    disk.hold("n2", b"key", FILE)
    hints = [hint for _, hint in disk.records.hints.read_batch(disk.engine.view(), "n2", b"", 9)]
    kept_hints = now(disk.records.drop_hints("n2", "me", hints, receipt))
    assert (kept_hints, disk.read(b"key")) == (([], EMPTY) if is_dropped else (hints, FILE))


def test_a_hold_counts_before_and_after_the_holders_verify_their_fragments(member):
    holders = Mock(verify=AsyncMock(return_value={"content"}))
    assert member.view.run(member.gate.release_encoded(holders)).contents == {"content"}
    holders.verify.side_effect = lambda: setattr(member, "is_held", True)
    for _ in range(2):
        with pytest.raises(HeldForSnapshots):
            member.view.run(member.gate.release_encoded(holders))
        assert holders.verify.call_count == 2


def test_a_hold_keeps_only_a_purged_bucket_whose_files_have_moved(member, monkeypatch):
    deliver = AsyncMock()
    monkeypatch.setattr(CopyVerifier, "deliver_to_owners", deliver)
    member.view.run(member.gate.move_to_successor(b"old", "merge", None, "source"))
    deliver.assert_awaited_once_with("merge", "source")
    member.is_held = True
    assert member.gate.release_bucket(b"other").bucket_id == b"other"
    with pytest.raises(HeldForSnapshots):
        member.gate.release_bucket(b"old")
    for member.is_held in (False, True):  # The move predates the second hold.
        assert member.gate.release_bucket(b"old").bucket_id == b"old"


@pytest.mark.parametrize(
    ("is_copy_coded", "is_live_coded", "spare", "is_released"),
    [
        (False, False, -1, True),
        (True, True, -1, True),
        (False, True, 1, True),
        (False, True, 0, False),
        (False, True, None, False),
    ],
)
def test_a_full_copy_stays_set_aside_unless_the_fragments_survive_a_failure(
    is_copy_coded, is_live_coded, spare, is_released
):
    file = SetAsideFile(*KEY, replace(FILE.versions[0], coded=is_copy_coded))

    async def count_spare_hosts(record_id, version, meter):
        await meter.throttle()
        assert (record_id, version) == (KEY, file.version)
        return spare

    member = Member(None if spare is None else Mock(count_spare_hosts=count_spare_hosts))
    live = replace(file.version, coded=is_live_coded)
    if is_released:
        assert member.view.run(member.gate.release_restored(b"id", file, live)).file_id == b"id"
    member.is_held = True
    with pytest.raises(NotReady, match="hold" if is_released else "lacks fragments"):
        member.view.run(member.gate.release_restored(b"id", file, live))


def test_a_member_leaves_only_after_every_drain(member):
    layout = member.change_ring("n2", "n3")
    for records, fragments, reason in (
        (None, "", OWNERS_COPYING),
        (drain("A record."), "", "A record."),
        (drain(""), "A fragment.", "A fragment."),
    ):
        member.gate.drained_data[:] = [drain(fragments)]
        with pytest.raises(NotReady, match=reason):
            member.gate.release_member(layout, records)
    member.gate.drained_data.clear()
    assert member.gate.release_member(layout, drain("")).layout_version == layout.version


def test_a_member_that_stays_needs_no_drain_but_the_present_layout_and_no_hold(member):
    earlier_layout = member.view.layout
    layout = member.change_ring("n1", "n2")
    member.gate.drained_data.append(drain("A fragment."))
    assert member.gate.release_member(layout, None).layout_version == layout.version
    with pytest.raises(NotReady, match="ring has changed"):
        member.gate.release_member(earlier_layout, None)
    member.is_held = True
    with pytest.raises(HeldForSnapshots):
        member.gate.release_member(layout, None)


def test_a_copy_stays_if_an_owner_has_gone_down_since_its_verification(member):
    layout = member.view.layout
    other_copy = VerifiedCopy((BUCKET_ID, b"other"), FILE, layout, ["n2", "n3"])
    member.view.mark_down("n3")
    copies = [other_copy, VerifiedCopy(KEY, FILE, layout, ["n2"])]
    receipt = member.gate.release_records(copies, hint_for="n2")
    assert receipt == Receipt({KEY: FILE})
