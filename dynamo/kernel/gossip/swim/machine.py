"""The SWIM membership protocol with Lifeguard, as a state machine without I/O.

Each call takes an event and the monotonic time `now`, in seconds, and returns effects to execute
(`dynamo.kernel.gossip.swim.effects`). The caller must:

1. Construct it with this node's record (the persisted incarnation, or 0), the persisted member list
   and a dedicated `random.Random`.
2. Call `join` with the seed addresses. Earlier calls have no effect.
3. Execute effects in order, waiting for each `PersistIncarnation` to become durable.
4. Call `tick` at `wake_at`, which any call may change. A late call is harmless.
5. Pass each decoded datagram to `receive`, with its source "host:port".
6. Serve full state exchanges with `receive_state` and `state()`.
7. Report the outcomes of peer requests to `report_request`.
8. Call `announce_stop` at shutdown, and keep running until `GossipStopped`.

Sources: Das, Gupta and Motivala, "SWIM" (DSN 2002); Dadgar, Phillips and Currey, "Lifeguard"
(2017).
"""

import random
from collections.abc import Iterable, Mapping
from typing import Any, assert_never

import msgspec

from dynamo.kernel.gossip.swim import (
    reminders,
)
from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import (
    Effect,
    GossipStopped,
    OperatorNotice,
    ReminderEnded,
    ReminderReceived,
    SendDatagram,
)
from dynamo.kernel.gossip.swim.indirect_probing import ProbeRelay
from dynamo.kernel.gossip.swim.introductions import MemberVerifier
from dynamo.kernel.gossip.swim.joining import Joiner
from dynamo.kernel.gossip.swim.lineages import LineageAllowlist
from dynamo.kernel.gossip.swim.liveness_rules import LivenessRules
from dynamo.kernel.gossip.swim.member import (
    Liveness,
    MemberId,
    MemberRecord,
    validate_member,
)
from dynamo.kernel.gossip.swim.member_table import MemberEntry, MemberTable
from dynamo.kernel.gossip.swim.messages import (
    Ack,
    GossipMessage,
    Message,
    Nack,
    Ping,
    PingRequest,
    Reminder,
    State,
    encoded_size,
)
from dynamo.kernel.gossip.swim.probing import ProbeOutcome, Prober
from dynamo.kernel.gossip.swim.refutation import Refutation
from dynamo.kernel.gossip.swim.remembered import RememberedMembers
from dynamo.kernel.gossip.swim.reminders import ReminderSender
from dynamo.kernel.gossip.swim.settings import GossipSettings
from dynamo.kernel.gossip.swim.state import NEVER, LocalHealthScore, MachineState


