"""Holds this node's current layout, and acts as Paxos acceptor and proposer for the next.

A host's primary member proposes a layout on its own initiative:

- to bootstrap a cluster;
- to join the ring, or to apply a new zone, weight, process count or set of disks;
- to rejoin after an eviction, once that is approved;
- to advance a ring change once all members are ready. Live hosts take turns by name.

`dynamo.kernel.ring.layout.layout` describes the stages of a change.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random
from typing import Any, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError, NotReady
from dynamo.kernel.gossip.swim.member import Role
from dynamo.kernel.hosts import is_first
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.membership.founding import FoundingGuard
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.layout.departure import DepartureCheck
from dynamo.kernel.membership.layout.host_processes import HostMembers
from dynamo.kernel.membership.layout.progress import FOLLOW_S, LayoutProgress, ProgressSource
from dynamo.kernel.membership.layout.proposer import BACKOFF_S, Proposer
from dynamo.kernel.membership.layout.ring_cache import RingCache
from dynamo.kernel.membership.merging.cluster_merge import ClusterMerger
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.model.receipts import TransferReceipt
from dynamo.kernel.ring.layout.layout import (
    BIRTH_BITS,
    NONE,
    Layout,
    count_hosts,
    members_on_host,
    replace_host_members,
)
from dynamo.kernel.ring.layout.paxos import AcceptorState, layout_decided_by_one_vote
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.control_messages import (
    LayoutAccept,
    LayoutLearn,
    LayoutPrepare,
    LayoutRead,
    LayoutReply,
    make_acceptor_reply,
)
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.log import make_logger
from dynamo.runtime.worker_threads import Executor

TICK_S = 0.5
"""Interval at which a node checks whether it should propose a new layout."""
IDLE_TICK_S = 10.0
"""Layout polling interval of a host's secondary processes while the ring is stable."""
LATE_S = 3.0
"""If a proposal overruns its deadline by this much, the process was paused and abandons it."""
PROPOSE_TIMEOUT_S = 3.0
"""Timeout of a layout proposal that the node makes on its own initiative."""
JOIN_STAGGER_S = 1.0
"""Delay per rank by which concurrently joining nodes stagger their proposals."""
JOIN_STAGGER_MAX_S = 10.0
STAGE_STAGGER_S = 3.0
"""Delay per rank by which hosts stagger their proposals for the next stage."""
MAY_FOLLOW = (
    "Some members may have accepted this change, so it may still happen when the ring changes "
    "next. GET /v1/cluster shows the present state."
)
"""Appended to an error if the failed change had reached the accept phase."""

LayoutBuilder = Callable[[Layout], Layout | None]
"""Builds the next layout from the current one, or returns None if no change is needed."""

log = make_logger()


class MemberView(ClusterView, ProgressSource, Protocol):
    """What the layout service needs to know of the members. `Membership` implements it."""

    def update_description(self, **changes: Any) -> None:
        """Update fields of this node's member record, and gossip the change."""


class LayoutHost(Protocol):
    """What the layout service needs of its own node. `NodeLayoutHost` implements it."""

    peers: PeerTable
    processes: HostMembers
    merger: ClusterMerger
    founding: FoundingGuard
    departure: DepartureCheck

    def may_propose(self) -> bool:
        """Return True if this node has finished startup and may propose layouts."""

    def was_reached_over_tcp(self) -> bool:
        """Return True if a member has reached this node over TCP."""

    def invite_processes(self) -> None:
        """Announce by gossip how many of this host's processes may join."""

    def layout_changed(self, out: bool, has_handed_over: bool) -> None:
        """Called after this node adopts a layout.

        `has_left` means that the node has left the ring, and `has_handed_over` that its data is
        confirmed to be on other members.
        """


class DepartureHold(Protocol):
    """Implemented by `dynamo.kernel.background.snapshot_hold.SnapshotHold`."""

    def is_active(self) -> bool: ...


