"""What owners must have read before a copy counts as verified, and what they are sent."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import maybeDeferred

from dynamo.errors import Corrupt, MissingChunks, NotReady, StorageFault
from dynamo.kernel.handover import verification
from dynamo.kernel.handover.bulk_verification import BulkVerifier
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.handover.verification import PartialCopy, VerifiedCopy
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.replica.chunk_verification import VERIFY_BATCH
from dynamo.kernel.replica.transfer import ChunkUnavailable
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.wire import peer_messages as wire
from dynamo.runtime.locks import Semaphore
from dynamo.runtime.memory_budget import MemoryBudget
from tests.support.disk import BUCKET_ID, Disk, draft
from tests.support.stub_members import PARTITIONS, StubView

KEY = (BUCKET_ID, b"key")
OTHER_KEY = (BUCKET_ID, b"other")
CHUNKS = {digest_of(bytes([n])): bytes([n]) for n in range(2 * VERIFY_BATCH + 2)}
DIGESTS = sorted(CHUNKS)
FILE = EMPTY.put(draft("file", b"", *DIGESTS), actor="n1", stamp=10)
SMALL_FILE = EMPTY.put(draft("small", b"body"), actor="n2", stamp=20)
MERGE = wire.Merge(*KEY, FILE)
BAD = b"corrupt"


def as_coded(record):
    return replace(record, versions=tuple(replace(v, coded=True) for v in record.versions))


class StubReplica:
    """A member's records and chunks. A chunk or record that is `BAD` fails its checksum."""

    def __init__(self, name):
        self.name = name
        self.records = {}
        self.chunks = {}
        self.requests = []
        self.loses_writes = False
        self.page_size = 1

    def store(self, record, chunks=CHUNKS):
        self.records[KEY] = record
        self.chunks = dict(chunks)

    def list_requests(self, kind):
        return [request for request in self.requests if isinstance(request, kind)]

    def list_verified(self):
        return [digest for op in self.list_requests(wire.ChunksVerify) for digest in op.digests]

    async def read_chunk(self, digest):
        if digest not in self.chunks:
            raise MissingChunks((digest,))
        if self.chunks[digest] == BAD:
            raise Corrupt("The chunk is corrupt.")
        return self.chunks[digest]

    async def write_chunk(self, digest, data, upload_id=b""):
        if not self.loses_writes:
            self.chunks[digest] = data

    def call(self, request):
        self.requests.append(request)
        return maybeDeferred(self._respond, request)

    def _respond(self, op):
        match op:
            case wire.ChunksVerify(digests):
                return wire.ChunksReply([d for d in digests if self.chunks.get(d) != CHUNKS[d]])
            case wire.ChunksMissing(digests):
                return wire.ChunksReply([d for d in digests if d not in self.chunks])
            case wire.RecordsVerify(keys):
                records = [self.records.get(key, EMPTY).strip() for key in [*keys, KEY]]
                return wire.RecordsVerifyReply(records[: self.page_size], 0.5)
            case wire.Read(bucket_id, key, full):
                if (record := self.records.get((bucket_id, key), EMPTY)) == BAD:
                    del self.records[bucket_id, key]
                    raise Corrupt("The record is corrupt.")
                return wire.ReadReply(record if full else record.strip())
        return self._merge(op)

    def _merge(self, op):
        record_id = (op.bucket_id, op.key)
        merged = self.records.get(record_id, EMPTY).merge(op.record, latest=op.latest)
        if missing := merged.chunk_digests() - {*self.chunks, *getattr(op, "lost", ())}:
            raise MissingChunks(tuple(sorted(missing)))
        if not self.loses_writes:
            self.records[record_id] = merged
        return wire.MergeReply(self.records.get(record_id, EMPTY).context)


