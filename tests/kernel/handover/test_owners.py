"""The gate releases a record only if it has reached every member that needs it."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from dynamo.kernel.handover.verification import VerifiedCopy
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.peer_messages import Merge
from tests.kernel.handover.test_gate import FILE, KEY, Member
from tests.support.disk import BUCKET_ID
from tests.support.stub_members import PARTITIONS

NAMES = ("n1", "n2", "n3", "n4", "n5")


def make_member(ring, second_ring="", stage="steady", removed=(), copies=None):
    """Return n1 with these rings. Up to three members own every key, unless `copies` is less."""
    member = Member()
    view = member.view
    for name in NAMES[3:]:
        view.add_peer(name)
    view.ring = Ring(map(RingMember, ring.split()), PARTITIONS, 3)
    if second_ring:
        view.second_ring = Ring(map(RingMember, second_ring.split()), PARTITIONS, 3)
    view.layout = SimpleNamespace(
        version=1, stage=stage, removed=removed, has_member=NAMES.__contains__
    )
    buckets = member.records.buckets
    bucket = buckets.by_id[BUCKET_ID]
    buckets.by_id[BUCKET_ID] = replace(bucket, properties=replace(bucket.properties, n=copies))
    member.records.merkle_index.copies_of = lambda bucket_id: buckets.copies_of(bucket_id, 3)
    return member


def is_released(member, owners, others=(), record_id=KEY, record=FILE, **purpose):
    copy = VerifiedCopy(record_id, record, member.view.layout, tuple(owners), others)
    return member.gate.release_records([copy], **purpose).includes(record_id, record)


def assert_requires(member, owners, **options):
    assert is_released(member, owners, **options)
    for owner in owners:
        assert not is_released(member, set(NAMES) - {owner}, **options), owner


@pytest.mark.parametrize("hint_for", ["", "n2", "gone"])
def test_a_delivery_to_nobody_releases_no_file(hint_for):
    member = make_member("n2 n3")
    copy = member.view.run(member.gate.begin(None).deliver(Merge(*KEY, FILE)))
    assert not member.gate.release_records([copy], hint_for=hint_for).records


@pytest.mark.parametrize(
    ("second_ring", "removed", "owners"),
    [
        ("", (), "n2 n3"),
        ("n2 n3 n4", (), "n2 n3"),
        ("n2 n4", (), "n2 n3 n4"),
        ("n2 n4", ("n3",), "n2 n4"),
    ],
    ids=["steady", "join", "leave", "removal"],
)
def test_an_unowned_record_needs_every_owner(second_ring, removed, owners):
    assert_requires(make_member("n2 n3", second_ring, removed=removed), owners.split())


@pytest.mark.parametrize(
    ("ring", "second_ring", "removed"),
    [("n1 n2", "", ()), ("n1 n2", "n2", ()), ("n2", "n1 n2", ()), ("n2", "n3", ("n2",))],
)
def test_a_record_stays_with_an_owner_and_while_all_owners_are_removed(ring, second_ring, removed):
    assert not is_released(make_member(ring, second_ring, removed=removed), NAMES)


@pytest.mark.parametrize(
    ("stage", "target", "owners"),
    [
        ("steady", "n2", "n2"),
        ("coming", "n2", "n2 n4 n5"),
        ("going", "n2", "n2 n3"),
        ("coming", "gone", "n3 n4 n5"),
    ],
)
def test_a_fallback_needs_its_target_and_the_future_owners(stage, target, owners):
    assert_requires(make_member("n3", "n4 n5", stage), owners.split(), hint_for=target)


def test_no_target_has_left_while_there_is_no_layout():
    member = make_member("n1")
    member.view.layout = Layout()
    assert_requires(member, ["n2"], hint_for="n2")


@pytest.mark.parametrize("key", [b"a", b"b", b"c"])
def test_the_owners_depend_on_the_key_and_the_replication_factor(key):
    member = make_member("n3 n4 n5", "n3 n4 n5", "coming", copies=1)
    record_id = (BUCKET_ID, key)
    owners = member.view.ring.owners(member.view.ring.partition(*record_id), 1)
    assert_requires(member, owners, record_id=record_id)
    assert_requires(member, owners, record_id=record_id, hint_for="gone")
    assert_requires(member, ["n2", *owners], record_id=record_id, hint_for="n2")
    member = make_member("n3 n4 n5", "n1 n2", "coming", copies=1)
    future_owners = member.view.second_ring.owners(member.view.ring.partition(*record_id), 1)
    assert is_released(member, NAMES, record_id=record_id) == (future_owners == ("n2",))


def test_a_new_hint_stands_in_for_an_owner_only_when_a_hint_is_forwarded():
    member = make_member("n2 n3")
    member.view.mark_down("n3")
    assert is_released(member, ["n2"], ["n3"], hint_for="gone")
    assert not is_released(member, ["n2"], ["n3"])


def test_an_empty_record_or_one_without_a_bucket_needs_nobody():
    member = make_member("n2 n3")
    assert is_released(member, (), record=EMPTY, hint_for="n2")
    assert is_released(member, (), record_id=(b"gone", b"key"), hint_for="n2")
