"""The handshake that makes a live member usable (`PeerHealth`).

Gossip shows only that a member is up. The handshake, over HTTP, synchronises bucket metadata and
reveals whether the member stores hints for this node. It runs when a member appears, after a failed
request, and when this node may be stale.

Metadata that a full or stalled disk cannot store is held in memory, so that a revoked access key is
still rejected.
"""

from functools import partial
from typing import Protocol

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import (
    DynamoError,
    NotReady,
    PeerProtocolError,
    PeerUnreachable,
)
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord
from dynamo.kernel.interfaces import Peer
from dynamo.kernel.membership.peer_health import HealthObservation, PeerHealth
from dynamo.kernel.membership.peer_table import PeerState, PeerTable
from dynamo.kernel.membership.protocol_versions import ProtocolVersionTracker
from dynamo.kernel.replica.bucket_sync import BucketSync
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import make_logger
from dynamo.runtime.locks import Semaphore

RETRY_S = 0.5
"""Seconds until a failed handshake is tried again."""
POLL_S = 0.25
"""Polling interval for a member that stores hints for this node or has no actor id yet."""
MIN_DELAY_S = 0.001
"""Smallest meaningful delay. Anything less is a rounding error."""
SUSPECT_S = 1.0
"""Minimum time for which a member is suspected after a failed request."""
UNREACHABLE_AFTER = 3
"""Time without a TCP response until a member is unreachable, as a multiple of the timeout."""
BLOCKED_POLL_S = 5.0
"""Handshake interval while a member blocks a ring change, or bucket metadata is unpersisted."""
RECOVERY_POLL_S = 30.0
"""Handshake interval while a member recovers its data. Gossip does not tell when that ends."""
CONCURRENCY = 64
"""Maximum concurrent handshakes, which bounds connections at startup in a large cluster."""

log = make_logger()


class HandshakeListener(Protocol):
    """Callbacks for handshake results. `Membership` implements them."""

    @property
    def awaits_cluster(self) -> bool:
        """True until this node has a layout and an actor id."""

    def admit(self, hello: NodeInfo) -> bool:
        """Compare the peer's standing with this node's. Return False if its cluster is another."""

    async def learn_layout(self, replica: Peer, hello: NodeInfo) -> None:
        """Adopt the peer's layout if it is newer."""

    def record_sync(self, name: str) -> None:
        """Record that this node has merged the member's current bucket metadata."""

    def update_readiness(self, peer: PeerState | None) -> None:
        """Re-evaluate readiness after a change of one member, or of any if `peer` is None."""

    def notify_watchers(self, name: str) -> None:
        """Notify watchers that a member has completed its handshake or become unreachable."""

    def report_unreachable(self, name: str) -> None:
        """Notify a member over UDP that its TCP port is unreachable."""

    def report_refused(self, peer: PeerState) -> None:
        """Handle a member that has turned out to share no protocol version with this node."""