class Sender:
    """The member n1, which has `FILE`. It is also its own throttle and erasure coding feature."""

    def __init__(self):
        self.replicas = {name: StubReplica(name) for name in ("n1", "n2", "n3", "n4")}
        self.local = self.replicas["n1"]
        self.local.store(FILE)
        self.view = StubView("n1", "n2", "n3")
        self.view.add_peer("n4")
        self.view.replica = self.replicas.__getitem__
        self.view.second_ring = None
        self.view.transfers = MemoryBudget(self.view.clock)
        self.run = self.view.run
        self.disk = Disk()
        for data in CHUNKS.values():
            self.disk.chunk(data)
        self.expected_owners = ("n2",)
        self.pause_count = 0
        self.coded_buckets = set()
        self.spare_hosts = -1
        self.fragment_meters = []
        self.budgets = Mock()
        self.gate = HandoverGate(self.view, self.disk.records, Mock(), self)
        self.verifier = self.gate.begin(self)

    async def throttle(self):
        self.pause_count += 1

    def has_code(self, bucket_id):
        return bucket_id in self.coded_buckets

    async def count_spare_hosts(self, record_id, version, meter):
        self.fragment_meters.append(meter)
        assert (record_id, version.chunks) == (KEY, tuple(DIGESTS))
        return self.spare_hosts

    def copy_of(self, record, record_id=KEY, owners=None):
        owners = self.expected_owners if owners is None else owners
        return VerifiedCopy(record_id, record, self.view.layout, owners)

    def read_back(self, merge=MERGE, owners=("n2",)):
        return self.run(self.verifier.read_back(merge, owners))

    def deliver(self, merge=MERGE):
        return self.run(self.verifier.deliver(merge, "n2"))

    def deliver_hint(self, merge=MERGE, progress=None):
        return self.run(self.verifier.deliver_hint(merge, "n2", progress))

    def deliver_fallback(self, merge=MERGE):
        self.disk.hold("n2", merge.key, merge.record)
        return self.deliver_hint(merge)

    def deliver_to_owners(self, merge=MERGE):
        return self.run(self.verifier.deliver_to_owners(merge, None))

    def confirm_in_bulk(self, records, latest=False):
        verifier = BulkVerifier(self.verifier, Semaphore(1), self.budgets)
        return self.run(verifier.confirm("n2", records, latest=latest))


@pytest.fixture
def sender():
    return Sender()


@pytest.fixture
def owner(sender):
    return sender.replicas["n2"]


@pytest.fixture(params=["read_back", "deliver", "deliver_fallback", "deliver_to_owners"])
def hand_over(request, sender):
    """Each way to a verified copy."""
    if request.param == "deliver_to_owners":
        sender.expected_owners = ("n2", "n3", "n1")
    return getattr(sender, request.param)


@pytest.mark.parametrize("record", [FILE, SMALL_FILE])
def test_an_owner_gets_the_file_in_the_background_and_reads_it(sender, owner, hand_over, record):
    assert hand_over(wire.Merge(*KEY, record)) == sender.copy_of(record)
    assert owner.records == {KEY: record}
    assert owner.list_verified() == sorted(record.chunk_digests())
    assert all(op.is_background for op in owner.list_requests(wire.Merge | wire.Read))
    assert sender.local.list_verified() == []


def test_corrupt_chunks_of_an_owner_are_replaced(owner, hand_over):
    owner.store(FILE, CHUNKS | {DIGESTS[0]: BAD, DIGESTS[-1]: BAD})
    hand_over()
    assert owner.chunks == CHUNKS
    assert owner.list_verified() == [*DIGESTS, DIGESTS[0], DIGESTS[-1]]


def test_a_replaced_chunk_must_be_readable(owner, hand_over):
    owner.store(FILE, CHUNKS | {DIGESTS[0]: BAD})
    owner.loses_writes = True
    with pytest.raises(StorageFault, match="n2 cannot read a chunk"):
        hand_over()


def test_an_owner_that_ignores_the_record_confirms_nothing(owner, hand_over):
    owner.loses_writes = True
    with pytest.raises(NotReady, match=r"n2 has not stored|bucket was deleted"):
        hand_over(wire.Merge(*KEY, SMALL_FILE))


def test_an_owner_may_ignore_a_record_of_a_retained_bucket(sender, owner):
    owner.loses_writes = True
    sender.disk.records.buckets.retained = {BUCKET_ID: Mock()}
    assert sender.deliver(wire.Merge(*KEY, SMALL_FILE)) == sender.copy_of(SMALL_FILE)


@pytest.mark.parametrize("unused_chunks", [{}, CHUNKS])
def test_an_owner_that_has_encoded_the_file_needs_fragments(
    sender, owner, hand_over, unused_chunks
):
    owner.store(as_coded(FILE), unused_chunks)
    sender.coded_buckets = {BUCKET_ID} if unused_chunks else set()
    with pytest.raises(ChunkUnavailable, match="too few of the file's fragments"):
        hand_over()
    sender.spare_hosts = 0
    assert hand_over() == sender.copy_of(FILE)
    assert owner.chunks == unused_chunks


def test_the_fragments_are_read_once_for_all_owners(sender):
    sender.spare_hosts = 0
    for name in ("n2", "n3"):
        sender.replicas[name].store(as_coded(FILE), {})
    sender.read_back(owners=["n2", "n3"])
    sender.deliver_to_owners()
    assert sender.fragment_meters == [sender.verifier] * 2


def test_a_node_without_erasure_coding_relies_on_no_fragments(sender, owner):
    sender.verifier = HandoverGate(sender.view, sender.disk.records, Mock(), None).begin(None)
    sender.deliver()
    owner.store(as_coded(FILE), {})
    with pytest.raises(ChunkUnavailable):
        sender.deliver()


