"""The membership protocol of one node: SWIM with Lifeguard, without any I/O.

`SwimMachine` finds out which nodes exist and which of them are up. It touches no socket, no disk
and no clock. The caller passes in each event with the present time, and gets back a list of
effects to carry out (`dynamo.kernel.gossip.swim.effects`).

The caller has these duties:

1. Create the machine with this node's own record, the members stored last, and a `random.Random`
   of its own. The record's `incarnation` is read from disk, or is 0 on a new data directory.
2. Call `join` with the addresses of the seeds. No other call does anything before that.
3. Carry out the effects of each call in their order. The number in a `PersistIncarnation` must be
   on disk before any later effect is carried out.
4. Call `tick` at `wake_at`, which any call may change. Calling it late is harmless.
5. Decode each datagram and pass it to `receive` with the "host:port" it came from. Replies go
   there.
6. Serve full exchanges: pass a peer's state to `receive_state`, and answer with `state()`. For an
   `ExchangeState` effect, send `state()` and pass the answer to `receive_state` with the address
   asked.
7. Call `report_request` with the outcome of the node's own requests to its peers.
8. Call `announce_stop` before stopping, and go on until `GossipStopped`.

`now` is in seconds on a monotonic clock, so a wrong or changing wall clock has no influence.

Sources: Das, Gupta and Motivala, "SWIM" (DSN 2002); Dadgar, Phillips and Currey, "Lifeguard"
(2017).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from typing import Any, assert_never

import msgspec

from dynamo.kernel.gossip.swim import (
    dissemination,
    indirect_probing,
    introductions,
    joining,
    liveness_rules,
    probing,
    refutation,
    reminders,
)
from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import (
    Effect,
    GossipStopped,
    OperatorNotice,
    PersistMembers,
    Reminded,
    ReminderEnded,
    SendDatagram,
)
from dynamo.kernel.gossip.swim.indirect_probing import IndirectProbes
from dynamo.kernel.gossip.swim.introductions import Introductions
from dynamo.kernel.gossip.swim.joining import Joiner
from dynamo.kernel.gossip.swim.liveness_rules import LivenessRules
from dynamo.kernel.gossip.swim.member import (
    Liveness,
    MemberId,
    MemberRecord,
    Role,
    Update,
    check,
    validation_error,
)
from dynamo.kernel.gossip.swim.member_table import Entry, MemberTable
from dynamo.kernel.gossip.swim.messages import (
    Ack,
    GossipMessage,
    Message,
    Nack,
    Ping,
    PingRequest,
    Reminder,
    State,
    size,
)
from dynamo.kernel.gossip.swim.probing import Outcome, Prober
from dynamo.kernel.gossip.swim.reminders import Reminders
from dynamo.kernel.gossip.swim.settings import GossipSettings
from dynamo.kernel.gossip.swim.state import NEVER, PERSIST, Awareness, MachineState

LINGER = ("linger", "")
REAP = ("reap", "")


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
        secret: bool = True,
    ) -> None:
        """Create the machine. `secret` is True if the cluster has a shared secret, so that only
        members can send messages to this node."""
        check(me)
        limit = settings.awareness_max if settings.lifeguard else 1
        me = me.with_incarnation(me.incarnation, Liveness.ALIVE)
        self._local = MachineState(settings, me, cluster, rng, Awareness(limit), secret)
        self._table = MemberTable(rng)
        self._post = Disseminator(self._local, self._table)
        self._verdicts = LivenessRules(self._local, self._table, self._post)
        self._prober = Prober(self._local, self._table, self._post, self._verdicts)
        self._relays = IndirectProbes(self._local, self._table, self._post)
        self._reminders = Reminders(self._local, self._table, self._post, self._verdicts)
        self._introductions = Introductions(
            self._local,
            self._table,
            self._post,
            self._take,
            lambda name: self._joiner.remembered(name),
        )
        self._joiner = Joiner(
            self._local,
            self._table,
            self._post,
            self._verdicts,
            self._prober,
            self._introductions,
        )
        self._remembered = tuple(remembered)
        self._started = False
        self._handlers = self._timer_table()

    # State that callers may read.

    @property
    def me(self) -> MemberRecord:
        """This member's own record."""
        return self._local.me

    @property
    def joined(self) -> bool:
        """True if this node belongs to a cluster, even if only to one that it founded itself."""
        return self._joiner.joined and not self._local.stopped

    @property
    def wake_at(self) -> float:
        """The time at which `tick` is due next, or infinity."""
        return NEVER if self._local.stopped else self._local.timers.next_at

    @property
    def health_score(self) -> int:
        """The node's estimate of its own health (Lifeguard). 0 is healthy, higher is worse."""
        return self._local.awareness.score

    @property
    def reminder_s(self) -> float:
        """The longest time that a reminder takes, in seconds."""
        return reminders.SENT_MAX * reminders.step_s(self._local.settings)

    @property
    def pending(self) -> int:
        """The number of updates that still have to be gossiped."""
        return len(self._post.rumours)

    @property
    def counters(self) -> dict[str, int]:
        """Counts of the events that are worth a metric, by the event's name."""
        return {**self._local.counts, "rumours_dropped": self._post.rumours.dropped}

    def member(self, name: str) -> MemberRecord | None:
        """Return the record of a member, which may be this node, or None if the name is unknown."""
        if name == self._local.me.name:
            return self._local.me
        entry = self._table.get(name)
        return None if entry is None else entry.member

    def members(self) -> tuple[MemberRecord, ...]:
        """Return all known records, this node's first. Members that left are included."""
        return (self._local.me, *(entry.member for entry in self._table))

    def blocked_members(self) -> frozenset[str]:
        """Return the names of running members that answer over TCP but not over UDP."""
        return frozenset(e.member.name for e in self._table if e.blocked and e.member.is_running)

    def state(self) -> State:
        """Return everything this node knows, to be sent in a full exchange."""
        return State(self._local.cluster, self._local.origin, self.members())

    # Events that callers pass in.

    def join(self, now: float, seeds: Iterable[str]) -> list[Effect]:
        """Start looking for the cluster, at `seeds` and at the members known from disk."""
        assert not self._started, "join must be called only once"
        self._local.now = now
        self._started = True
        self._prober.start()
        self._local.timers.set(REAP, now + self._local.settings.tombstone_seconds / 8)
        self._joiner.start(seeds, self._remembered)
        self._remembered = ()
        return self._leave_call()

    def receive(self, now: float, sender: str, message: Message) -> list[Effect]:
        """Handle a datagram that came from the address `sender`."""
        if not self._enter_call(now):
            return []
        origin = message.origin
        self._local.add_count("received")
        known = self._local.trusts_hearsay or self._introductions.knows(origin)
        for update in message.updates:
            # Without a secret, a stranger may only speak for itself.
            if known or update.member.name == origin.name:
                self._learn(update, origin, known)
            else:
                self._local.add_count("hearsay")
        if not self._local.stopped:
            self._answer(sender, message)
        return self._leave_call()

    def tick(self, now: float) -> list[Effect]:
        """Do everything that is due at `now`."""
        if not self._enter_call(now):
            return []
        while not self._local.stopped and (key := self._local.timers.pop_due(now)):
            self._handlers[key[0]](key[1])
        return self._leave_call()

    def receive_state(self, now: float, remote: State, asked: str | None = None) -> list[Effect]:
        """Handle the full state of a peer. `asked` is the address to which this node had sent its
        own state, or None if the peer started the exchange."""
        if self._enter_call(now):
            self._joiner.exchanged(remote, asked)
        return self._leave_call()

    def stream_probe_ended(self, now: float, number: int, outcome: Outcome) -> list[Effect]:
        """Handle the outcome of the `ProbeByStream` with this number."""
        if self._enter_call(now):
            self._prober.streamed(number, outcome)
            self._introductions.streamed(number, outcome)
        return self._leave_call()

    def report_request(self, now: float, name: str, ok: bool) -> list[Effect]:
        """Report that a request of the store to the member `name` was answered, or was not.

        An answer proves that the member is up, as an ack does. A failure only brings the next
        probe forward, because a request can also fail for other reasons.
        """
        entry = self._table.get(name)
        if self._enter_call(now) and entry is not None and not self._local.is_stopping:
            if ok:
                self._prober.correct_false_death(entry)
            elif entry.member.is_running:
                self._prober.probe_soon(entry)
        return self._leave_call()

    def remind(self, now: float, name: str, number: int, *, is_deaf: bool = False) -> list[Effect]:
        """Tell a member that it has missed a change. `ReminderEnded(number)` follows.

        `number` is above 0, and differs from that of every other reminder in progress. `is_deaf`
        is True if the member is known to drop reminders.
        """
        if self._enter_call(now):
            self._reminders.remind(name, number, is_deaf=is_deaf)
        else:
            self._local.effects.append(ReminderEnded(number))
        return self._leave_call()

    def complain(self, now: float, name: str) -> list[Effect]:
        """Tell a member that this node cannot reach its TCP port."""
        if self._enter_call(now):
            self._reminders.complain(name)
        return self._leave_call()

    def update_description(
        self,
        now: float,
        *,
        role: Role | None = None,
        weight: float | None = None,
        meta: bytes | None = None,
        layout: int | None = None,
        synced: int | None = None,
    ) -> list[Effect]:
        """Change what this node publishes about itself. Values that are None stay as they are.

        Raises `TooLarge` or `BadRequest` if the new record is not valid.
        """
        wanted: dict[str, Any] = {
            "role": role,
            "weight": weight,
            "meta": meta,
            "layout": layout,
            "synced": synced,
        }
        given = {field: value for field, value in wanted.items() if value is not None}
        described = check(msgspec.structs.replace(self._local.me, **given))
        if self._enter_call(now) and described != self._local.me:
            self._local.me = described
            if self._local.claimed:
                self._joiner.claims.claim()
        return self._leave_call()

    def announce_stop(self, now: float) -> list[Effect]:
        """Announce that this process stops, so that its peers do not take the end for a failure.

        `GossipStopped` follows as soon as the announcement had time to spread.
        """
        if not self._enter_call(now) or self._local.is_stopping:
            return self._leave_call()
        local = self._local
        local.raise_incarnation(local.me.incarnation + 1, Liveness.LEFT)
        for key in (probing.ROUND, joining.SEEK, joining.EXCHANGE, joining.RECONNECT):
            local.timers.cancel(key)
        self._post.broadcast_self()
        # Tell some members at once, without waiting for a gossip round.
        for entry in self._table.sample(self._post.retransmit_limit, lambda e: e.member.is_running):
            self._post.send_record(entry.member.address, local.me)
        alone = self._table.running == 1
        local.timers.set(LINGER, now if alone else now + local.settings.leave_linger)
        return self._leave_call()

    # Internals.

    def _enter_call(self, now: float) -> bool:
        """Set the time of this call. Return False if the machine has not started or has stopped.

        If a wake-up comes more than `stall_min` too late, this process itself stood still. Answers
        may have arrived unread in that time, so all deadlines are put off by the delay.
        """
        local = self._local
        if local.stopped or not self._started:
            return False
        late = now - local.timers.next_at
        local.now = max(now, local.now)
        if local.settings.lifeguard and late > local.settings.stall_min:
            local.timers.postpone_all(late)
            self._verdicts.shift(late)
            local.add_count("stalls")
            if late > local.settings.probe_timeout:
                local.awareness.change_by(1)
                local.effects.append(OperatorNotice("stalled", local.me.name, f"{late:.3f}"))
        return True

    def _leave_call(self) -> list[Effect]:
        local = self._local
        assert local.me.liveness in (Liveness.ALIVE, Liveness.LEFT), (
            "a node never believes itself suspect or dead"
        )
        effects, local.effects = local.effects, []
        return effects

    def _learn(self, update: Update, origin: MemberId, known: bool) -> None:
        cause = f"told by {origin.name}"
        if validation_error(update.member):
            self._local.add_count("bad_member")
        elif self._local.stopped:
            return
        elif self._local.trusts_hearsay or self._introductions.counts(update, cause, member=known):
            self._take(update, cause)

    def _take(self, update: Update, cause: str) -> None:
        if update.member.name == self._local.me.name:
            self._joiner.claims.handle_evidence(update.member, cause)
        else:
            self._verdicts.learn(update, cause)

    def _answer(self, sender: str, message: Message) -> None:
        origin = message.origin
        entry = self._table.get(origin.name)
        same = entry is not None and entry.member.identity == origin.identity
        reader = entry if same else None
        match message:
            case Ping() | Reminder():
                if isinstance(message, Reminder):
                    if not self._local.secret and reader is None:
                        return  # A stranger must not keep this node busy.
                    self._local.effects.append(Reminded(origin.name, message.is_unreachable))
                ack = Ack(self._local.origin, message.number)
                near = reader is not None and reader.member.address == sender
                # Without a secret the sender's address may be forged. An ack that is longer than
                # the ping would let an attacker multiply traffic towards that address. So would an
                # ack after another answer.
                if self._local.secret or near or self._sent_to(sender) + size(ack) <= size(message):
                    self._post.send(sender, ack, reader)
            case PingRequest():
                if self._local.secret or reader is not None:
                    self._relays.request(sender, message)
            case Ack():
                number = message.number
                if not (
                    self._reminders.ack(origin, number)
                    or self._prober.ack(origin, number)
                    or self._introductions.ack(origin, number)
                ):
                    self._relays.ack(origin, number)
            case Nack():
                self._prober.nack(origin, message.number)
            case GossipMessage():
                pass
            case _:
                assert_never(message)
        self._recognise(sender, origin, entry, answered=isinstance(message, Ping))

    def _sent_to(self, address: str) -> int:
        """Return how many bytes this call has sent to an address so far."""
        sent = (e for e in self._local.effects if isinstance(e, SendDatagram))
        return sum(size(each.message) for each in sent if each.address == address)

    def _recognise(
        self, sender: str, origin: MemberId, entry: Entry | None, answered: bool
    ) -> None:
        """Compare the sender's claim to its name with the record held here, and settle a
        difference.

        If the sender's claim is newer, this node asks it for a full exchange. If the sender lost
        its name, or is held dead, this node tells it so. `answered` is True if the message was a
        ping: the ack to it has just told a dead member that it is held dead.
        """
        local = self._local
        if origin.name == local.me.name:
            if origin.identity != local.me.identity and local.claimed:
                self._correct(sender, origin, local.me)
        elif local.is_stopping:
            return
        elif entry is None or (origin.incarnation, origin.identity) > entry.member.claim:
            self._joiner.meet(origin, sender)
        elif local.now - entry.told >= local.settings.gossip_interval and (
            entry.member.identity != origin.identity or not (entry.member.is_running or answered)
        ):
            entry.told = local.now
            self._correct(sender, origin, entry.member)

    def _correct(self, sender: str, origin: MemberId, member: MemberRecord) -> None:
        """Send a sender the record that this node holds of its name.

        Without a secret the sender's address may be forged. Then the record only goes to the
        address where the member is known to be. Any other sender is asked over TCP instead, so
        that a short forged datagram cannot make this node send a long one to a victim.
        """
        if self._local.secret:
            self._post.send_record(sender, member)
        elif origin.identity == member.identity:
            self._post.send_record(member.address, member)
        else:
            self._joiner.meet(origin, sender)

    def _timer_table(self) -> dict[str, Callable[[str], None]]:
        return {
            probing.ROUND[0]: lambda _: self._prober.probe_next(),
            probing.TIMEOUT: lambda number: self._prober.ask_helpers(int(number)),
            probing.DEADLINE: lambda number: self._prober.fail(int(number)),
            indirect_probing.NACK: lambda number: self._relays.nack(int(number)),
            indirect_probing.RELAY: lambda number: self._relays.expire(int(number)),
            liveness_rules.SUSPICION: self._verdicts.expire,
            introductions.INTRODUCE: lambda number: self._introductions.again(int(number)),
            reminders.REMIND: lambda number: self._reminders.repeat(int(number)),
            dissemination.GOSSIP[0]: lambda _: self._post.gossip(),
            joining.SEEK[0]: lambda _: self._joiner.seek(),
            joining.EXCHANGE[0]: lambda _: self._joiner.exchange(),
            joining.RECONNECT[0]: lambda _: self._joiner.reconnect(),
            joining.REMEMBER[0]: lambda _: self._joiner.overdue(),
            refutation.CONTEST[0]: lambda _: self._joiner.claims.give_up(),
            PERSIST[0]: lambda _: self._persist(),
            REAP[0]: lambda _: self._reap(),
            LINGER[0]: lambda _: self._end(),
        }

    def _persist(self) -> None:
        self._local.effects.append(PersistMembers(self._joiner.known_members()))

    def _reap(self) -> None:
        local = self._local
        local.timers.set(REAP, local.now + local.settings.tombstone_seconds / 8)
        self._verdicts.reap()

    def _end(self) -> None:
        self._local.stopped = True
        self._local.timers.clear()
        self._local.effects.append(GossipStopped("left"))
