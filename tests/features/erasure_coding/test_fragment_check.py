"""Which fragments and replicas count before a copy of an erasure-coded file is dropped."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from dynamo.features.erasure_coding import fragment_check
from dynamo.features.erasure_coding.handover import FragmentHandover
from dynamo.features.erasure_coding.holder_client import Verdict
from dynamo.features.erasure_coding.messages import (
    CodedFile,
    FindChunks,
    FoundReply,
    FragmentsReply,
    ListFragments,
    Stripe,
)
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.peer_messages import ChunksReply, ChunksVerify
from tests.support.disk import BUCKET_ID
from tests.support.stub_members import PARTITIONS, StubView, hang, refuse

KEY = (BUCKET_ID, b"key")
NAMES = ("n1", "n2", "n3", "n4", "n5")
CHUNKS = (b"a", b"b", b"a", b"a", b"c", b"d", b"e", b"f")
WINDOW_STARTS = [b"a", b"c", b"f"]
CONTENT = content_id(CHUNKS)
REPLICA = (1, 0)


class Holders:
    """The members that n1 asks about `CHUNKS`. It is also n1's `CodePlanRegistry`."""

    def __init__(self):
        self.view = StubView(*NAMES)
        self.view.second_ring = None
        self.copies = {}
        self.meter = AsyncMock(chunks_read=0)
        self.records = SimpleNamespace(buckets=SimpleNamespace(copies_of=self.copies.get))

    def all_members(self):
        return NAMES

    def likely_holders(self, *record_id):
        assert record_id == KEY
        return NAMES[:4]

    def store(self, name, shard, *, content=CONTENT, is_coded=False, bad_chunks=(), responders=()):
        def respond(op):
            if type(op) in responders:
                return responders[type(op)](op)
            if isinstance(op, ChunksVerify):
                return ChunksReply([digest for digest in op.digests if digest in bad_chunks])
            assert (op.bucket_id, op.key) == KEY
            k, index = shard
            if isinstance(op, ListFragments):
                fragments = [(content, k, index)] * (k > 1)
                return FragmentsReply([("id", content, is_coded or k > 1)], fragments)
            if index < k:
                return FoundReply(1, [shard], [op.digest], [])
            return FoundReply(1, [shard], [], [Stripe(k, (), (), index, op.digest)])

        self.view.responders[name] = respond

    def encode(self):
        for index, name in enumerate(("n2", "n3", "n4")):
            self.store(name, (2, index))

    def count_spare_hosts(self, chunks=CHUNKS):
        return self.view.run(
            fragment_check.count_spare_hosts(self, self.view.clock, KEY, chunks, self.meter)
        )

    def list_searches(self, member):
        requests = [op for name, op in self.view.sent if name == member]
        return [op.digest for op in requests if isinstance(op, FindChunks)]


@pytest.fixture
def holders(monkeypatch):
    monkeypatch.setattr(fragment_check, "WINDOW", 2)
    return Holders()


def test_the_likely_holders_suffice_if_they_can_read_every_window(holders):
    holders.encode()
    assert holders.count_spare_hosts() == 1
    assert holders.meter.throttle.await_count == len(WINDOW_STARTS)
    assert holders.meter.chunks_read == len(WINDOW_STARTS) * fragment_check.WINDOW
    holders.view.mark_down("n4")
    assert holders.count_spare_hosts() == 0
    searches = list(map(holders.list_searches, ("n3", "n4", "n5")))
    assert searches == [2 * WINDOW_STARTS, WINDOW_STARTS, []]
    assert holders.count_spare_hosts(()) == -1


def test_the_other_members_are_asked_for_what_the_likely_holders_lack(holders):
    holders.store("n2", (2, 0))
    assert holders.count_spare_hosts() == -1
    assert holders.list_searches("n2") == WINDOW_STARTS[:1]
    holders.store("n5", (2, 1))
    assert holders.count_spare_hosts() == 0


@pytest.mark.parametrize(
    "defect",
    [
        *({"bad_chunks": [digest]} for digest in WINDOW_STARTS),
        {"content": content_id((*CHUNKS, b"appended"))},
        {"responders": {FindChunks: hang}},
        {"responders": {ListFragments: refuse}},
        {"responders": {ChunksVerify: refuse}},
    ],
)
def test_a_fragment_counts_only_if_it_is_of_this_content_and_has_been_read(holders, defect):
    holders.encode()
    holders.store("n4", (2, 2), **defect)
    assert holders.count_spare_hosts() == 0
    holders.store("n3", (2, 1), **defect)
    assert holders.count_spare_hosts() == -1


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("copies", [None, 5])
def test_a_replica_counts_only_on_another_member_that_remains_an_owner(holders, name, copies):
    view = holders.view
    holders.copies.update({BUCKET_ID: copies} if copies else {})
    holders.store(name, REPLICA)
    is_owner = name in view.ring.owners(view.ring.partition(*KEY), copies or 3)
    assert holders.count_spare_hosts() == (0 if is_owner and name != view.name else -1)
    view.second_ring = Ring([RingMember(n) for n in NAMES if n != name], PARTITIONS, 3)
    view.sent.clear()
    assert holders.count_spare_hosts() == -1
    assert not any(isinstance(op, ChunksVerify) for _, op in view.sent)


def test_a_members_own_replica_does_not_count_beside_its_fragment(holders):
    holders.store(
        "n1",
        (2, 0),
        responders={
            FindChunks: lambda op: FoundReply(1, [REPLICA, (2, 0)], [op.digest], []),
            ListFragments: lambda op: FragmentsReply([("id", CONTENT, False)], [(CONTENT, 2, 0)]),
        },
    )
    assert holders.count_spare_hosts() == -1


@pytest.mark.parametrize("record", [{"content": b"other"}, {"is_coded": True}])
def test_an_owners_other_version_or_fallback_replica_does_not_count(holders, record):
    holders.copies[BUCKET_ID] = len(NAMES)
    holders.store("n2", REPLICA, **record)
    assert holders.count_spare_hosts() == -1


@pytest.mark.parametrize("is_current", [False, True])
def test_a_content_has_moved_once_members_keep_it_under_the_present_placement(is_current):
    holders = {b"kept": ["n2"], b"later": ["n2"], b"joining": ["n2", "n6"]}
    files = [CodedFile(key, CONTENT) for key in holders]
    verdicts = [Verdict("kept"), Verdict("later"), Verdict("kept")]
    plan = Mock(bucket_id=BUCKET_ID, holders=holders.get)

    async def request_fragments(*arguments, frees):
        assert arguments == (plan, files)
        client.plans.are_current = lambda *terms: is_current and terms == (BUCKET_ID, plan.terms)
        return verdicts

    client = Mock(request_fragments=request_fragments, full_holders=set())
    client.plans.are_members = set(NAMES).issuperset
    handover = FragmentHandover(client, plan, files)
    contents = StubView("n1").run(handover.verify())
    assert contents == ({(BUCKET_ID, b"kept", CONTENT)} if is_current else set())
    assert handover.verdicts == (verdicts if is_current else [])