@attrs.define(eq=False, repr=False, slots=False)
class Handshakes:
    """Schedules and runs this node's handshakes with all members."""

    local_info: NodeInfo
    _peers: PeerTable
    _protocol: ProtocolVersionTracker
    _buckets: BucketTable
    _clock: IReactorTime
    _timeout: float
    _host: HandshakeListener
    _stopped: bool = False
    _slots: Semaphore = attrs.field(factory=lambda: Semaphore(CONCURRENCY))

    def stop(self) -> None:
        self._stopped = True

    def update_member(self, member: MemberRecord, *, appeared: bool) -> PeerState:
        """Apply a gossip update to the peer table, and start a handshake if one is needed."""
        # After the stop, no handshake would restore what an appearance resets.
        peer = self._peers.update_member(member, appeared=appeared and not self._stopped)
        # A member that has refuted a suspicion needs a new handshake.
        is_cleared = peer.health is PeerHealth.SUSPECTED and member.liveness is Liveness.ALIVE
        has_changed = is_cleared or peer.is_missing_actor or peer.has_other_disks
        if member.is_running and (has_changed or not peer.health.has_handshake):
            self.ensure_handshake(peer)
        return peer

    def record_failure(self, peer: PeerState) -> None:
        """Mark a member as suspected because a request to it failed."""
        peer.suspected_until = self._clock.seconds() + SUSPECT_S
        if peer.health is PeerHealth.READY:
            self._peers.apply(peer, HealthObservation.FAILED)
            self._schedule(peer, SUSPECT_S)

    def expect_hints_from_all(self) -> None:
        """Re-check every member for hints, which any may have stored while this node was
        suspected."""
        for peer in self._peers.by_name.values():
            peer.handshake_attempted = peer.stopped_without_hints = False
            self._peers.update_hint_holder(peer)
        self.repeat_all()
        self._host.update_readiness(None)

    def repeat_all(self) -> None:
        """Start a fresh handshake with every live member. Responses already in flight may be
        stale."""
        for peer in self._peers.by_name.values():
            peer.invalidations += 1
            self._peers.unmerged.add(peer.member.name)
            if peer.health.receives_requests:
                self._peers.awaiting_handshake.add(peer.member.name)
                self.ensure_handshake(peer)

    def ensure_handshake(self, peer: PeerState) -> Deferred[None]:
        """Start or join a handshake with a member. The result fires even if the handshake fails."""
        if peer.handshake is None and not self._stopped:
            handshake: Deferred[None] = Deferred()
            attempt = self._slots.run(self._start_handshake, peer)
            attempt.addErrback(
                lambda f: log.failure("A handshake with a member failed unexpectedly", failure=f)
            )
            attempt.addCallback(handshake.callback)
            peer.handshake = None if handshake.called else handshake
        completion: Deferred[None] = Deferred()
        if peer.handshake is None:
            completion.callback(None)
        else:
            peer.handshake.addCallback(lambda _: completion.callback(None))
        return completion

    def _start_handshake(self, peer: PeerState) -> Deferred[None]:
        if self._stopped:  # The node may have stopped while the handshake waited.
            return succeed(None)
        return Deferred.fromCoroutine(self._shake_hands(peer))

    async def _shake_hands(self, peer: PeerState) -> None:
        name = peer.member.name
        appearances = peer.appearances
        invalidations = peer.invalidations
        retry_s = None
        old_health = peer.health
        try:
            hello = await self._fetch_hello(peer)
            await self._host.learn_layout(peer.replica, hello)
            await self._protocol.update_from_hello(hello)
            note_update = partial(self._note_update, name)
            sync = BucketSync(self._buckets, peer.replica, self._clock, note_update)
            buckets_differ = self._buckets.digest() != hello.buckets
            if buckets_differ:
                await sync.pull()
            # Readiness must not wait for the push.
            self._peers.ahead.discard(name)
            if peer.invalidations == invalidations:
                if peer.appearances == appearances and self._peers.by_name.get(name) is peer:
                    self._peers.unmerged.discard(name)
                self._host.record_sync(name)
            await sync.push()
            peer.info = hello
            peer.is_silent = False
            peer.failure = ""
            self._peers.bump_revision(peer)
            if peer.appearances == appearances:
                old_health = peer.health
                retry_s = self._record_success(peer, hello)
        except DynamoError as error:
            log.debug("The handshake with {name} failed: {why}", name=name, why=error)
            peer.is_silent = isinstance(error, PeerUnreachable) and error.sent
            peer.failure = str(error)
            retry_s = RETRY_S if peer.is_running else None
        finally:
            is_current = self._end_attempt(peer, name, appearances, invalidations)
            if not is_current and peer.is_running:
                retry_s = 0.0
        self._host.update_readiness(peer)
        if peer.health is not old_health and (
            peer.is_unusable or (peer.health.has_handshake and not old_health.has_handshake)
        ):
            self._host.notify_watchers(name)
        if retry_s is not None:
            self._schedule(peer, retry_s)

    def _end_attempt(
        self, peer: PeerState, name: str, appearances: int, invalidations: int
    ) -> bool:
        """End a handshake, given the counters at its start. Return False if it is outdated."""
        peer.handshake = None
        self._peers.ahead.discard(name)  # The pull may have failed.
        # If this node was suspected meanwhile, the member may have stored more hints.
        peer.handshake_attempted = peer.invalidations == invalidations
        # If the member came back during the handshake, that is repeated too.
        is_current = peer.handshake_attempted and peer.appearances == appearances
        # A member that changed its address needs a separate handshake.
        if self._peers.by_name.get(name) is peer and (
            is_current or not peer.health.receives_requests
        ):
            self._peers.awaiting_handshake.discard(name)
        self._peers.update_hint_holder(peer)
        return is_current

    def _note_update(self, name: str) -> None:
        # A member that was merged before has only changes that are still being delivered.
        if name in self._peers.unmerged:
            self._peers.ahead.add(name)

    async def _fetch_hello(self, peer: PeerState) -> NodeInfo:
        """Fetch a member's `NodeInfo`. Raise `PeerProtocolError` if it is incompatible with this
        cluster."""
        started_at = self._clock.seconds()
        appearances = peer.appearances
        try:
            hello = await peer.replica.hello(self._timeout, requester=self._peers.name)
        except PeerUnreachable:
            if peer.appearances != appearances:
                peer.suspected_until = 0.0  # The request predates the member's return.
            elif peer.is_running:
                self._record_no_response(peer, started_at)
            raise
        peer.hello_times = (started_at, self._clock.seconds())
        peer.failing_since = None
        if peer.info is not None:  # The rest of the answer counts only if the handshake succeeds.
            peer.info = replace(peer.info, time=hello.time)
        if peer.is_running:
            peer.stopped_without_hints = False
        peer.reported_blocker = hello.moved.blocker
        peer.testimony = hello.testimony
        self._judge_hello(peer, hello)
        if peer.problem:
            raise PeerProtocolError(peer.member.name, peer.problem)
        if peer.outdated_reason:
            raise NotReady(peer.outdated_reason)
        return hello

    def _judge_hello(self, peer: PeerState, hello: NodeInfo) -> None:
        """Set a member's problem and health from its response."""
        mismatch = self._check_compatibility(peer, hello)
        peer.problem = mismatch or self._protocol.incompatibility_reason(
            hello, self.local_info.version
        )
        peer.outdated_reason = "" if peer.problem else hello.outdated
        if peer.outdated_reason:
            self._peers.apply(peer, HealthObservation.FOUND_OUTDATED)
        elif mismatch or not peer.problem:
            self._peers.apply(peer, HealthObservation.RESPONDED)
        elif peer.is_running and not peer.is_refused:
            self._peers.apply(peer, HealthObservation.FOUND_INCOMPATIBLE)
            self._host.report_refused(peer)

    def _record_no_response(self, peer: PeerState, sent_at: float) -> None:
        """Record that a member did not respond to `hello`."""
        now = self._clock.seconds()
        if peer.failing_since is None:
            peer.failing_since = sent_at
        self._peers.apply(peer, HealthObservation.FAILED)
        if peer.member.liveness is not Liveness.ALIVE:
            return  # The process may be gone, which is for gossip to decide.
        if now - peer.failing_since >= UNREACHABLE_AFTER * self._timeout:
            self._peers.apply(peer, HealthObservation.TIMED_OUT)
        if not peer.health.has_handshake:
            self._host.report_unreachable(peer.member.name)

    def _record_success(self, peer: PeerState, hello: NodeInfo) -> float | None:
        """Record a successful handshake. Return the delay until the next one, or None."""
        suspect_s = peer.suspected_until - self._clock.seconds()
        observations = [HealthObservation.HANDSHAKE_DONE]
        if suspect_s <= 0 and peer.member.liveness is Liveness.ALIVE:
            observations.append(HealthObservation.CLEARED)
        self._peers.apply(peer, *observations)
        if hello.hints.get(self._peers.name, 0) or peer.is_missing_actor:
            return POLL_S
        if self._host.awaits_cluster and not hello.layout:
            return POLL_S  # The member may found a cluster, or lose one of its seeds.
        if suspect_s > 0:
            return max(suspect_s, MIN_DELAY_S)
        is_blocked = self._buckets.uncommitted or hello.moved.blocker
        if is_blocked or self._peers.has_foreign_files(hello.name):
            return BLOCKED_POLL_S
        return None if hello.refill is None else RECOVERY_POLL_S

    def _check_compatibility(self, peer: PeerState, hello: NodeInfo) -> str:
        local_info = self.local_info
        if hello.name != peer.member.name:
            return f"answers as {hello.name!r}"
        if hello.cluster_name != local_info.cluster_name:
            return f"belongs to cluster {hello.cluster_name!r}, not to {local_info.cluster_name!r}"
        if not self._host.admit(hello):
            return "belongs to another cluster of the same name"
        if hello.partitions != local_info.partitions:
            return (
                f"has cluster.partitions {hello.partitions} and this node {local_info.partitions}; "
                "they must be equal on all nodes"
            )
        return ""

    def _schedule(self, peer: PeerState, delay_s: float) -> None:
        """Schedule a handshake within `delay_s`, using at most one timer per member."""
        timer = peer.timer
        if timer is not None and timer.active():
            if timer.getTime() > self._clock.seconds() + delay_s:
                timer.reset(delay_s)
        elif not self._stopped:
            peer.timer = self._clock.callLater(delay_s, self._repeat_handshake, peer)

    def _repeat_handshake(self, peer: PeerState) -> None:
        if self._peers.by_name.get(peer.member.name) is peer and peer.is_running:
            self.ensure_handshake(peer)
