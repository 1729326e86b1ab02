"""This node's part in the agreement on the layout of the ring.

`LayoutService` holds the layout that this node uses, and votes on the next one. By itself it also
proposes a new layout for these reasons:

- to found a cluster, together with other nodes that have none;
- to join the ring, or to change the zone, weight, processes or disks of this node's host in it;
- to take the next step of a change that is under way, as soon as all members are ready.

Only the first member of a host does so. The next step is proposed by the live host of the ring
whose name comes first. If it does not do so in time, the second one does.
`dynamo.kernel.ring.layout.layout` explains the steps and what each one needs.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random
from typing import Any, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError, NotReady
from dynamo.kernel.gossip.swim.member import Role
from dynamo.kernel.hosts import is_first
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.membership.layout.host_processes import HostMembers
from dynamo.kernel.membership.layout.progress import FOLLOW_S, LayoutProgress, ProgressHost
from dynamo.kernel.membership.layout.proposer import BACKOFF_S, Proposer
from dynamo.kernel.membership.layout.ring_cache import RingCache
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.quorum.barriers import WorkInFlight
from dynamo.kernel.ring.layout.layout import (
    BIRTH_BITS,
    NONE,
    Layout,
    count_hosts,
    on_host,
    with_member,
)
from dynamo.kernel.ring.layout.paxos import AcceptorState, decided_alone
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.wire.control_messages import (
    LayoutAccept,
    LayoutLearn,
    LayoutPrepare,
    LayoutRead,
    LayoutReply,
    vote,
)
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.log import make_logger
from dynamo.runtime.worker_threads import Run

TICK_S = 0.5
"""Seconds between two checks whether there is something to propose."""
REST_S = 10.0
"""The same for a further member of a host, which proposes nothing, while the ring is at rest."""
LATE_S = 3.0
"""Seconds that the last ballot for a change may take. If it takes longer, this process was stopped
meanwhile."""
TRY_S = 3.0
"""Seconds for which a node tries to get a layout decided that no client has asked for."""
ASK_S, ASK_MAX_S = 1.0, 10.0
"""If several nodes join at once, each waits this many seconds for each one before it by name,
which may ask for all of them. The second value is the longest wait."""
YIELD_S = 3.0
"""Seconds for which each member waits for each one before it by name to propose the next step."""
MAY_FOLLOW = (
    "Some members may have accepted this change, so it may still happen when the ring changes "
    "next. GET /v1/cluster shows the present state."
)
"""Ends the error of a change that was put to the vote."""

Make = Callable[[Layout], Layout | None]
"""A function that returns the layout to propose after the given one, or None if there is nothing
to do."""

log = make_logger()


class LayoutHost(ClusterView, ProgressHost, Protocol):
    """The knowledge about the members that the layout service needs."""

    peers: PeerTable
    processes: HostMembers

    def may_take_part(self) -> bool:
        """Return True if this node has an actor and has asked all live members."""

    def is_reached(self) -> bool:
        """Return True if a member has reached this node over TCP."""

    def complete_layout(self, layout: Layout) -> Layout:
        """Return a decided layout with what members of an older release have dropped of it."""

    def invite_processes(self) -> None:
        """Tell by gossip how many processes of this node's host may take part."""

    def update_description(self, **changes: Any) -> None:
        """Change what this node publishes about itself by gossip."""

    def layout_changed(self, out: bool, has_handed_over: bool) -> None:
        """React to a new layout of this node.

        `out` is True if this node has left the ring for good. `has_handed_over` is True if the
        others surely have all its data then.
        """