class SwimMachine:
    """The membership protocol of one node, driven by its caller."""

    def __init__(
        self,
        settings: GossipSettings,
        me: MemberRecord,
        cluster: str,
        rng: random.Random,
        *,
        remembered: Iterable[MemberRecord] = (),
        addresses: Iterable[str] = (),
        secret: bool = True,
        reclaims_name: bool = False,
    ) -> None:
        """`remembered` and `addresses` come from the last `PersistMembers`.

        `secret` is True if messages are authenticated with a shared secret. `reclaims_name` lets a
        replaced data directory take its name back.
        """
        validate_member(me)
        awareness = LocalHealthScore(settings.awareness_max if settings.lifeguard else 1)
        me = me.with_incarnation(me.incarnation, Liveness.ALIVE)
        self.table = table = MemberTable(rng)
        self._local = local = MachineState(settings, me, cluster, rng, table, awareness, secret)
        self.disseminator = Disseminator(local, table)
        components = (local, table, self.disseminator)
        self._refutation = Refutation(local, self.disseminator, reclaims_name or not me.layout)
        self.liveness = LivenessRules(*components)
        self.prober = Prober(*components, self.liveness)
        self._relays = ProbeRelay(*components)
        self._reminders = ReminderSender(*components, self.liveness)
        self.lineages = LineageAllowlist(local)
        rules = (self.liveness, self._refutation)
        self._verifier = MemberVerifier(*components, *rules, self.lineages)
        self._joiner = Joiner(*components, *rules, self.prober, self._verifier, self.lineages)
        self.remembered = RememberedMembers(me.name, remembered)
        local.addresses.update(dict.fromkeys(addresses))
        if me.lineage:
            members = [me, *self.remembered.presumed_up, *self.remembered.presumed_down]
            local.addresses.update({m.address: None for m in members if m.layout})
        self._started = False

    # State that callers may read.

    @property
    def settings(self) -> GossipSettings:
        """The timing and limits of this machine."""
        return self._local.settings

    @property
    def pending_updates(self) -> int:
        """The number of updates that still have to be gossiped."""
        return len(self.disseminator.rumours)

    @property
    def me(self) -> MemberRecord:
        return self._local.me

    @property
    def joined(self) -> bool:
        """True if this node has joined or bootstrapped a cluster."""
        return self._joiner.joined and not self._local.stopped

    @property
    def seeds(self) -> Mapping[str, str]:
        """The seeds that are other nodes, each with the name that has answered there, or ""."""
        return self._joiner.seeds

    @property
    def wake_at(self) -> float:
        """The time at which `tick` is due next, or infinity."""
        return NEVER if self._local.stopped else self._local.timers.next_at

    @property
    def health_score(self) -> int:
        """The node's estimate of its own health (Lifeguard). 0 is healthy, higher is worse."""
        return self._local.awareness.score

    @property
    def reminder_timeout_s(self) -> float:
        """The maximum duration of `remind`, including retries."""
        return reminders.TRANSMISSIONS_MAX * reminders.retransmit_interval_s(self._local.settings)

    @property
    def counters(self) -> dict[str, int]:
        """Event counters for metrics."""
        return {**self._local.counts, "rumours_dropped": self.disseminator.rumours.dropped}

    def member(self, name: str) -> MemberRecord | None:
        """Return the record of a member, which may be this node, or None if the name is unknown."""
        if name == self._local.me.name:
            return self._local.me
        entry = self.table.get(name)
        return None if entry is None else entry.member

    def members(self) -> tuple[MemberRecord, ...]:
        """Return all known records, this node's first. Members that left are included."""
        return (self._local.me, *(entry.member for entry in self.table))

    def udp_blocked_members(self) -> frozenset[str]:
        """Return the names of running members that answer over TCP but not over UDP."""
        return frozenset(
            e.member.name for e in self.table if e.is_udp_blocked and e.member.is_running
        )

    def state(self, address: str | None = None) -> State:
        """Return all member records, for a full state exchange with the node at `address`."""
        return State(
            self._local.cluster,
            self._local.origin,
            self.members(),
            self.lineages.host_checksums(),
            self._joiner.asks_to_join(address),
            self._joiner.is_merge_seed(address),
        )

    # Events that callers pass in.

    def join(self, now: float, seeds: Iterable[str], *, is_complete: bool = True) -> list[Effect]:
        """Start joining through `seeds` and the persisted members.

        `is_complete` is False while a seed name is unresolved, which prevents bootstrapping.
        """
        assert not self._started, "join must be called only once"
        self._local.now = now
        self._started = True
        self.prober.start()
        self._local.schedule((self._reap,), self._local.settings.tombstone_seconds / 8)
        self._joiner.start(seeds, self.remembered, is_complete)
        return self._leave_call()

    def update_seeds(self, now: float, seeds: Iterable[str], *, is_complete: bool) -> list[Effect]:
        """Replace the seeds that were given to `join`, and contact some of the new ones."""
        if self._enter_call(now) and not self._local.is_stopping:
            self._joiner.update_seeds(seeds, is_complete)
        return self._leave_call()

    def contact_merge_seeds(self, now: float) -> list[Effect]:
        """Contact the seeds that may belong to another cluster."""
        if self._enter_call(now) and not self._local.is_stopping:
            self._joiner.contact_merge_seeds()
        return self._leave_call()

    def admit_cluster(self, now: float, lineage: int, address: str) -> list[Effect]:
        """Merge with the cluster of a `ClusterMet`, through its node at `address`."""
        if self._enter_call(now) and not self._local.is_stopping:
            self._joiner.admit_cluster(lineage, address)
        return self._leave_call()

    def refuse_node(self, now: float, address: str) -> list[Effect]:
        """Note that the node at an address belongs to a cluster that stays apart."""
        if self._enter_call(now):
            self._joiner.refuse_node(address)
        return self._leave_call()

    def receive(self, now: float, sender: str, message: Message) -> list[Effect]:
        """Handle a datagram that came from the address `sender`."""
        if not self._enter_call(now):
            return []
        self._local.increment_counter("received")
        self._verifier.receive_updates(message)
        if not self._local.stopped:
            self._dispatch_message(sender, message)
        return self._leave_call()

    def tick(self, now: float, silence_grace_s: float = 0.0) -> list[Effect]:
        """Run all timers that are due. Load may currently delay a response by `silence_grace_s`."""
        self._local.silence_grace_s = silence_grace_s
        if not self._enter_call(now):
            return []
        while not self._local.stopped and (key := self._local.timers.pop_due(now)):
            method, *arguments = key
            method(*arguments)
        return self._leave_call()

    def receive_state(
        self, now: float, remote: State, peer_address: str | None = None
    ) -> list[Effect]:
        """Merge a peer's full state. `peer_address` is None if the peer initiated the exchange."""
        if self._enter_call(now):
            self._joiner.handle_exchange(remote, peer_address)
        return self._leave_call()

    def stream_probe_ended(self, now: float, number: int, outcome: ProbeOutcome) -> list[Effect]:
        """Handle the outcome of the `ProbeByStream` with this number."""
        if self._enter_call(now):
            self.prober.handle_tcp_outcome(number, outcome)
            self._verifier.handle_tcp_outcome(number, outcome)
        return self._leave_call()

    def report_request(self, now: float, name: str, ok: bool) -> list[Effect]:
        """Feed the outcome of a peer request to the failure detector.

        Success counts as an ack. A failure may have other causes, so it only triggers a probe.
        """
        entry = self.table.get(name)
        if self._enter_call(now) and entry is not None and not self._local.is_stopping:
            if ok:
                self.prober.record_probe_response(entry)
            elif entry.member.is_running:
                self.prober.probe_soon(entry)
        return self._leave_call()

    def remind(self, now: float, name: str, number: int) -> list[Effect]:
        """Notify a member that it has missed a change. Emits `ReminderEnded(number)` when done.

        `number` must be positive and unique among pending reminders.
        """
        if self._enter_call(now):
            self._reminders.remind(name, number)
        else:
            self._local.effects.append(ReminderEnded(number))
        return self._leave_call()

    def report_unreachable(self, now: float, name: str) -> list[Effect]:
        """Tell a member that this node cannot reach its TCP port."""
        if self._enter_call(now):
            self._reminders.report_unreachable(name)
        return self._leave_call()

    def update_description(self, now: float, **changes: Any) -> list[Effect]:
        """Change fields of this node's own `MemberRecord`, and publish it.

        Raises `TooLarge` or `BadRequest` if the new record is not valid.
        """
        new_record = validate_member(msgspec.structs.replace(self._local.me, **changes))
        if self._enter_call(now) and new_record != self._local.me:
            if new_record.lineage != self._local.me.lineage:
                self.lineages.admit(self._local.me.lineage)  # Its other members follow.
                self._local.remember_address(new_record.address)
            self._local.me = new_record
            if self._local.has_claimed_name:
                self._refutation.claim_name()
        return self._leave_call()

    def announce_stop(self, now: float) -> list[Effect]:
        """Announce a graceful shutdown. Emits `GossipStopped` after allowing time to propagate."""
        if not self._enter_call(now) or self._local.is_stopping:
            return self._leave_call()
        local = self._local
        local.raise_incarnation(local.me.incarnation + 1, Liveness.LEFT)
        local.timers.cancel((self.prober.probe_next,))
        self._joiner.stop()
        self.disseminator.broadcast_self()
        # Notify some members directly, without waiting for a gossip round.
        for entry in self.table.sample(
            self.disseminator.retransmit_limit, lambda e: e.member.is_running
        ):
            self.disseminator.send_record(entry.member.address, local.me)
        linger_s = local.settings.leave_linger if self.table.running_count > 1 else 0
        local.timers.set((local.stop, GossipStopped("left")), now + linger_s)
        return self._leave_call()

    # Internals.

    def _enter_call(self, now: float) -> bool:
        """Advance the machine's clock. Return False if it is not running.

        A timer more than `stall_min` overdue indicates a local pause. Acks may be waiting unread,
        so all deadlines are postponed by the delay.
        """
        local = self._local
        if local.stopped or not self._started:
            return False
        lateness_s = now - local.timers.next_at
        local.now = max(now, local.now)
        if local.settings.lifeguard and lateness_s > local.settings.stall_min:
            local.timers.postpone_all(lateness_s)
            self.liveness.postpone_suspicions(lateness_s)
            local.increment_counter("stalls")
            if lateness_s > local.settings.probe_timeout:
                local.awareness.change_by(1)
                local.effects.append(OperatorNotice("stalled", local.me.name, f"{lateness_s:.3f}"))
        return True

    def _leave_call(self) -> list[Effect]:
        local = self._local
        assert local.me.liveness in (Liveness.ALIVE, Liveness.LEFT), "a node never accuses itself"
        effects, local.effects = local.effects, []
        return effects

    def _dispatch_message(self, sender: str, message: Message) -> None:
        origin = message.origin
        entry = self.table.get(origin.name)
        is_same_identity = entry is not None and entry.member.identity == origin.identity
        sender_entry = entry if is_same_identity else None
        match message:
            case Ping() | Reminder():
                if isinstance(message, Reminder):
                    if not self._local.secret and sender_entry is None:
                        return  # Unknown senders must not trigger catch-up work.
                    self._local.effects.append(
                        ReminderReceived(origin.name, message.is_unreachable)
                    )
                ack = Ack(self._local.origin, message.number)
                is_known_address = (
                    sender_entry is not None and sender_entry.member.address == sender
                )
                # Without a secret the source address may be forged. To prevent amplification, never
                # send an unknown address more bytes than it sent.
                if (
                    self._local.secret
                    or is_known_address
                    or self._bytes_queued_for(sender) + encoded_size(ack) <= encoded_size(message)
                ):
                    self.disseminator.send(sender, ack, sender_entry)
            case PingRequest():
                if self._local.secret or sender_entry is not None:
                    self._relays.handle_request(sender, message)
            case Ack():
                number = message.number
                if not (
                    self._reminders.handle_ack(origin, number)
                    or self.prober.handle_ack(origin, number)
                    or self._verifier.handle_ack(origin, number)
                ):
                    self._relays.handle_ack(origin, number)
            case Nack():
                self.prober.handle_nack(origin, message.number)
            case GossipMessage():
                pass
            case _:
                assert_never(message)
        self._reconcile_sender(sender, origin, entry, was_acked=isinstance(message, Ping))

    def _bytes_queued_for(self, address: str) -> int:
        """Return the bytes queued for an address while handling the current event."""
        datagrams = (e for e in self._local.effects if isinstance(e, SendDatagram))
        return sum(
            encoded_size(datagram.message) for datagram in datagrams if datagram.address == address
        )

    def _reconcile_sender(
        self, sender: str, origin: MemberId, entry: MemberEntry | None, was_acked: bool
    ) -> None:
        """Reconcile the sender's incarnation and identity with the local record.

        A newer sender triggers a full state exchange. A superseded or dead sender is notified.
        `was_acked` means that an ack has already carried the dead status.
        """
        local = self._local
        if origin.name == local.me.name:
            if origin.identity != local.me.identity and local.has_claimed_name:
                self._send_correction(sender, origin, local.me)
        elif local.is_stopping:
            return
        elif entry is None or (origin.incarnation, origin.identity) > entry.member.claim:
            self._joiner.sync_with_sender(origin, sender)
        elif local.now - entry.notified_at >= local.settings.gossip_interval and (
            entry.member.identity != origin.identity or not (entry.member.is_running or was_acked)
        ):
            entry.notified_at = local.now
            self._send_correction(sender, origin, entry.member)

    def _send_correction(self, sender: str, origin: MemberId, member: MemberRecord) -> None:
        """Send a stale sender the local record for its name.

        Without a secret, the source address may be forged. To prevent amplification, the record
        then goes only to the member's known address, and other senders are contacted over TCP.
        """
        if self._local.secret:
            self.disseminator.send_record(sender, member)
        elif origin.identity == member.identity:
            self.disseminator.send_record(member.address, member)
        else:
            self._joiner.sync_with_sender(origin, sender)

    def _reap(self) -> None:
        self._local.schedule((self._reap,), self._local.settings.tombstone_seconds / 8)
        self.liveness.reap()