def test_an_overwritten_file_needs_neither_chunks_nor_fragments(sender, owner, hand_over):
    owner.store(as_coded(FILE.put(draft("new", b"", DIGESTS[0]), actor="n2", stamp=30)), {})
    assert hand_over() == sender.copy_of(FILE)
    assert owner.chunks == {}


def test_a_corrupt_last_chunk_is_kept_unless_the_member_leaves_with_it(sender, owner):
    for replica in (sender.local, owner):
        replica.store(FILE, CHUNKS | {DIGESTS[0]: BAD})
    with pytest.raises(Corrupt):
        sender.read_back()
    departure = sender.gate.begin(None, is_departure=True)
    assert sender.run(departure.read_back(MERGE, ["n2"])) == sender.copy_of(FILE)
    del sender.local.chunks[DIGESTS[0]]
    assert sender.read_back() == sender.copy_of(FILE)


def test_the_first_owner_reads_the_record_and_all_read_the_chunks(sender, owner):
    second_owner = sender.replicas["n3"]
    for replica in (owner, second_owner):
        replica.store(FILE)
    sender.read_back(owners=["n2", "n3"])
    assert owner.requests == [wire.Read(*KEY, True, is_background=True), *second_owner.requests]
    assert second_owner.list_verified() == DIGESTS
    assert sender.verifier.chunks_read == 2 * len(DIGESTS)
    assert sender.pause_count == 2 * len(second_owner.requests)


def test_a_corrupt_record_of_an_owner_is_replaced(sender, owner):
    owner.store(BAD)
    sender.read_back()
    assert owner.records == {KEY: FILE}


@pytest.mark.parametrize("latest", [False, True])
def test_the_conflict_rule_decides_whether_an_owner_covers_a_record(sender, owner, latest):
    siblings = FILE.merge(SMALL_FILE)
    owner.store(siblings)
    copies = sender.confirm_in_bulk({KEY: FILE}, latest)
    assert copies == ([] if latest else [sender.copy_of(FILE)])
    sender.read_back(replace(MERGE, latest=latest))
    assert owner.records[KEY] == (siblings.newest() if latest else siblings)


def test_an_owner_must_confirm_that_a_tombstone_is_settled(sender, owner):
    tombstone = FILE.put(None, actor="n1", stamp=30, latest=True)
    owner.store(tombstone)
    owner.loses_writes = True
    merge = wire.Merge(*KEY, tombstone.as_settled(), True)
    with pytest.raises(NotReady):
        sender.read_back(merge)


def test_a_damaged_file_is_sent_with_its_other_chunks_unless_it_has_changed(sender, owner):
    del sender.local.chunks[DIGESTS[0]]
    with pytest.raises(NotReady, match="changed while"):
        sender.run(sender.verifier.send_surviving(MERGE, "n2"))
    assert sender.pause_count >= len(DIGESTS)
    sender.disk.merge(MERGE.key, FILE)
    sender.run(sender.verifier.send_surviving(MERGE, "n2"))
    assert owner.requests[-1] == wire.MergeDamaged(*KEY, FILE, False, (DIGESTS[0],))
    assert owner.chunks == sender.local.chunks


def test_verification_stops_when_the_layout_changes(sender, hand_over):
    sender.view.layout = replace(sender.view.layout)
    hand_over()
    sender.view.layout = sender.view.layout.change([RingMember("n2")])
    with pytest.raises(NotReady, match="ring has changed"):
        hand_over()
    assert sender.confirm_in_bulk({KEY: FILE}) == []


@pytest.mark.parametrize("key", [b"a", b"b", b"c"])
@pytest.mark.parametrize("copies", [None, 1])
def test_the_owners_in_both_rings_get_a_record(sender, key, copies):
    view = sender.view
    view.second_ring = Ring([RingMember("n4")], PARTITIONS, 3)
    buckets = sender.disk.records.buckets.by_id
    bucket = buckets[BUCKET_ID]
    buckets[BUCKET_ID] = replace(bucket, properties=replace(bucket.properties, n=copies))
    sender.deliver_to_owners(wire.Merge(BUCKET_ID, key, SMALL_FILE))
    owners = view.ring.owners(view.ring.partition(BUCKET_ID, key), copies or 3)
    assert {name for name, each in sender.replicas.items() if each.requests} == {*owners, "n4"}


@pytest.mark.parametrize("is_down", [False, True])
def test_a_moved_file_is_read_from_its_source_for_an_owner_or_its_hint(sender, owner, is_down):
    source = StubReplica("source")
    source.store(FILE)
    sender.local.store(EMPTY, {})
    sender.view.ring = Ring([RingMember("n2")], PARTITIONS, 3)
    if is_down:
        sender.view.mark_down("n2")
    sender.run(sender.gate.move_to_successor(b"old", MERGE, sender, source.read_chunk))
    target = sender.local if is_down else owner
    assert (target.records, target.chunks) == ({KEY: FILE}, CHUNKS)
    assert target.list_requests(wire.Merge)[-1].hint_for == ("n2" if is_down else "")
    assert sender.pause_count >= len(DIGESTS)