class LayoutService:
    """The layout that this node uses, its votes on the next one, and its own proposals.

    `me` is this node with the zone and weight of its configuration.
    """

    _heard: int = 0
    """The latest layout version that another member has said to use."""

    _storing_since: float | None = None
    """Time since which this node has tried in vain to store a later layout, or None."""

    _is_replacement: bool = False
    """True if this process began with an empty disk, while the ring was losing a dead member of its
    name."""

    def __init__(
        self,
        me: RingMember,
        empty_ring: Ring,
        layout_store: LayoutStore,
        in_flight: WorkInFlight,
        rng: Random,
        clock: IReactorTime,
        host: LayoutHost,
        in_thread: Run,
    ) -> None:
        self.me = me
        self._layout_store = layout_store
        self._in_flight = in_flight
        self._rng = rng
        self._clock = clock
        self._host = host
        self.progress = LayoutProgress(me.name, host, self)
        self._proposer = Proposer(host, self.progress, clock)
        self.rings = RingCache(empty_ring, in_thread)
        self._birth, self._key = rng.getrandbits(BIRTH_BITS), rng.randbytes(32)
        """Random values for a cluster that this node may found: its birth and the key its members
        share."""
        self._synced_for: tuple[RingMember, ...] = ()
        """The members of the last second ring for which this node pulled all data it needs."""
        self._ready_since: tuple[int, float] = (0, 0.0)
        """A layout version, and the time since which its next step could be taken."""
        self._asks_since: tuple[int, float] = (0, 0.0)
        """A layout version, and the time since which this node wants to join the ring by it."""
        self._timer: IDelayedCall | None = None
        self._busy = self._fetching = self._stopped = self._poked = False
        self.layout = NONE
        self.ring = empty_ring
        """The ring that reads use."""
        self.second_ring: Ring | None = None
        """The second ring, whose owners must also get each write while the ring changes."""
        self.synced = self.min_layout = 0
        """`synced` is the latest layout version for which this node holds all the data it has to
        hold.

        `min_layout` is the latest version that all live members were seen to use at the same time.
        Requests by an earlier version are refused, because they could miss some of the owners.
        """
        self._take(layout_store.layout)
        self._own_decision = decided_alone(me.name, layout_store.layout, layout_store.last_vote)
        """A layout that this node has decided by its vote alone, and was killed before it used it.
        The other members may use it since. None if there is no such layout."""
        self.acked_version = layout_store.layout.version
        """The acked layout: the latest version that all requests in progress here use."""

    @property
    def is_current(self) -> bool:
        """False while this node must not serve clients, because it knows of a later layout."""
        return self._own_decision is None or self._own_decision.order <= self.layout.order

    @property
    def may_be_asked_early(self) -> bool:
        """True if other members may read by the pending ring already, and this node does not have
        all its data for it.

        The reads switch without a member that is down. When it is back, others may ask it before it
        has stored the new layout.
        """
        layout = self.layout
        is_pending = layout.stage == "coming" and self.synced < layout.version
        return is_pending and self._heard > layout.version

    @property
    def is_stuck(self) -> bool:
        """True if this node's disk has refused a later layout for seconds, or hangs."""
        since = self._storing_since
        return since is not None and self._clock.seconds() - since > FOLLOW_S

    # Start and stop.

    def start(self) -> None:
        """Start to check regularly whether there is something to propose."""
        self._tick()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def check_soon(self) -> None:
        """Check at once whether there is something to propose, because something has changed."""
        if self._timer is not None and self._timer.active() and not self._poked:
            self._poked = True
            self._timer.reset(0)

    # Messages and news from other members.

    def handlers(self) -> dict[type[AnyRequest], Callable[..., PeerReply | Deferred[PeerReply]]]:
        """Return the handler of each message about layouts, for `LocalReplica.handlers`."""
        return {
            LayoutRead: lambda op: LayoutReply(self.layout),
            LayoutPrepare: lambda op: self._vote(op.version, lambda p: p.prepare(op.ballot)),
            LayoutAccept: lambda op: self._vote(
                op.value.version, lambda p: p.add_accept(op.ballot, op.value)
            ),
            LayoutLearn: self._learn,
        }

    def _vote(
        self, version: int, change: Callable[[AcceptorState], AcceptorState | None]
    ) -> Deferred[PeerReply]:
        if not self._layout_store.node_state.actor:
            # Without an actor this node may have lost its disk, and with it an earlier vote.
            return succeed(LayoutReply(self.layout, yes=False))
        voted = self._layout_store.vote(version, change)
        return voted.addCallback(lambda said: vote(self.layout, *said))

    def _learn(self, op: LayoutLearn) -> Deferred[PeerReply]:
        adopted = Deferred.fromCoroutine(self.adopt(op.layout))
        return adopted.addCallback(lambda _: LayoutReply(self.layout))

    def layout_heard(self, name: str, version: int) -> None:
        """Fetch the layout of a member if the member uses a later version than this node."""
        self._heard = max(self._heard, version)
        if version > self.layout.version and not self._fetching and not self._stopped:
            self._fetching = True
            Deferred.fromCoroutine(self._fetch_from(name))

    async def _fetch_from(self, name: str) -> None:
        try:
            await self.fetch(self._host.replica(name))
        except Exception as error:
            log.debug("The layout of {n} could not be fetched: {f}", n=name, f=error)
        self._fetching = False

    async def fetch(self, replica: Replica) -> None:
        """Ask a peer for its layout, and take it over if it is later. Raises the errors of the
        request."""
        reply = await replica.call(LayoutRead())
        await self.adopt(reply.layout)

    async def adopt(self, layout: Layout) -> None:
        """Use a decided layout from now on, if it is later than the present one.

        Raises `NotReady` if the layout cannot be stored. The work goes on even if the caller is
        cancelled, for example because a client closed its connection. Otherwise the layout could
        be on disk without this node ever using it.
        """
        done: Deferred[None] = Deferred()
        Deferred.fromCoroutine(self._adopt(self._host.complete_layout(layout))).chainDeferred(done)
        await done

    async def _adopt(self, layout: Layout) -> None:
        if layout.order > self.layout.order:
            await self.rings.prepare(layout)
        old, me = self.layout, self.me.name
        if layout.order <= old.order or self._stopped:
            return
        same = layout.continues(old)
        gains = bool(old.version) and layout.in_ring(me) and not self._is_prepared_for(layout)
        goes_on = layout.version == old.version + 1 and layout.second_members == self._synced_for
        if layout.members != self._synced_for and not goes_on:
            self._synced_for = ()  # Another change of the ring may come to the same members.
        out = same and old.knows(me) and not layout.knows(me)
        try:
            # A node in the layout that has no actor has lost its disk, and its earlier votes with
            # it. So has a node that has founded another cluster since.
            is_new = not self._layout_store.node_state.actor or (old.version > 0 and not same)
            forgot = is_new and layout.knows(me)
            self._is_replacement = me in layout.removed and (forgot or self._is_replacement)
            if self._storing_since is None:
                self._storing_since = self._clock.seconds()
            news = await self._layout_store.adopt(layout, refill=gains, out=out, forgot=forgot)
            self._storing_since = None
        except Exception as error:
            raise NotReady(f"{me} cannot store a layout of the ring: {error}") from error
        if news and not self._stopped:
            self._take(layout)
            self.advance_progress()
            self._host.layout_changed(self._layout_store.out, old.has_handed_over(me))
            self.check_soon()

    def _is_prepared_for(self, layout: Layout) -> bool:
        """Return True if this node holds all data that it owns by a later layout.

        If not, it was probably down while the ring changed. The ring may have changed twice and be
        the same again, which takes at least three layouts. In between, other members stored files
        that this node owns now.
        """
        old = self.layout
        if {member.name for member in layout.members} == {self.me.name}:
            return True  # No other member has data that this node could recover.
        is_next = layout.continues(old) and layout.version <= old.version + 2
        return is_next and layout.members in (old.members, self._synced_for)

    # Progress of this node and of the others.

    def report_synced(self, version: int) -> None:
        """Report that this node holds all the data it needs for the pending ring of this layout."""
        if version == self.layout.version and self.layout.stage == "coming":
            self.synced, self._synced_for = version, self.layout.second_members
            self.check_soon()

    def acked_layout(self, name: str) -> int:
        """Return the layout version that all requests of a member use, or 0 if it is unknown."""
        return self.progress.acked_layout(name)

    def synced_layout(self, name: str) -> int:
        """Return the latest layout version for which a member has copied all its data, or 0."""
        return self.progress.synced_layout(name)

    def is_awaited(self, name: str) -> bool:
        """Return True if a change waits for a member, because it is up and can follow."""
        return self.progress.is_awaited(self.layout, name)

    def missing_members(self) -> list[str]:
        """Return the members that are down or blocked, and without which a change cannot go on."""
        return self.progress.missing_members(self.layout)

    def waits_for(self) -> list[str]:
        """Return sentences that say why the next step of a change is not taken yet."""
        return self.progress.waits_for(self.layout)

    async def propose(self, make: Make, patience: float) -> Layout:
        """Get the layout decided that `make` returns for the present one. Return the layout then
        in force.

        `make` returns None if there is nothing to do, and it may raise. Raises `NotReady` if too
        few members agree within `patience` seconds, or if a live member still uses an earlier
        layout. If the change may happen later nevertheless, the text of the error says so.
        """
        voted_on = 0

        def make_for_vote(base: Layout) -> Layout | None:
            nonlocal voted_on
            value = make(base)
            voted_on = base.version + 1 if value is not None else voted_on
            return value

        try:
            return await self._propose(make, make_for_vote, patience)
        except DynamoError as error:
            if voted_on > self.layout.version:
                error.args = (f"{error} {MAY_FOLLOW}",)
            raise

    async def _propose(self, make: Make, make_for_vote: Make, patience: float) -> Layout:
        """Do the work of `propose`. Call `make_for_vote` right before the members vote."""
        until, tries = self._clock.seconds() + patience, 0

        def in_time(make: Make, base: Layout) -> Layout | None:
            if self._clock.seconds() >= until + LATE_S:
                # The client has given up by now, and may have changed its mind.
                raise NotReady(
                    f"{self.me.name} did not run for a while, so it gave up this change."
                )
            return make(base)

        while True:
            if self._layout_store.out:
                # Its knowledge of the other members is outdated, so it must not propose anything.
                raise NotReady(f"{self.me.name} is not in the ring any more.")
            base = self.layout
            value = in_time(make, base)
            if value is None:
                return base
            late = self.progress.lagging_members(base)
            again = partial(in_time, make_for_vote)
            decided = None if late else await self._proposer.decide(base, value, again)
            if decided is not None:
                await self.adopt(decided)
                self._announce(base, decided)
            if decided == value:
                return value
            if self._clock.seconds() >= until or self._stopped:
                if late:
                    why = f"layout {base.version} of the ring"
                    raise NotReady(f"{', '.join(late)} must first use {why}. Try again soon.")
                raise NotReady(
                    "Most members of the ring have to agree to change it, and too few did: "
                    f"{self._proposer.why}."
                )
            tries += 1
            if decided is None:
                wait = self._rng.uniform(0.5, 1) * min(tries, 5) * BACKOFF_S
                await deferLater(self._clock, wait)  # type: ignore[arg-type]

    # Proposals that this node makes by itself.

    def _take(self, layout: Layout) -> None:
        self.layout = layout
        self.ring = self.rings.get(layout.members)
        self.second_ring = self.rings.get(layout.second_members) if layout.second_members else None
        self._mark = self._in_flight.mark_moment()
        log.debug(
            "This node uses layout {version} ({stage}). The members are {names}",
            version=layout.version,
            stage=layout.stage,
            names=", ".join(layout.names()),
        )

    def _tick(self) -> None:
        if self._stopped or self._layout_store.out:
            return
        if self._host.processes.is_unwanted(self.layout):
            self.stop()
            # A disk that has lost only its layout may have data that a ring needs.
            is_spare = self.layout.version > 0 or not self._layout_store.node_state.actor
            self._host.layout_changed(True, is_spare)
            return
        self._poked = False
        self._timer = self._clock.callLater(TICK_S, self._tick)
        self.progress.follow(self.layout, self._clock.seconds())
        self.advance_progress()
        if not (is_first(self.me.name) or self._poked) and self._is_at_rest:
            self._timer.reset(REST_S)
        self._host.invite_processes()
        self.progress.log_waiting(self.layout, self._clock.seconds())
        if self._own_decision is not None and not self.is_current and not self._busy:
            Deferred.fromCoroutine(self._try_change(self.adopt(self._own_decision)))
        make = None if self._busy or not self._host.may_take_part() else self._wanted()
        if make is not None:
            proposed = Deferred.fromCoroutine(self._try_change(self.propose(make, TRY_S)))
            proposed.addBoth(self._proposed)

    @property
    def _is_at_rest(self) -> bool:
        """True if the ring has this node and does not change, and all members know that."""
        layout = self.layout
        is_known = self.min_layout == self.acked_version == layout.version
        return is_known and layout.stage == "steady" and layout.in_ring(self.me.name)

    def advance_progress(self) -> None:
        """Acknowledge the present layout once no request uses an older one. Raise `min_layout` once
        all live members have acknowledged it. Publish both by gossip."""
        layout = self.layout
        # A node that was removed never acks the layout without it, so the others refuse what it
        # still sends. An old hint of it could bring back a key whose tombstone they have purged.
        if (
            not self._layout_store.out
            and self.acked_version < layout.version
            and self._in_flight.has_passed(self._mark)
        ):
            self.acked_version = layout.version
        if self.min_layout < layout.version and self.progress.is_acked_by_all(layout):
            self.min_layout = layout.version
        named = self._layout_store.node_state.actor != ""
        role = Role.ACTIVE if named and layout.in_ring(self.me.name) else Role.JOINING
        may_be_added = is_first(self.me.name) and not self._host.processes.has_disks(layout)
        if layout.version and not (may_be_added or layout.knows(self.me.name)):
            role = Role.ACTIVE  # Otherwise another joiner would add it as a host with one process.
        # A removed member says that it leaves. Otherwise others would add it again.
        role = Role.LEAVING if self._layout_store.out else role
        self._host.update_description(
            layout=self.acked_layout(self.me.name), synced=self.synced, role=role
        )

    def _wanted(self) -> Make | None:
        """Return the change that this node has to propose now, or None."""
        layout, me = self.layout, self.me
        if not is_first(me.name):
            return None
        if not layout.version:
            founders = self._host.processes.founders()
            return partial(self._found_cluster, founders) if founders else None
        mine = on_host(layout.next_members, me.name)
        # An empty node replaces the dead member that is being removed, and stays.
        leaving = layout.in_ring(me.name) and not mine and not self._is_replacement
        own = mine if leaving else self._host.processes.own_members(layout)
        if layout.stage != "going" and set(own) != set(mine):
            may = self._may_ask_now(layout) and (layout.knows(me.name) or self._host.is_reached())
            return (lambda base: self._with_own_host(base, layout.version)) if may else None
        lost = self._host.processes.lost_members()
        if lost and layout.stage == "coming" and self._without_lost(layout, layout.version):
            return lambda base: self._without_lost(base, layout.version)
        if any(self.progress.can_drop_old_ring(layout, name) for name in lost):
            return lambda base: base.finish() if base.version == layout.version else None
        if layout.stage == "steady":
            # This node may have forgotten a vote on the next version. If that version repeats the
            # present ring, the node can vote on the one after it as usual.
            if self._layout_store.forgot_until > layout.version and self.progress.can_agree(layout):
                return lambda base: base.renew() if base.version == layout.version else None
            return None
        if not self.progress.can_advance(layout) or not self._is_next_proposer():
            return None
        return lambda base: self._next_step(base, layout.version)

    def _found_cluster(self, founders: Sequence[RingMember], base: Layout) -> Layout | None:
        # If two clusters meet that were founded separately, the one with more founders counts.
        birth = (count_hosts(founders) - 1 << BIRTH_BITS) + self._birth
        return None if base.version else base.found_cluster(founders, birth, self._key)

    def _next_step(self, base: Layout, version: int) -> Layout | None:
        """Return the next step of a change, or None if a member is not ready for it.

        A member that was down may be back since the last look.
        """
        if base.version != version or not self.progress.can_advance(base):
            return None
        return base.switch_reads() if base.stage == "coming" else base.finish()

    def _with_own_host(self, base: Layout, version: int) -> Layout | None:
        """Return the layout that has this host as it is configured, and all others that want to
        join."""
        processes = self._host.processes
        if base.version != version or not (own := processes.own_members(base)):
            return None
        members = base.next_members
        for host in (own, *processes.joiners(base)):
            members = with_member(members, *host)
        return base.change(members, lost=processes.lost_members())

    def _without_lost(self, base: Layout, version: int) -> Layout | None:
        """Return the layout that waits no longer for disks that were lost while they left."""
        lost = self._host.processes.lost_members()
        return base.change(base.next_members, lost=lost) if base.version == version else None

    def _may_ask_now(self, layout: Layout) -> bool:
        """Return True if this node may ask now to join the ring.

        If several nodes join at once, the first by name asks for all of them. It waits a while
        before, so that it can hear of the others. The next ones wait longer, in case the first one
        fails.
        """
        now, rank = self._clock.seconds(), 0
        joiners = {} if layout.knows(self.me.name) else self._host.peers.joiners(layout)
        if joiners:
            rank = 1 + sum(m.name < self.me.name for m, ready in joiners.items() if ready)
        if self._asks_since[0] != layout.version:
            self._asks_since = (layout.version, now)
        return now >= self._asks_since[1] + min(ASK_S * rank, ASK_MAX_S)

    def _is_next_proposer(self) -> bool:
        """Return True if this node has to take the next step, because no live member before it by
        name did."""
        now, version = self._clock.seconds(), self.layout.version
        if self._ready_since[0] != version:
            self._ready_since = (version, now)
        there = [host for host in self.layout.hosts if self.is_awaited(host)]
        if self.me.name not in there:
            return False
        return now >= self._ready_since[1] + YIELD_S * there.index(self.me.name)

    def _announce(self, base: Layout, layout: Layout) -> None:
        """Send the new layout to the live members of both layouts. Those that miss it hear of it
        by gossip."""
        for name in sorted({*base.names(), *layout.names()} - {self.me.name}):
            if self.progress.is_running(name):
                told = self._host.replica(name).call(LayoutLearn(layout))
                told.addErrback(lambda f: f.trap(DynamoError) and None)

    async def _try_change(self, change: Awaitable[object]) -> None:
        self._busy = True
        try:
            await change
        except DynamoError as error:
            log.info("This node could not change the ring yet, and tries again: {why}", why=error)
        finally:
            self._busy = False

    def _proposed(self, result: Any) -> Any:
        if self._storing_since is None:  # With a full disk, the next try would fail at once too.
            self.check_soon()
        return result
