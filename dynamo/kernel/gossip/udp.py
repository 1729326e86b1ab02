"""Drives a `SwimMachine` with a UDP socket and a timer, and executes its effects in order.

A new incarnation must be durable before any later message is sent. Meanwhile, datagrams are queued,
and state exchanges report the last persisted incarnation. The machine's timer is also suspended, or
it would suspect members for ignoring pings that were never sent.
"""

import socket
import struct
import sys
from collections import Counter, deque
from contextlib import suppress
from typing import Any, Protocol

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import DatagramProtocol
from twisted.internet.udp import Port
from twisted.python.failure import Failure

from dynamo.kernel.gossip.datagram_codec import NUMBER_MAX, BadDatagram, GossipCodec
from dynamo.kernel.gossip.resolver import Resolver
from dynamo.kernel.gossip.swim.effects import (
    ClusterMet,
    Effect,
    GossipStopped,
    MemberChanged,
    OperatorNotice,
    PersistIncarnation,
    PersistMembers,
    ProbeByStream,
    ReminderEnded,
    ReminderReceived,
    SendDatagram,
    StartPushPull,
)
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import MemberId
from dynamo.kernel.gossip.swim.messages import KINDS, State
from dynamo.kernel.gossip.swim.probing import ProbeOutcome
from dynamo.kernel.gossip.swim.state import NEVER
from dynamo.log import RetryFailureLogger, make_logger
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.runtime.stalls import timed

PENDING_MAX = 1000
"""Maximum number of effects queued behind a disk write. Beyond it, expendable ones are dropped."""

READ_BATCH_MAX = 100
"""Number of datagrams read before yielding to the reactor."""

PERSIST_RETRY_S = 1.0
"""Retry delay after failing to persist the incarnation."""

MUTE_S = 0.3
"""Time for which a disk write must block gossip before `is_mute` becomes true."""

SO_MEMINFO = 55
"""A Linux socket option missing from Python. Its ninth field counts receive buffer drops."""

log = make_logger()


class GossipHost(Protocol):
    """The storage, peer HTTP and event callbacks that gossip requires from the node."""

    def save_incarnation(self, incarnation: int) -> Deferred[None]:
        """Store the incarnation. The result fires when it is on disk."""

    def save_members(self, effect: PersistMembers) -> None:
        """Store the known members soon, for the next start."""

    def probe(self, effect: ProbeByStream) -> Deferred[ProbeOutcome]:
        """Probe a member over peer HTTP."""

    def exchange_state(self, effect: StartPushPull, state: State) -> Deferred[State]:
        """Send a full state over peer HTTP. The result fires with the peer's state."""

    def silence_grace_s(self) -> float:
        """Return for how long a live member may be silent because the whole cluster is busy."""

    def member_changed(self, effect: MemberChanged) -> None:
        """Handle a change in a member's state."""

    def cluster_met(self, effect: ClusterMet) -> None:
        """Decide whether this node merges with another cluster."""

    def log_notice(self, effect: OperatorNotice) -> None:
        """Log an event that an operator should see."""

    def handle_reminder(self, effect: ReminderReceived) -> None:
        """Handle a peer's notification that this node has missed a change."""

    def gossip_stopped(self, effect: GossipStopped) -> None:
        """Handle the termination of gossip."""


