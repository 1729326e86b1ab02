"""The probes of the mutants in `tests.mutants.of_rings`; see `tests.mutants.probes`."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.api.peer_api import PeerApi
from dynamo.coordinator.preference_cache import PreferenceCache
from dynamo.core.commit_watermarks import MessageOrigin
from dynamo.core.layout import paxos
from dynamo.core.layout.layout import Layout
from dynamo.core.layout.paxos import AcceptorState, LayoutProposal
from dynamo.core.ring.ring import RingMember
from dynamo.core.swim.member import Liveness
from dynamo.core.versions.bucket import Bucket, BucketProperties
from dynamo.errors import DynamoError, QuorumNotMet
from dynamo.wire import peer_messages
from tests.mutants.probes import probe
from tests.mutants.probes_of_dots import PROBES
from tests.shell.test_cleanup import clear
from tests.shell.test_layout_service import removed_and_back
from tests.shell.test_many_members import Told, followers
from tests.shell.test_ownership_transfer import cluster_of, fill, owners_to_be, transfer
from tests.support.cluster import GossipCluster, TestCluster
from tests.support.cluster_node import TestNode
from tests.support.disk import record
from tests.support.swim_machine import record as told_of

__all__ = ["PROBES"]

SIX = tuple(RingMember(f"n{number}") for number in range(1, 7))
FOUR = SIX[:4]


@probe("cleared-without-looking")
def _() -> bool:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    *owners, last = cluster.ranking("k")
    bucket_id = cluster.nodes[last].buckets.get("b").bucket_id
    cluster.wait(cluster.nodes[last].records.merge(bucket_id, b"k", record("1")))
    clear(cluster, last)
    return all(cluster.nodes[name].owned("k").has_history() for name in owners)


def changing(acked_version: int) -> TestNode:
    """Return a member of a ring of three, while a fourth joins with layout 7.

    `acked_version` is the newest layout version that the member itself uses.
    """
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    n1.view.layouts._take(Layout(7, 1, FOUR[:3], FOUR, True))
    n1.view.layouts.acked_version = acked_version
    return n1


@probe("switch-before-synced")
def _() -> bool:
    return "Still copying data" in "".join(changing(7).view.layouts.waits_for())


@probe("next-before-all-use-the-last")
def _() -> bool:
    return "Not yet using layout 7: n1" in "".join(changing(6).view.layouts.waits_for())


@probe("reads-by-the-coming-ring")
def _() -> bool:
    return changing(7).view.layouts.ring.members == FOUR[:3]


def coming() -> TestCluster:
    """Return a cluster of three nodes with a few files, which a fourth is joining."""
    cluster = cluster_of(3, 4)
    fill(cluster, 12)
    cluster.change(*cluster.names)
    return cluster


@probe("double-write-forgotten")
def _() -> bool:
    cluster = coming()
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    return (
        PreferenceCache(cluster.nodes["n1"].view)
        .preference_list(bucket_id, b"k", 3, False)
        .second_ring
        is not None
    )


@probe("w-of-the-old-ring-only")
def _() -> bool:
    cluster = cluster_of(3, 6)
    cluster.change("n4", "n5", "n6")
    for name in ("n5", "n6"):
        cluster.link("n1", name).delay = 3.0
    try:
        cluster.put("n1", "k", options={"quorum": "strict", "timeout": 1.0})
    except QuorumNotMet:
        return True
    return False


@probe("pulled-before-all-use-it")
def _() -> bool:
    cluster = coming()
    cluster.nodes["n2"].view.layouts.stuck_at = 1
    return transfer(cluster) == []


@probe("synced-before-pulling")
def _() -> bool:
    cluster = coming()
    transfer(cluster)
    keys = [f"k{i}" for i in range(12)]
    return all(
        cluster.nodes[n].owned(k).has_history() for k in keys for n in owners_to_be(cluster, k)
    )


@probe("hints-not-passed-on")
def _() -> bool:
    cluster = cluster_of(3, 4)
    a, _, c = cluster.ranking("k")
    cluster.put_without(c, a, "k")
    cluster.change(*cluster.names)
    cluster.nodes[a].transfer.hint_transfer.member_appeared()
    transfer(cluster, *[name for name in cluster.names if name != c])
    return cluster.nodes[a].transfer.hint_transfer.passed > 0


@probe("hints-of-the-gone-dropped")
def _() -> bool:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, _, c, d = cluster.ranking("k")
    cluster.cut(c)
    cluster.put_without(d, a, "k")
    cluster.heal(d)
    cluster.change(*[name for name in cluster.names if name != c])
    cluster.switch()
    cluster.end()
    with suppress(DynamoError):
        cluster.run(cluster.nodes[a].hinted_handoff.step())
    return cluster.nodes[d].owned("k").has_history()


@probe("stale-sender-accepted")
def _() -> bool:
    nobody: Any = None
    face = PeerApi(nobody, nobody, nobody, nobody, nobody, layout=lambda: (9, 9))
    return face._why_not(MessageOrigin("n1", 1, "boot", 1, 1, 1, 3), {peer_messages.Read}) != ""


@probe("removed-member-speaks")
def _() -> bool:
    _, back = removed_and_back()
    return back.view.layouts.acked_version < back.view.layout.version


@probe("removed-member-serves")
def _() -> bool:
    _, back = removed_and_back()
    return not back.view.joined


@probe("back-without-refill")
def _() -> bool:
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    n1.buckets.merge([Bucket("b").create(1, 1, BucketProperties())])
    cluster.pass_time(1)
    now = n1.view.layout
    later = Layout(now.version + 3, now.birth, now.members[:2])
    n1.drive.delay = 0.5
    Deferred.fromCoroutine(n1.view.layouts.adopt(later))
    cluster.pass_time(0.5)
    return n1.layout_store.layout == later and n1.node_state.refilling


def advances(layout: Layout, copies: int, *dead: str) -> bool:
    """Return True if the ring goes on changing although these members are down."""
    told = {m.name: told_of(m.name, layout=7, synced=7) for m in SIX}
    for name in dead:
        told[name] = told_of(name, layout=7, synced=6, liveness=Liveness.DEAD)
    return followers(Told(told, copies=frozenset({copies})), layout).can_advance(layout)


@probe("only-copy-left-behind")
def _() -> bool:
    return not advances(Layout(7, 1, SIX, SIX[:5], True), 1, "n2")


@probe("cut-off-owners-forgotten")
def _() -> bool:
    return not advances(Layout(7, 1, SIX[:5], SIX, True), 3, "n2", "n3")


@probe("half-is-most")
def _() -> bool:
    layout = Layout(1, 1, FOUR)
    return paxos.acceptors(layout, Layout(2, 1, FOUR, FOUR[:3], True), "n1")[1] == 3


@probe("own-value-put-through")
def _() -> bool:
    mine, theirs = Layout(2, 1, FOUR), Layout(2, 1, FOUR[:3])
    proposal = LayoutProposal(2, (2, "n1"), mine, frozenset(("n1",)), 1)
    proposal.add_promise("n1", AcceptorState(2, (1, "n2"), (1, "n2"), theirs))
    return proposal.value_to_accept == theirs
