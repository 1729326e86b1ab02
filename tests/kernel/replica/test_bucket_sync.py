"""Members exchange the differences of their bucket tables."""

import attrs
import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from dynamo.errors import Corrupt, PeerProtocolError
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.replica import bucket_sync
from dynamo.kernel.replica.bucket_sync import (
    BucketSync,
    handle_bucket_difference,
    handle_bucket_list,
)
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.peer_messages import (
    BucketDifference,
    BucketDifferenceReply,
    BucketList,
    BucketsReply,
)
from tests.support.aged import aged_table, job_tombstones
from tests.support.disk import now

HISTORY = job_tombstones(600)
KEY = Bucket("\0key/k").create(1, 1, BucketProperties())


@attrs.define
class CountingPeer:
    table: BucketTable
    name: str = "peer"
    requests: int = 0
    states_sent: int = 0

    def call(self, op):
        self.requests += 1
        if isinstance(op, BucketDifference):
            reply = handle_bucket_difference(self.table, op)
        elif isinstance(op, BucketList):
            reply = handle_bucket_list(self.table, op.after)
        else:
            return self.table.merge(op.buckets).addCallback(lambda _: BucketsReply(()))
        self.states_sent += len(reply.buckets)
        return succeed(reply)


def exchange(table: BucketTable, peer: CountingPeer) -> None:
    clock = Clock()
    sync = BucketSync(table, peer, clock)
    now(Deferred.fromCoroutine(sync.pull()))
    pushed = Deferred.fromCoroutine(sync.push())
    clock.advance(0)
    now(pushed)


@pytest.mark.parametrize(("listed_max", "requests"), [(1500, 2), (1, 4)])
def test_only_the_changed_state_is_sent(monkeypatch, listed_max, requests) -> None:
    monkeypatch.setattr(bucket_sync, "RANGE_STATES_MAX", listed_max)
    table = aged_table([*HISTORY, KEY])
    peer = CountingPeer(aged_table([*HISTORY, KEY.delete(2)]))
    exchange(table, peer)
    assert (peer.requests, peer.states_sent) == (requests, 1)
    assert table.digest() == peer.table.digest()
    assert table.get(KEY.name).deleted


@pytest.mark.parametrize("jobs", [400, 600])
def test_an_empty_member_gets_the_whole_history_once(jobs) -> None:
    table = aged_table([])
    peer = CountingPeer(aged_table(HISTORY[: 3 * jobs]))
    exchange(table, peer)
    assert (table.digest(), peer.states_sent) == (peer.table.digest(), 3 * jobs)
    assert not table.states
    assert not table.purged.uncleaned


def test_an_empty_member_costs_an_old_one_a_single_request() -> None:
    peer = CountingPeer(aged_table([]))
    exchange(aged_table(HISTORY), peer)
    assert peer.requests == 1


@pytest.mark.parametrize("without_index", ["peer", "asker"])
def test_without_an_index_all_pages_are_compared_in_both_directions(without_index) -> None:
    table = aged_table([*HISTORY[:700], KEY])
    peer = CountingPeer(aged_table([*HISTORY[100:800], KEY.delete(2)]))
    (peer.table if without_index == "peer" else table).drop_index(Corrupt("A row is damaged."))
    exchange(table, peer)
    assert table.digest() == peer.table.digest()
    assert table.get(KEY.name).deleted


@pytest.mark.parametrize(
    "reply",
    [
        BucketDifferenceReply((("", 1),)),
        BucketDifferenceReply((("z", 1),)),
        BucketDifferenceReply(following=b"a"),
    ],
)
def test_a_peer_that_makes_no_progress_ends_the_exchange(monkeypatch, reply) -> None:
    monkeypatch.setattr(CountingPeer, "call", lambda self, op: succeed(reply))
    table = aged_table(HISTORY[:600])
    with pytest.raises(PeerProtocolError):
        exchange(table, CountingPeer(table))