class GossipProtocol(DatagramProtocol):
    """The UDP adapter for a `SwimMachine`. `clock` is the reactor, which also resolves names."""

    noisy = False

    def __init__(
        self, swim: SwimMachine, codec: GossipCodec, clock: INodeReactor, host: GossipHost
    ) -> None:
        self.swim = swim
        self._codec = codec
        self._clock = clock
        self._host = host
        self.resolver = Resolver(clock)
        self._pending: deque[Effect] = deque()
        self._persisting = False
        self._persist_fault = RetryFailureLogger(
            log, "The incarnation cannot be stored. This node sends no gossip until it can: {why}"
        )
        self._stopped = False
        self._batch_count = 0
        self._durable_record = swim.me
        """This node's member record as of its last persisted incarnation."""
        self._timer: IDelayedCall | None = None
        self.packets: Counter[tuple[str, str]] = Counter()
        """Number of datagrams by direction ("in" or "out") and kind of message."""
        self.bytes: Counter[str] = Counter()
        """Number of bytes by direction."""
        self.dropped: Counter[str] = Counter()
        """Number of dropped messages by reason."""
        self.last_contact: dict[str, float] = {}
        """Time at which each member last sent a message."""
        self.is_flooded = False
        """True if more datagrams arrive than this node can read, so that some get lost."""
        self._was_losing = False
        self._reminders: dict[int, Deferred[None]] = {}
        """Pending missed-change notifications, by request number."""
        self._reminder_count = 0
        self._persisting_since: float | None = None
        """When sending became blocked on a disk write; None if not blocked."""

    @property
    def pending_count(self) -> int:
        """The number of effects that wait for the disk."""
        return len(self._pending)

    @property
    def is_mute(self) -> bool:
        """True if a failing or hung disk blocks gossip, so this node cannot refute suspicions."""
        return self.mute_s > MUTE_S

    @property
    def mute_s(self) -> float:
        """How long gossip has been blocked on a disk write."""
        blocked_since = self._persisting_since
        return 0.0 if blocked_since is None else self._clock.seconds() - blocked_since

    # Events.

    def startProtocol(self) -> None:
        transport: Any = self.transport
        self.resolver.own_ip = transport.getHost().host

    def join(self, seeds: list[str], *, is_complete: bool = True) -> None:
        """Start gossiping. The port must already be open."""
        self.execute(self.swim.join(self._clock.seconds(), seeds, is_complete=is_complete))

    def update_seeds(self, seeds: list[str], *, is_complete: bool) -> None:
        """Replace the addresses of the seeds (`SwimMachine.update_seeds`)."""
        now = self._clock.seconds()
        self.execute(self.swim.update_seeds(now, seeds, is_complete=is_complete))

    def contact_merge_seeds(self) -> None:
        self.execute(self.swim.contact_merge_seeds(self._clock.seconds()))

    def admit_cluster(self, lineage: int, address: str) -> None:
        self.execute(self.swim.admit_cluster(self._clock.seconds(), lineage, address))

    def refuse_node(self, address: str) -> None:
        self.execute(self.swim.refuse_node(self._clock.seconds(), address))

    def announce_stop(self) -> None:
        """Announce a graceful shutdown, then call `GossipHost.gossip_stopped`."""
        self.execute(self.swim.announce_stop(self._clock.seconds()))

    def stop(self) -> None:
        """Stop immediately, without notifying peers."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._pending.clear()
        self._stopped = True

    @timed
    def datagramReceived(self, datagram: bytes, addr: Any) -> None:
        self._batch_count += 1
        if self._batch_count >= READ_BATCH_MAX:
            self._batch_count = 0
            self._yield_to_reactor()
        self.bytes["in"] += len(datagram)
        try:
            message = self._codec.decode(datagram)
        except BadDatagram as error:
            self.dropped[error.reason] += 1
            return
        self.packets["in", KINDS[type(message)]] += 1
        if self._stopped:
            return
        now = self._clock.seconds()
        member = self.swim.member(message.origin.name)
        sender = self.resolver.reply_address(addr, None if member is None else member.address)
        self.execute(self.swim.receive(now, sender, message))
        self._record_contact(message.origin, now)

    def receive_state(self, remote: State, peer_address: str | None) -> None:
        """Merge a peer's full state. `peer_address` is None if the peer initiated the exchange."""
        now = self._clock.seconds()
        self.execute(self.swim.receive_state(now, remote, peer_address))
        self._record_contact(remote.origin, now)

    def state(self, address: str | None = None) -> State:
        """Return `SwimMachine.state`, with this node's last persisted incarnation."""
        state = self.swim.state(address)
        durable_record = self._durable_record
        if state.origin.incarnation == durable_record.incarnation:
            return state
        origin = MemberId(durable_record.name, durable_record.identity, durable_record.incarnation)
        return msgspec.structs.replace(
            state, origin=origin, members=(durable_record, *state.members[1:])
        )

    def report_request(self, name: str, ok: bool) -> None:
        """Feed the outcome of a peer request to the failure detector."""
        self.execute(self.swim.report_request(self._clock.seconds(), name, ok))

    def remind(self, name: str) -> Deferred[None]:
        """Notify a member that it has missed a change (`dynamo.kernel.gossip.swim.reminders`).

        The result fires on acknowledgement, or after the member is suspected and the retries end.
        """
        self._reminder_count += 1
        number = self._reminder_count % NUMBER_MAX + 1
        completion = self._reminders[number] = Deferred()
        # The machine's own timers are suspended while the local disk hangs.
        completion.addTimeout(
            2 * self.swim.reminder_timeout_s, self._clock, lambda result, seconds: None
        )
        completion.addBoth(self._forget_reminder, number)
        self.execute(self.swim.remind(self._clock.seconds(), name, number))
        return completion

    def _forget_reminder(self, result: Any, number: int) -> Any:
        del self._reminders[number]
        return result

    def report_unreachable(self, name: str) -> None:
        """Tell a member that this node cannot reach its TCP port."""
        self.execute(self.swim.report_unreachable(self._clock.seconds(), name))

    def update_description(self, **changes: Any) -> None:
        """Update fields of this node's member record, and gossip the change."""
        self.execute(self.swim.update_description(self._clock.seconds(), **changes))

    def count_lost_datagrams(self) -> None:
        """Poll the socket's drop counter and update `is_flooded`. Call periodically.

        A flood requires drops in two consecutive polls, since a process pause also causes drops.
        """
        overflows = _count_dropped_datagrams(self.transport)
        is_losing = overflows > self.dropped["overflow"]
        self.is_flooded = is_losing and self._was_losing
        self._was_losing = is_losing
        self.dropped["overflow"] = overflows

    def _yield_to_reactor(self) -> None:
        """Yield to the reactor before reading more datagrams.

        Twisted reads up to 256 KiB per event, which a flood of empty datagrams never reaches.
        """
        port = self.transport
        if isinstance(port, Port):
            port.maxThroughput = 0
            self._clock.callLater(0, setattr, port, "maxThroughput", Port.maxThroughput)

    # Effect execution.

    def _record_contact(self, origin: MemberId, now: float) -> None:
        if self.swim.member(origin.name) is not None:
            self.last_contact[origin.name] = now

    def execute(self, effects: list[Effect]) -> None:
        if self._stopped:
            return
        for effect in effects:
            if isinstance(effect, ReminderReceived):
                self._host.handle_reminder(effect)  # Bypass the queue, which a failing disk blocks.
                continue
            is_essential = isinstance(effect, PersistIncarnation | MemberChanged | GossipStopped)
            if is_essential or len(self._pending) < PENDING_MAX:
                self._pending.append(effect)
            else:
                self.dropped["unsendable"] += 1
        self._drain()

    def _drain(self) -> None:
        while self._pending and not self._persisting:
            effect = self._pending.popleft()
            try:
                self._run_effect(effect)
            except Exception:
                log.failure("A step of the gossip protocol failed")
        self._set_timer()

    def _run_effect(self, effect: Effect) -> None:
        match effect:
            case SendDatagram():
                self._send(effect)
            case PersistIncarnation():
                self._persisting = True
                if self._persisting_since is None:
                    self._persisting_since = self._clock.seconds()
                saving = self._host.save_incarnation(effect.incarnation)
                saving.addBoth(self._on_persisted, effect)
            case PersistMembers():
                self._host.save_members(effect)
            case ProbeByStream():
                probe = self._host.probe(effect)
                probe.addCallback(self._on_tcp_outcome, effect.number)
                probe.addErrback(_log_failure)
            case StartPushPull():
                exchange = self._host.exchange_state(effect, self.state(effect.address))
                exchange.addCallbacks(
                    self.receive_state, lambda _: None, callbackArgs=(effect.address,)
                )
                exchange.addErrback(_log_failure)
            case MemberChanged():
                self._host.member_changed(effect)
            case ClusterMet():
                self._host.cluster_met(effect)
            case OperatorNotice():
                self._host.log_notice(effect)
            case ReminderEnded() if effect.number in self._reminders:
                self._reminders[effect.number].callback(None)
            case GossipStopped():
                self._host.gossip_stopped(effect)

    def _send(self, effect: SendDatagram) -> None:
        destination = self.resolver.resolve_cached(effect.address)
        if destination is None:
            return  # Not resolved yet; treat as packet loss.
        datagram = self._codec.encode(effect.message)
        self.packets["out", KINDS[type(effect.message)]] += 1
        self.bytes["out"] += len(datagram)
        transport: Any = self.transport
        try:
            transport.write(datagram, destination)
        except (OSError, ValueError, OverflowError) as error:
            # Unusable port or address family; treat as packet loss.
            self.dropped["unsendable"] += 1
            log.debug("A datagram to {to} could not be sent: {why}", to=effect.address, why=error)

    def _on_tcp_outcome(self, outcome: ProbeOutcome, number: int) -> None:
        self.execute(self.swim.stream_probe_ended(self._clock.seconds(), number, outcome))

    def _on_persisted(self, failure: Failure | None, effect: PersistIncarnation) -> None:
        """Resume sending once the incarnation is durable, or schedule a retry."""
        if not isinstance(failure, Failure):
            self._persist_fault.record_success()
            self._persisting_since = None
            if self.swim.me.incarnation == effect.incarnation:
                self._durable_record = self.swim.me
            self._resume()
        elif not self._stopped:
            self._persist_fault.record_failure(failure)
            self._pending.appendleft(effect)
            self._clock.callLater(PERSIST_RETRY_S, self._resume)

    def _resume(self) -> None:
        self._persisting = False
        if not self._stopped:
            self._drain()

    def _set_timer(self) -> None:
        wake_at = NEVER if self._persisting else self.swim.wake_at
        now = self._clock.seconds()
        delay = max(wake_at - now, 0)
        if self._timer is None or not self._timer.active():
            if wake_at != NEVER:
                self._timer = self._clock.callLater(delay, self._tick)
        elif wake_at == NEVER:
            self._timer.cancel()
        elif abs(self._timer.getTime() - (now + delay)) > 0.001:
            self._timer.reset(delay)

    @timed
    def _tick(self) -> None:
        now = self._clock.seconds()
        self.execute(self.swim.tick(now, self._host.silence_grace_s()))


def _count_dropped_datagrams(port: object) -> int:
    """Return the number of datagrams dropped because the socket's receive buffer was full."""
    if isinstance(port, Port) and sys.platform == "linux":
        with suppress(OSError):  # Linux before 4.12 does not count them.
            meminfo = port.socket.getsockopt(socket.SOL_SOCKET, SO_MEMINFO, 36)
            return int(struct.unpack("9I", meminfo)[-1])
    return 0


def _log_failure(failure: Failure) -> None:
    log.failure("A step of the gossip protocol failed", failure=failure)