class LayoutService:
    """The layout that this node uses, its votes on the next one, and its own proposals.

    `me` is this node with the zone and weight of its configuration.
    """

    _synced_for: tuple[RingMember, ...] = ()
    """The members of the latest pending ring for which this node has received all its data."""

    _ready_since: tuple[int, float] = (0, 0.0)
    """A layout version, and when it became ready to advance to the next stage."""

    _joining_since: tuple[int, float] = (0, 0.0)
    """A layout version, and when this node began waiting to propose its join under it."""

    _highest_reported: int = 0
    """The highest layout version reported by another member."""

    _storing_since: float | None = None
    """When this node began trying to persist a newer layout, or None."""

    hold: DepartureHold | None = None
    """Keeps leaving members in the ring, because the snapshot of a departed one cannot start."""

    failure_reason = ""
    """Why this node's last proposal under the present layout failed, or ""."""

    started_without_ring = False
    """True if this process allocated an actor id with no layout to tell it of a lost disk."""
    was_evicted = False
    """True if this process has used a layout that evicts it, so that purges may have skipped it."""
    _is_replacement: bool = False
    """True if this process started empty while a dead member of its name was being removed."""

    def __init__(
        self,
        me: RingMember,
        empty_ring: Ring,
        identity: NodeIdentity,
        rng: Random,
        view: MemberView,
        host: LayoutHost,
        in_thread: Executor,
    ) -> None:
        self.me = me
        self._layout_store = layout_store = identity.layout_store
        self._in_flight = identity.records.in_flight
        self._rng = rng
        self._clock = clock = identity.clock
        self._view = view
        self._host = host
        self.progress = LayoutProgress(me.name, view, self)
        self.proposer = Proposer(view, self.progress, clock)
        self.rings = RingCache(empty_ring, in_thread)
        self._bootstrap_birth = rng.getrandbits(BIRTH_BITS)
        """The lineage id to use if this node bootstraps a cluster."""
        self._bootstrap_key = rng.randbytes(32)
        """The shared key to use if this node bootstraps a cluster."""
        self._offered_lineages: set[int] = set()
        """The lineage ids of the new clusters that this node was asked to vote for."""
        self._timer: IDelayedCall | None = None
        self._busy = self._fetching = self._stopped = self._is_check_due = False
        self.layout = NONE
        self.ring = empty_ring
        """The ring that reads use."""
        self.second_ring: Ring | None = None
        """During a ring change, the other ring on which writes must also reach a quorum."""
        self.synced = self.min_layout = 0
        """`synced` is the latest layout version for which this node has received all its data.

        `min_layout` is the latest version that all live members have acknowledged. Requests routed
        by an older layout are rejected, because they could miss some owners.
        """
        self.apply(layout_store.layout)
        self._own_decision = layout_decided_by_one_vote(
            me.name, layout_store.layout, layout_store.last_vote
        )
        """A layout decided by this node's vote alone but not applied before a crash, or None. Other
        members may already use it."""
        self.acked_version = layout_store.layout.version
        """The acknowledged layout version: no local request in flight uses an older one."""

    @property
    def is_current(self) -> bool:
        """False while a layout decided before a crash is unapplied, which blocks client
        requests."""
        return self._own_decision is None or self._own_decision.order <= self.layout.order

    @property
    def may_be_read_early(self) -> bool:
        """True if peers may already read from the pending ring while this node lacks data for it.

        That happens if reads switched while this node was down.
        """
        layout = self.layout
        is_pending = layout.stage == "coming" and self.synced < layout.version
        return is_pending and self._highest_reported > layout.version

    @property
    def is_persist_stuck(self) -> bool:
        """True if this node has been unable to persist a newer layout for several seconds."""
        storing_since = self._storing_since
        return storing_since is not None and self._clock.seconds() - storing_since > FOLLOW_S

    def start(self) -> None:
        self._tick()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def check_soon(self) -> None:
        """Check in the next reactor iteration whether a new layout should be proposed."""
        if self._timer is not None and self._timer.active() and not self._is_check_due:
            self._is_check_due = True
            self._timer.reset(0)

    # Messages from other members.

    def handlers(self) -> dict[type[AnyRequest], Callable[..., PeerReply | Deferred[PeerReply]]]:
        """Return the handler of each message about layouts, for `LocalReplica.handlers`."""
        return {
            LayoutRead: lambda op: LayoutReply(self.layout),
            LayoutPrepare: lambda op: self._vote(
                op.version, lambda state: state.prepare(op.ballot)
            ),
            LayoutAccept: self._accept,
            LayoutLearn: self._learn,
        }

    def _vote(
        self, version: int, change: Callable[[AcceptorState], AcceptorState | None]
    ) -> Deferred[PeerReply]:
        if not self._layout_store.node_state.actor:
            # Without an actor this node may have lost its disk, and with it an earlier vote.
            return succeed(LayoutReply(self.layout, yes=False))
        if version == 1 and self._host.founding.must_wait:
            return succeed(LayoutReply(self.layout, yes=False))
        voting = self._layout_store.vote(version, change)
        return voting.addCallback(lambda outcome: make_acceptor_reply(self.layout, *outcome))

    def _accept(self, op: LayoutAccept) -> Deferred[PeerReply]:
        if op.value.version == 1:
            self._offered_lineages.add(op.value.birth)
        return self._vote(op.value.version, lambda state: state.add_accept(op.ballot, op.value))

    def _learn(self, op: LayoutLearn) -> Deferred[PeerReply]:
        adoption = Deferred.fromCoroutine(self.adopt(op.layout))
        return adoption.addCallback(lambda _: LayoutReply(self.layout))

    def fetch_if_newer(self, name: str, version: int) -> None:
        """Fetch the layout of a member if the member uses a later version than this node."""
        self._highest_reported = max(self._highest_reported, version)
        if version > self.layout.version and not self._fetching and not self._stopped:
            self._fetching = True
            Deferred.fromCoroutine(self._fetch_from(name))

    async def _fetch_from(self, name: str) -> None:
        try:
            await self.fetch(self._view.replica(name))
        except Exception as error:
            log.debug("The layout of {n} could not be fetched: {f}", n=name, f=error)
        self._fetching = False

    async def fetch(self, replica: Replica) -> None:
        """Fetch a peer's layout and adopt it if it is newer."""
        reply = await replica.call(LayoutRead())
        await self.adopt(reply.layout)

    async def adopt(self, layout: Layout) -> None:
        """Use a decided layout from now on, if it is later than the present one.

        Raises `NotReady` if the layout cannot be stored. The work goes on even if the caller is
        cancelled, for example because a client closed its connection. Otherwise the layout could
        be on disk without this node ever using it.
        """
        completion: Deferred[None] = Deferred()
        Deferred.fromCoroutine(self._adopt(layout)).chainDeferred(completion)
        await completion

    async def _adopt(self, layout: Layout) -> None:
        if layout.order > self.layout.order:
            await self.rings.prepare(layout)
        old_layout = self.layout
        me = self.me.name
        if layout.order <= old_layout.order or self._stopped:
            return
        self._host.merger.require_reconciled(layout.lineage)
        is_founder = not old_layout.version and layout.birth in self._offered_lineages
        self._host.merger.record_adoption(layout.lineage, is_founder=is_founder)
        # A secondary member outside the ring can be erased as a spare, so its host rather stops.
        is_forgotten = old_layout.members_of(me) == (me,) and layout.has_forgotten(me, old_layout)
        is_same_lineage = layout.descends_from(old_layout) and not is_forgotten
        # A node that has met no peer, or only empty ones, may be found by its old cluster.
        was_discovered = self.started_without_ring and not (old_layout.version or is_founder)
        has_history = was_discovered or old_layout.version > 0
        gains_data = has_history and layout.in_ring(me) and not self._has_all_data_for(layout)
        is_same_change = (
            layout.version == old_layout.version + 1 and layout.second_members == self._synced_for
        )
        if layout.members != self._synced_for and not is_same_change:
            self._synced_for = ()  # Another change of the ring may come to the same members.
        has_left = is_same_lineage and old_layout.may_hold_data(me) and not layout.may_hold_data(me)
        try:
            # A member without an actor id, or from another lineage, has lost its earlier votes.
            is_new = not self._layout_store.node_state.actor or (
                has_history and not is_same_lineage
            )
            lost_votes = is_new and layout.has_member(me)
            if self._storing_since is None:
                self._storing_since = self._clock.seconds()
            is_stored = await self._layout_store.adopt(
                layout,
                needs_refill=gains_data,
                is_emptied=has_history and not layout.descends_from(old_layout),
                has_left=has_left,
                has_lost_votes=lost_votes,
            )
            self._storing_since = None
        except Exception as error:
            raise NotReady(f"{me} cannot store a layout of the ring: {error}") from error
        if is_stored and not self._stopped:
            self._is_replacement = me in layout.removed and (lost_votes or self._is_replacement)
            self.apply(layout)
            self.advance_progress()
            is_out = self._layout_store.has_left
            has_handed_over = is_out and self._host.departure.confirm_handover(old_layout)
            self._host.layout_changed(is_out, has_handed_over)
            self.check_soon()

    def _has_all_data_for(self, layout: Layout) -> bool:
        """Return True if this node already holds all data that it owns under a newer layout.

        After three or more versions the ring may have changed and changed back, so equal members
        prove nothing.
        """
        old_layout = self.layout
        if {member.name for member in layout.members} == {self.me.name}:
            return True  # No other member has data that this node could recover.
        is_next = layout.descends_from(old_layout) and layout.version <= old_layout.version + 2
        return is_next and layout.members in (old_layout.members, self._synced_for)

    # Progress of this node and of the others.

    def report_synced(self, receipt: TransferReceipt) -> None:
        """Report that this node holds all the data it needs for the pending ring of this layout."""
        if receipt.layout_version == self.layout.version and self.layout.stage == "coming":
            self.synced = receipt.layout_version
            self._synced_for = self.layout.second_members
            self._host.departure.record_receipt()
            self.check_soon()

    def acked_layout(self, name: str) -> int:
        """Return the layout version that all requests of a member use, or 0 if it is unknown."""
        return self.progress.acked_layout(name)

    def synced_layout(self, name: str) -> int:
        """Return the latest layout version for which a member has copied all its data, or 0."""
        return self.progress.synced_layout(name)

    def is_awaited(self, name: str) -> bool:
        return self.progress.is_awaited(self.layout, name)

    def missing_members(self) -> list[str]:
        return self.progress.missing_members(self.layout)

    def waits_for(self) -> list[str]:
        return self.progress.waits_for(self.layout)

    async def propose(self, build_layout: LayoutBuilder, timeout: float) -> Layout:
        """Reach consensus on `build_layout(current layout)`, and return the layout then in force.

        `build_layout` returns None if there is nothing to do. Raises `NotReady` if there is no
        majority within `timeout` seconds, or a live member lags behind. The error says if the
        change may still take effect.
        """
        voted_version = 0

        def build_for_vote(base: Layout) -> Layout | None:
            nonlocal voted_version
            value = build_layout(base)
            voted_version = base.version + 1 if value is not None else voted_version
            return value

        try:
            return await self._propose(build_layout, build_for_vote, timeout)
        except DynamoError as error:
            error.is_rejection = not voted_version
            if voted_version > self.layout.version:
                error.args = (f"{error} {MAY_FOLLOW}",)
            raise

    async def _propose(
        self, build_layout: LayoutBuilder, build_for_vote: LayoutBuilder, timeout: float
    ) -> Layout:
        """Retry ballots until the timeout. `build_for_vote` runs just before each accept phase."""
        deadline = self._clock.seconds() + timeout
        attempts = 0

        def build_in_time(build_layout: LayoutBuilder, base: Layout) -> Layout | None:
            if self._clock.seconds() >= deadline + LATE_S:
                # The client has given up by now, and may have changed its mind.
                raise NotReady(
                    f"{self.me.name} was paused past the deadline, so it abandoned this change."
                )
            return build_layout(base)

        while True:
            if self._layout_store.has_left:
                # Its knowledge of the other members is outdated, so it must not propose anything.
                raise NotReady(f"{self.me.name} is not in the ring any more.")
            base = self.layout
            value = build_in_time(build_layout, base)
            if value is None:
                return base
            lagging_members = self.progress.lagging_members(base)
            rebuild = partial(build_in_time, build_for_vote)
            decided_layout = (
                None if lagging_members else await self.proposer.decide(base, value, rebuild)
            )
            if decided_layout is not None:
                await self.adopt(decided_layout)
                self._announce(base, decided_layout)
            if decided_layout == value:
                return value
            if self._clock.seconds() >= deadline or self._stopped:
                if lagging_members:
                    required_layout = f"layout {base.version} of the ring"
                    raise NotReady(
                        f"{', '.join(lagging_members)} must first use {required_layout}. "
                        "Try again soon."
                    )
                raise NotReady(
                    "A ring change needs a majority of the members, and too few agreed: "
                    f"{self.proposer.failure_reason}."
                )
            attempts += 1
            if decided_layout is None:
                backoff_s = self._rng.uniform(0.5, 1) * min(attempts, 5) * BACKOFF_S
                await deferLater(self._clock, backoff_s)  # type: ignore[arg-type]

    # Proposals that this node makes by itself.

    def apply(self, layout: Layout) -> None:
        self.layout = layout
        self.failure_reason = ""
        self.was_evicted |= layout.is_evicted(self.me.name)
        self.ring = self.rings.get(layout.members)
        self.second_ring = self.rings.get(layout.second_members) if layout.second_members else None
        self._layout_epoch = self._in_flight.advance_epoch()
        log.debug(
            "This node uses layout {version} ({stage}). The members are {names}",
            version=layout.version,
            stage=layout.stage,
            names=", ".join(layout.names()),
        )

    def _tick(self) -> None:
        if self._stopped or self._layout_store.has_left:
            return
        if self._host.processes.is_unwanted(self.layout):
            self.stop()
            # A disk that has lost only its layout may have data that a ring needs.
            is_spare = self.layout.version > 0 or not self._layout_store.node_state.actor
            self._host.layout_changed(True, is_spare and not self.was_evicted)
            return
        self._is_check_due = False
        self._timer = self._clock.callLater(TICK_S, self._tick)
        self.progress.track_layout(self.layout, self._clock.seconds())
        self.advance_progress()
        if not (is_first(self.me.name) or self._is_check_due) and self._is_ring_stable:
            self._timer.reset(IDLE_TICK_S)
        self._host.invite_processes()
        self.progress.log_waiting(self.layout, self._clock.seconds())
        if self._own_decision is not None and not self.is_current and not self._busy:
            Deferred.fromCoroutine(self._try_change(self.adopt(self._own_decision)))
        build_layout = None if self._busy or not self._host.may_propose() else self._next_proposal()
        if build_layout is not None:
            version = self.layout.version
            proposal = self.propose(
                lambda base: build_layout(base) if base.version == version else None,
                PROPOSE_TIMEOUT_S,
            )
            Deferred.fromCoroutine(self._try_change(proposal)).addBoth(self._on_proposal_done)

    @property
    def _is_ring_stable(self) -> bool:
        """True if this node is in a stable ring that all live members have acknowledged."""
        layout = self.layout
        is_acked = self.min_layout == self.acked_version == layout.version
        return is_acked and layout.stage == "steady" and layout.in_ring(self.me.name)

    def advance_progress(self) -> None:
        """Acknowledge the present layout once no request uses an older one. Raise `min_layout` once
        all live members have acknowledged it. Publish both by gossip."""
        layout = self.layout
        # A node that was removed never acks the layout without it, so the others refuse what it
        # still sends. An old hint of it could bring back a key whose tombstone they have purged.
        if (
            not self._layout_store.has_left
            and self.acked_version < layout.version
            and self._in_flight.has_passed(self._layout_epoch)
        ):
            self.acked_version = layout.version
        if self.min_layout < layout.version and self.progress.is_acked_by_all(layout):
            self.min_layout = layout.version
        has_actor = self._layout_store.node_state.actor != ""
        role = Role.ACTIVE if has_actor and layout.in_ring(self.me.name) else Role.JOINING
        may_be_added = is_first(self.me.name) and not self._host.processes.has_disks(layout)
        may_be_added = may_be_added and not layout.is_evicted(self.me.name)
        if layout.version and not (may_be_added or layout.has_member(self.me.name)):
            role = Role.ACTIVE  # Otherwise another joiner would add it, unchecked or incomplete.
        # A removed member says that it leaves. Otherwise others would add it again.
        role = Role.LEAVING if self._layout_store.has_left else role
        self._view.update_description(
            layout=self.acked_layout(self.me.name),
            synced=self.synced,
            role=role,
            lineage=layout.lineage,
        )

    def _next_proposal(self) -> LayoutBuilder | None:
        """Return the change that this node has to propose under the present version, or None."""
        layout = self.layout
        me = self.me
        if not is_first(me.name):
            return None
        if not layout.version:
            founders = self._host.processes.founders(is_alone=self._host.founding.founds_alone)
            return partial(self._bootstrap, founders) if founders else None
        current_members = members_on_host(layout.next_members, me.name)
        # An empty node replaces the dead member that is being removed, and stays.
        may_stay = self._is_replacement or layout.is_evicted(me.name)
        is_leaving = layout.in_ring(me.name) and not current_members and not may_stay
        desired_members = (
            current_members if is_leaving else self._host.processes.approved_members(layout)
        )
        if layout.stage != "going" and set(desired_members) != set(current_members):
            may_propose = self._check_join_turn(layout) and (
                layout.has_member(me.name) or self._host.was_reached_over_tcp()
            )
            return self._with_own_host if may_propose else None
        lost_members = self._host.processes.lost_members()
        if lost_members and layout.stage == "coming" and self._without_lost_disks(layout):
            return self._without_lost_disks
        if any(self.progress.can_drop_old_ring(layout, name) for name in lost_members):
            return Layout.finish
        is_steady = layout.stage == "steady"
        if is_steady and (retired_members := self._host.processes.retired_members(layout)):
            return lambda base: base.forget_evicted(retired_members) if base == layout else None
        if self._should_renew(layout):
            return Layout.renew
        if is_steady or (
            self.hold
            and self.hold.is_active()
            and any(map(layout.is_decommissioning, layout.names()))
        ):
            return None
        if not self.progress.can_advance(layout) or not self._check_stage_turn():
            return None
        return self._next_stage_layout

    def _should_renew(self, layout: Layout) -> bool:
        """Return True if this node may have forgotten a vote. See `Layout.renew`."""
        is_voter = layout.stage != "going" and layout.in_ring(self.me.name)
        has_lost_votes = self._layout_store.votes_lost_until > layout.version
        return is_voter and has_lost_votes and self.progress.can_agree(layout)

    def _bootstrap(self, founders: Sequence[RingMember], base: Layout) -> Layout:
        # If two separately bootstrapped clusters meet, the one that began with more hosts wins.
        birth = (count_hosts(founders) - 1 << BIRTH_BITS) + self._bootstrap_birth
        return base.bootstrap(founders, birth, self._bootstrap_key)

    def _next_stage_layout(self, base: Layout) -> Layout | None:
        """Return the layout for the next stage, or None if a member is no longer ready for it."""
        if not self.progress.can_advance(base):
            return None
        return base.switch_reads() if base.stage == "coming" else base.finish()

    def _with_own_host(self, base: Layout) -> Layout | None:
        """Return a layout that applies this host's configuration and adds all joining hosts."""
        processes = self._host.processes
        if not (own_members := processes.approved_members(base)):
            return None
        members = base.next_members
        for host_members in (own_members, *processes.joiners(base)):
            members = replace_host_members(members, *host_members)
        return base.change(members, lost=processes.lost_members())

    def _without_lost_disks(self, base: Layout) -> Layout | None:
        """Return a layout that stops waiting for disks that failed while they were being
        drained."""
        return base.change(base.next_members, lost=self._host.processes.lost_members())

    def _check_join_turn(self, layout: Layout) -> bool:
        """Return True if it is this node's turn to propose its join.

        Of several joining nodes, the first by name proposes for all. The others wait in case it
        fails.
        """
        now = self._clock.seconds()
        rank = 0
        joiners = {} if layout.has_member(self.me.name) else self._host.peers.joiners(layout)
        if joiners:
            rank = 1 + sum(m.name < self.me.name for m, is_ready in joiners.items() if is_ready)
        if self._joining_since[0] != layout.version:
            self._joining_since = (layout.version, now)
        return now >= self._joining_since[1] + min(JOIN_STAGGER_S * rank, JOIN_STAGGER_MAX_S)

    def _check_stage_turn(self) -> bool:
        """Return True if it is this host's turn, by name order, to propose the next stage."""
        now = self._clock.seconds()
        version = self.layout.version
        if self._ready_since[0] != version:
            self._ready_since = (version, now)
        live_hosts = [host for host in self.layout.hosts if self.is_awaited(host)]
        if self.me.name not in live_hosts:
            return False
        return now >= self._ready_since[1] + STAGE_STAGGER_S * live_hosts.index(self.me.name)

    def _announce(self, base: Layout, layout: Layout) -> None:
        """Send a decided layout to all live members, old and new. Gossip covers any that miss
        it."""
        for name in sorted({*base.names(), *layout.names()} - {self.me.name}):
            if self.progress.is_running(name):
                delivery = self._view.replica(name).call(LayoutLearn(layout))
                delivery.addErrback(lambda f: f.trap(DynamoError) and None)

    async def _try_change(self, change: Awaitable[object]) -> None:
        self._busy = True
        try:
            await change
        except DynamoError as error:
            self.failure_reason = str(error)
            log.info("This node could not change the ring yet, and tries again: {why}", why=error)
        finally:
            self._busy = False

    def _on_proposal_done(self, result: Any) -> Any:
        if self._storing_since is None:  # With a full disk, an immediate retry would fail too.
            self.check_soon()
        return result
