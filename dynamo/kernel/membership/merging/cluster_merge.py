"""This node's part in the merge of two clusters that were bootstrapped separately.

Model
-----

A node without seeds founds a cluster on a new disk, or an operator may add a machine that has run
alone. Two clusters then meet. Each has its own *lineage*, a random id from its bootstrap, and
its own *bucket table*, with the states of its buckets, access keys and grants.

Within one cluster, tables converge by `Bucket.merge`, in which the later creation of a name wins.
Between clusters, that would let a bucket that empty nodes created a minute ago replace the settings
of the real one. So the tables are *reconciled* first, and these modules share the work:

    meetings               reads the other store, and admits its members after the merge
    model.store_meeting    decides whether they merge, and which side is *established*
    model.merge_veto       finds the harm to the other side's files that forbids a merge
    model.table_merge      plans the states that combine the established and the *interim* table
    model.merge_conflicts  chooses the settings of a bucket that both have
    this module            stores the plan, and checks each member of the other lineage

The rule is that a node accepts no request from a member of another lineage until it has reconciled
that member's table, and no layout of that lineage until it has reconciled one of its tables. So no
plain merge can drop a state first. A reconciled state outranks both of its sources under
`Bucket.merge`, so ordinary anti-entropy can spread it, and the merge needs no majority.

The first node also stores a *record* of the merge. Members that come later follow it instead of
judging again. A node that is late for the merge also replays the deletes that the merged cluster
has purged without it (`dynamo.kernel.membership.journal_replay`).

Listing a table waits for nothing, so two members cannot block each other. An empty node belongs to
the first lineage that it meets, and copies that table before it takes part in a merge.

This module moves no files, and does not choose the ring. The later layout wins, whichever side is
established, and the nodes of the other side join it with their data.

Example
-------

n1, n2 and n3 have a versioned bucket `docs`. n1 has no seeds, and gets a new disk.

1. n1 founds a cluster. `bootstrap` creates a plain `docs` there, and a client uploads a file.
2. n2 finds n1 seconds later. The verdict is that an emptied member has returned to a running
   majority, so the table of n2 is the established one.
3. `store_merge` commits the record, and a state of `docs` that is versioned and outranks both
   earlier ones. n2 now admits n1 as a member.
4. n1 may still have the plain `docs`. n3 rejects its requests until their handshake has called
   `reconcile_with`, which finds the record and keeps the versioned state.
5. The three nodes agree on one ring. `docs` is versioned, and has the files of both clusters.

tests/sim/test_stand_ins.py runs this story.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from random import Random

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.errors import NotReady, PeerProtocolError
from dynamo.kernel.gossip.swim.liveness_rules import MEMBERS_MAX
from dynamo.kernel.interfaces import Peer, Replica
from dynamo.kernel.membership.directory_history import DirectoryHistory, update_seed_history
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.journal_replay import (
    JournalReplay,
    find_journals,
)
from dynamo.kernel.membership.merging.bucket_usage import SURVEY_TIMEOUT_S, BucketUsageSurvey
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.model.bucket import PAGE_BUCKETS_MAX, Bucket
from dynamo.kernel.model.merging.merge_conflicts import list_open_differences
from dynamo.kernel.model.merging.store_contents import list_dropped
from dynamo.kernel.model.merging.store_meeting import Refusal, Store, judge_meeting
from dynamo.kernel.model.merging.table_merge import (
    MERGE_PREFIX,
    ClusterTable,
    Merge,
    MergeRules,
    keep_missed_changes,
    plan_table_merge,
)
from dynamo.kernel.replica.bucket_sync import handle_bucket_list, merge_states
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.control_messages import BucketUsageRead, ForeignBucketList
from dynamo.kernel.wire.message import AnyRequest
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.peer_messages import BucketsReply
from dynamo.log import make_logger
from dynamo.runtime.locks import Lock
from dynamo.runtime.steps import yield_to_reactor
from dynamo.text.phrases import format_names

log = make_logger()


@attrs.define(eq=False, repr=False)
class ClusterMerger:
    """This node's part in the merge of two clusters."""

    _identity: NodeIdentity
    _peers: PeerTable
    _rng: Random
    _reconciled_peers: BoundedMap[str, int] = attrs.field(factory=lambda: BoundedMap(MEMBERS_MAX))
    """The lineage that each member had when its table was reconciled."""

    _lineages: BoundedMap[int, bool] = attrs.field(factory=lambda: BoundedMap(MEMBERS_MAX))
    """For each other lineage that a member has reported, whether a table of it was reconciled."""

    _replayed_after: BoundedMap[int, int] = attrs.field(factory=lambda: BoundedMap(MEMBERS_MAX))
    """For each other lineage, `JournalCoverage.after` of the longest journal that was replayed."""

    _foreign_members: set[str] = attrs.field(factory=set)
    """The members that have last reported another lineage."""

    _rules: MergeRules = attrs.field(factory=lambda: MergeRules(0))
    _lock: Lock = attrs.field(factory=Lock)

    _received_records: dict[str, Bucket] = attrs.field(factory=dict)
    _latest_merge: MergeRules = attrs.field(factory=lambda: MergeRules(0))
    """The latest merge of which this process has received the record."""

    _first_lineage: int = 0
    """The first lineage that this process has met."""

    usage: BucketUsageSurvey = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.usage = BucketUsageSurvey(self._identity, self._peers)
        self._identity.buckets.incoming_filter = self

    @property
    def _lineage(self) -> int:
        """The cluster of the local table. Its states may arrive before its layout is stored."""
        return self._identity.layout_store.layout.lineage or self._first_lineage

    def check_pending(self, peer: MessageOrigin | NodeInfo) -> bool:
        """Note a peer's lineage. Return True if its table has yet to be reconciled."""
        if peer.standing is None:
            return False
        lineage = peer.standing.lineage
        self._first_lineage = self._first_lineage or lineage
        local_lineage = self._lineage
        if lineage == local_lineage and peer.name in self._foreign_members:
            self._foreign_members.remove(peer.name)
            self._peers.record_merge(peer.name)
        if lineage in (0, local_lineage) or self._reconciled_peers.get(peer.name) == lineage:
            return False
        if lineage not in self._lineages:
            self._lineages[lineage] = False
        if peer.name in self._peers.by_name:
            self._foreign_members.add(peer.name)
        # An outdated peer lists nothing, and needs this node to recover.
        return not peer.standing.is_outdated

    def refusal_reason(self, origin: MessageOrigin | None) -> str:
        """Return why this node rejects a peer's requests, or ""."""
        if origin is None or not self.check_pending(origin):
            return ""
        return f"The buckets and keys of {origin.name} come from another cluster, and merge first."

    def require_reconciled(self, lineage: int) -> None:
        """Raise `NotReady` if this node must not adopt a layout of this lineage yet."""
        if self._lineage not in (0, lineage) and not self._lineages.get(lineage, True):
            raise NotReady("The buckets and keys of the two clusters have not merged yet.")

    def has_merged_with(self, lineage: int) -> bool:
        """Return True if the local table has the record of a merge with a lineage."""
        records = _select_records(handle_bucket_list(self._identity.buckets, MERGE_PREFIX))
        table = ClusterTable(self._lineage, {record.name: record for record in records})
        return table.has_merged_with(lineage)

    def record_adoption(self, lineage: int, *, is_founder: bool) -> None:
        """Note that this node is about to store a layout, which may be of another cluster."""
        self._first_lineage = self._first_lineage or lineage
        now_ms = self._now_ms()
        if is_founder:
            update_seed_history(self._identity, founded_at_ms=now_ms, is_proven=True)
        if self._identity.layout_store.layout.lineage not in (0, lineage):
            saving = self._identity.standing.record_merge(now_ms)
            saving.addErrback(lambda f: log.debug("The merge was not stored: {f}", f=f.value))

    def adjust(self, local: Bucket, incoming: Bucket) -> Bucket:
        """See `IncomingStateFilter`."""
        if incoming.name.startswith(MERGE_PREFIX):  # It sorts before the states that it concerns.
            known_record = self._received_records.get(incoming.name, incoming)
            self._received_records[incoming.name] = known_record.merge(incoming)
            self._latest_merge = MergeRules.from_records([*self._received_records.values()])
        if self._rules.stamp:
            incoming = self._rules.guard(local, incoming, self._now_ms())
        if self._latest_merge.stamp:
            default_n = self._identity.buckets.default_copies
            incoming = keep_missed_changes(local, incoming, self._latest_merge, default_n)
        return incoming

    async def reconcile_with(self, peer: Peer, hello: NodeInfo, history: DirectoryHistory) -> bool:
        """Reconcile a peer's table if that is pending, and return True. Raises `DynamoError`."""
        if hello.standing is None or not self.check_pending(hello):
            return False
        lineage = hello.standing.lineage
        local, remote = await self.read_tables(peer, hello)
        if self.check_pending(hello):
            verdict = judge_meeting(Store(local), Store(remote))
            if isinstance(verdict, Refusal):
                raise NotReady(f"{hello.name} belongs to a store that collides. {verdict.reason}")
            await self.store_merge(verdict, hello)
        async with self._lock:
            if self._is_late_for_merge(hello, remote):
                await self._replay_journal(peer, lineage, history)
        self._reconciled_peers[hello.name] = lineage
        self._lineages[lineage] = True
        return True

    async def read_tables(self, peer: Peer, hello: NodeInfo) -> tuple[ClusterTable, ClusterTable]:
        """Return the local table, and that of a node of another lineage. Raises `DynamoError`."""
        assert hello.standing is not None, "the caller has compared the lineages"
        self._require_own_table()
        # If the merge of other members spoils a survey, the later listings have its result.
        local_ids = await self.usage.query_members()
        remote_ids = await self.usage.query_peer(peer, hello)
        states = await _list_peer(peer)
        # A node that has restarted without its disk would make its whole cluster look blank.
        if (await peer.hello(SURVEY_TIMEOUT_S)).boot != hello.boot:
            raise NotReady(f"{hello.name} has restarted while its buckets were read.")
        local = ClusterTable(self._lineage, await self._list_local(), local_ids)
        return local, ClusterTable(hello.standing.lineage, states, remote_ids)

    async def store_merge(self, merge: Merge, hello: NodeInfo) -> None:
        """Merge the table of the node that has sent `hello` into the local one."""
        assert hello.standing is not None, "the caller has compared the lineages"
        identity = self._identity
        is_remote_interim = merge.interim.lineage == hello.standing.lineage
        remote = merge.interim if is_remote_interim else merge.established
        local = merge.established if is_remote_interim else merge.interim
        async with self._lock:
            # Another handshake may have merged meanwhile.
            local = local._replace(states=await self._list_local())
            tables = (local, remote) if is_remote_interim else (remote, local)
            default_n = identity.buckets.default_copies
            merge = merge._replace(established=tables[0], interim=tables[1])
            plan = plan_table_merge(merge, self._now_ms(), default_n)
            self._rules = plan.rules
            store = partial(merge_states, identity.buckets, identity.clock)
            # A node that is still joining may not have received the table of its cluster yet.
            if (local.states or identity.node_state.actor) and (remote.states or hello.actor):
                await store([*plan.entries, *plan.reconciled])
            states = list(remote.states.values())
            for start in range(0, len(states), PAGE_BUCKETS_MAX):
                await store(states[start : start + PAGE_BUCKETS_MAX])
        if not local.has_merged_with(remote.lineage):
            self._log_merge(hello.name, local, remote)

    def _log_merge(self, peer: str, local: ClusterTable, remote: ClusterTable) -> None:
        """Say whose credentials stay, and name what each store has lost."""
        find_merged = self._identity.buckets.get
        names = [n for n, state in local.states.items() if remote.states.get(n, state) != state]
        is_interim = any(self._rules.is_interim(local.states[name]) for name in names)
        kept = f"the store of {peer}" if is_interim else "this node's store"
        text = f"Two stores, bootstrapped separately, merge. The credentials of {kept} stay."
        buckets = [b for b in map(find_merged, names) if not b.is_system_entry]
        settled = [repr(b.name) for b in buckets if not list_open_differences(b.properties)]
        if settled:
            text += f" Its settings now apply to the files of both in {format_names(settled)}."
        if len(settled) < len(buckets):
            text += " `dynamo status` reports the buckets whose settings need a choice."
        if names:
            log.warn("{text}", text=text)
        for node, table in (("this node", local), (peer, remote)):
            states = (state for state in table.states.values() if state.exists)
            if lost := sorted(n for s in states for n in list_dropped(s, find_merged(s.name))):
                log.warn("The store of {node} gives up {lost}.", node=node, lost=", ".join(lost))

    def handlers(self) -> dict[type[AnyRequest], Callable[..., object]]:
        return {BucketUsageRead: self.usage.handle_read, ForeignBucketList: self._handle_list}

    def _handle_list(self, request: ForeignBucketList) -> BucketsReply:
        self._require_own_table()
        return handle_bucket_list(self._identity.buckets, request.after)

    def _require_own_table(self) -> None:
        """Raise `NotReady` while a new node would merge in place of a table that it still lacks."""
        is_new = self._identity.buckets.is_empty or not self._identity.node_state.actor
        if is_new and any(
            peer.is_running and peer.health.receives_requests and not (peer.info or peer.problem)
            for peer in self._peers.by_name.values()
            if peer.member.lineage == self._lineage
        ):
            raise NotReady("This node copies the buckets of its cluster before it merges another.")

    def _is_late_for_merge(self, hello: NodeInfo, table: ClusterTable) -> bool:
        """Return True if the peer's cluster has absorbed this node's, and has purged since."""
        identity = self._identity
        layout = identity.layout_store.layout
        # A member that has arrived since the last purge knows its generation only as `prepared`.
        has_purged = hello.standing is not None and hello.standing.prepared > 0
        return (
            has_purged
            and (hello.layout, hello.birth) > layout.order
            and layout.lineage != table.lineage
            and table.has_merged_with(layout.lineage)
        )

    async def _replay_journal(self, peer: Replica, lineage: int, history: DirectoryHistory) -> None:
        """Replay the longest journal of `lineage`. That of `peer` is short if it has a new disk."""
        identity = self._identity
        members = {peer.name: peer} | {
            name: state.replica
            for name, state in self._peers.by_name.items()
            if name != peer.name and state.is_running and state.member.lineage == lineage
        }
        journals, silent_members = await find_journals(identity.clock, members, 0)
        if peer.name in silent_members:
            raise NotReady(f"{peer.name} did not send the purge journal.")
        if journals[0].coverage.after < self._replayed_after.get(lineage, inf):
            await identity.node_state.start_precautionary_epoch(random_epoch(self._rng))
            if coverage := await JournalReplay(identity.records, history, lineage).run(journals):
                self._replayed_after[lineage] = coverage.after

    async def _list_local(self) -> dict[str, Bucket]:
        table = self._identity.buckets
        page = handle_bucket_list(table, "")
        states = list(page.buckets)
        while not page.done:
            await yield_to_reactor(self._identity.clock)
            page = handle_bucket_list(table, states[-1].name)
            states += page.buckets
        states += _select_records(handle_bucket_list(table, MERGE_PREFIX))
        states += table.uncommitted.values()
        return {state.name: state for state in states if state.generation}

    def _now_ms(self) -> int:
        return round(self._identity.wall_clock() * 1000)


async def _list_peer(peer: Replica) -> dict[str, Bucket]:
    states: dict[str, Bucket] = {}
    after = ""
    while True:
        reply = await peer.call(ForeignBucketList(after))
        states.update((state.name, state) for state in reply.buckets if state.generation)
        if reply.done or not reply.buckets:
            break
        if reply.buckets[-1].name <= after:
            raise PeerProtocolError(peer.name, "lists the same buckets and keys again and again")
        after = reply.buckets[-1].name
    if after:
        records = _select_records(await peer.call(ForeignBucketList(MERGE_PREFIX)))
        states.update((record.name, record) for record in records)
    return states


def _select_records(page: BucketsReply) -> list[Bucket]:
    """Return the records of merges, which a listing reads again at its end.

    Its later pages may have the result of a merge that its first page preceded. Without the
    record, that result would be reconciled again, and outrank the changes made since.
    """
    return [state for state in page.buckets if state.name.startswith(MERGE_PREFIX)]