def test_a_copy_names_the_owners_that_got_a_hint(sender):
    sender.view.mark_down("n2")
    copy = sender.deliver_to_owners()
    assert (copy.owners, copy.other_owners) == (("n3", "n1"), ("n2",))


def test_a_hinted_record_must_reach_all_future_owners(sender):
    def deliver():
        return sender.run(sender.verifier.deliver_to_future_owners(MERGE, sender.copy_of(FILE)))

    assert deliver() == sender.copy_of(FILE)
    view = sender.view
    view.layout = view.layout.change(list(map(RingMember, ("n1", "n3", "n4"))))
    view.second_ring = Ring(view.layout.second_members, PARTITIONS, 3)
    sender.verifier = sender.gate.begin(None)
    assert sorted(deliver().other_owners) == ["n1", "n3", "n4"]
    assert sender.replicas["n4"].list_verified() == DIGESTS
    view.mark_down("n3")
    view.mark_down("n4")
    with pytest.raises(NotReady, match=r"^n[34], n[34] must be up"):
        deliver()


def test_an_empty_record_needs_no_hint(sender):
    sender.view.mark_down("n2")
    assert sender.deliver_to_owners(wire.Merge(*KEY, EMPTY)) == sender.copy_of(
        EMPTY, owners=("n3", "n1")
    )
    assert [merge.hint_for for merge in sender.local.requests] == [""]


def test_the_hint_of_an_owner_verifies_no_chunk_and_releases_no_file(sender, owner):
    sender.disk.merge(MERGE.key, FILE)
    assert sender.deliver_hint() == sender.copy_of(EMPTY)
    assert (owner.records, owner.list_verified()) == ({KEY: FILE}, [])


def test_a_large_fallback_is_verified_in_pieces_and_anew_after_a_change(sender, owner, monkeypatch):
    piece = len(DIGESTS) // 3
    monkeypatch.setattr(verification, "CONFIRMED_AT_ONCE", piece)
    sender.disk.hold("n2", MERGE.key, FILE)
    owner.store(FILE, CHUNKS | {DIGESTS[0]: BAD})
    progress = PartialCopy(SMALL_FILE.context, piece)
    for count in (piece, 2 * piece):
        progress = sender.deliver_hint(progress=progress)
        assert progress == PartialCopy(FILE.context, count)
    assert sender.deliver_hint(progress=progress) == sender.copy_of(FILE)
    assert sorted(owner.list_verified()) == [DIGESTS[0], *DIGESTS]


def test_only_an_empty_record_or_one_without_a_bucket_needs_no_owner(sender):
    confirm = sender.verifier.confirm_unneeded
    assert confirm(KEY, EMPTY) == sender.copy_of(EMPTY, owners=())
    assert confirm((b"gone", b"key"), FILE) == sender.copy_of(FILE, (b"gone", b"key"), owners=())
    with pytest.raises(NotReady, match="exists again"):
        confirm(KEY, FILE)


@pytest.mark.parametrize(
    ("record", "replica", "chunks", "is_confirmed"),
    [
        (FILE, FILE, CHUNKS, True),
        (FILE, EMPTY, CHUNKS, False),
        (FILE, FILE, CHUNKS | {DIGESTS[0]: BAD}, False),
        (FILE, FILE, CHUNKS | {DIGESTS[-1]: BAD}, False),
        (FILE, as_coded(FILE), CHUNKS, False),
        (as_coded(FILE), as_coded(FILE), {}, True),
    ],
)
def test_a_page_confirms_only_what_needs_no_repair_and_no_fragments(
    sender, owner, record, replica, chunks, is_confirmed
):
    owner.store(replica, chunks)
    owner.records[OTHER_KEY] = SMALL_FILE
    copies = sender.confirm_in_bulk({OTHER_KEY: SMALL_FILE, KEY: record})
    assert copies[0] == sender.copy_of(SMALL_FILE, OTHER_KEY)
    assert copies[1:] == [sender.copy_of(record)] * is_confirmed
    assert owner.list_verified() == (DIGESTS if replica == FILE else [])
    assert sender.verifier.chunks_read == len(owner.list_verified())
    assert sender.pause_count == len(owner.requests)
    sender.budgets.record_granted_share.assert_called_with("n2", 0.5)


@pytest.mark.parametrize("page_size", [0, 2])
def test_a_page_of_the_wrong_length_confirms_nothing(sender, owner, page_size):
    owner.store(FILE)
    owner.page_size = page_size
    assert sender.confirm_in_bulk({KEY: FILE}) == []
