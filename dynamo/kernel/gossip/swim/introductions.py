"""The check of records that strangers may have forged, in a cluster without a shared secret.

Without a secret, anybody can send a datagram that names members. So a record counts at once only
if a known member sent it, and it is news about a member that this node knows too. Before this node
accepts a new member, or a known one with another identity or address, it asks that member. It
sends a ping with a random number to the stated address. Only a process that gets the datagrams for
this address can answer with the same number. If a few pings remain unanswered, the record is
dropped until it is heard again. UDP may be blocked, so a member that was named in a full exchange
is also asked over TCP.

With a secret, every datagram comes from a member, and this node believes it. It also believes all
it hears while it knows no layout yet, because a new node has to trust its seeds.
"""

from __future__ import annotations

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import ProbeByStream
from dynamo.kernel.gossip.swim.liveness_rules import LivenessRules
from dynamo.kernel.gossip.swim.member import (
    Liveness,
    MemberId,
    MemberRecord,
    Update,
    validation_error,
)
from dynamo.kernel.gossip.swim.member_table import MemberTable
from dynamo.kernel.gossip.swim.messages import Message, Ping
from dynamo.kernel.gossip.swim.probing import Outcome
from dynamo.kernel.gossip.swim.refutation import Refutation
from dynamo.kernel.gossip.swim.state import MachineState

WAITING_MAX = 1024
"""Number of members asked at the same time. If there are more, the oldest question is dropped."""

PINGS_MAX = 3
"""Number of pings to a member that was named by another member. A stranger that names itself gets
one ping, so it cannot make this node send more datagrams than it sends itself."""

STREAMS_MAX = 8
"""Number of members asked over TCP at the same time."""

LEAP_MAX = 2**20
"""Largest step by which an unconfirmed record may raise a member's incarnation. So a forged record
cannot use up the numbers that the member needs to refute it."""


@attrs.define
class Question:
    """A member that was asked to confirm its record."""

    member: MemberRecord
    """The record to confirm."""
    source: str
    """Name of the member that reported the subject as suspect, dead or left, as in `Update`."""
    cause: str
    """The way in which this node heard of the record, as a phrase for the log."""
    pings: int
    """Number of pings that may still be sent."""
    stream: bool
    """True if the member may be asked over TCP as well."""


@attrs.define(eq=False)
class Introductions:
    """The records that wait until their subject has confirmed them."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _liveness: LivenessRules
    _refutation: Refutation
    _questions: dict[int, Question] = attrs.field(factory=dict)
    """The questions by the number in their pings."""
    _numbers: dict[tuple[str, int, str], int] = attrs.field(factory=dict)
    """The same numbers by the name, identity and address that an answer confirms."""
    _streams: set[int] = attrs.field(factory=set)

    def hear(self, message: Message) -> None:
        """Take over those updates of a datagram that count now."""
        local, origin = self._local, message.origin
        is_member, cause = local.trusts_hearsay or self.knows(origin), f"told by {origin.name}"
        for update in message.updates:
            # Without a secret, a stranger may only speak for itself.
            if not is_member and update.member.name != origin.name:
                local.add_count("hearsay")
            elif validation_error(update.member):
                local.add_count("bad_member")
            elif local.stopped:
                continue
            elif local.trusts_hearsay or self.accepts(update, cause, member=is_member):
                self.learn(update, cause)

    def learn(self, update: Update, cause: str, *, exchange: bool = False) -> None:
        """Apply a record that counts. `exchange` is True if it was part of a full exchange."""
        if update.member.name == self._local.me.name:
            self._refutation.handle_evidence(update.member, cause)
        else:
            self._liveness.learn(update, cause, exchange=exchange)

    def knows(self, origin: MemberId) -> bool:
        """Return True if a message claims to come from a known member."""
        held = self._held(origin.name)
        return held is not None and held.identity == origin.identity

    def accepts(
        self, update: Update, cause: str, *, member: bool, asked: bool = False, stream: bool = False
    ) -> bool:
        """Return True if a record counts now. If only its subject can confirm it, ask the subject.

        `member` is True if a known member sent the record, and `asked` if it came in answer to a
        question of this node. `stream` is True if the subject may be asked over TCP.
        """
        heard, held = update.member, self._held(update.member.name)
        if held is not None:
            same = (heard.identity, heard.address) == (held.identity, held.address)
            if held is self._local.me:
                # Only another process that runs elsewhere can take the name from this one.
                mine = heard.identity == held.identity or heard.address == held.address
                same = mine or not heard.is_running
            # A claim that is not newer can only add a worse liveness, for which a known member's
            # word is enough.
            if heard.claim <= held.claim:
                return member and (same or heard.claim < held.claim)
            if same and member and heard.incarnation - held.incarnation <= LEAP_MAX:
                return True
        if heard.is_running:
            self._ask(update, cause, member=member, stream=stream)
        # A member that is dead or has left cannot confirm anything. The word of a node that was
        # asked has to do.
        return asked and not heard.is_running and held is not self._local.me

    def ack(self, origin: MemberId, number: int) -> bool:
        """Handle an ack. Return False if it answers no question from here."""
        question = self._questions.get(number)
        if question is None:
            return False
        member = question.member
        if (origin.name, origin.identity) == (member.name, member.identity):
            if origin.incarnation >= member.incarnation:
                self._answered(number)
            else:
                self._ask_again(number)
        return True

    def streamed(self, number: int, outcome: Outcome) -> None:
        """Handle the outcome of a question over TCP."""
        self._streams.discard(number)
        if number in self._questions:
            if outcome == "answered":
                self._answered(number)
            else:
                self._forget(number)

    def _ask_again(self, number: int) -> None:
        """Ask a member once more, because it has not answered in time. After the last attempt,
        drop the record."""
        question = self._questions[number]
        if question.pings > 0:
            self._ping(number, question)
        elif question.stream and len(self._streams) < STREAMS_MAX and number not in self._streams:
            self._streams.add(number)
            self._local.effects.append(ProbeByStream(question.member, number))
            self._wait(number, self._local.settings.probe_interval)
        else:
            self._forget(number)

    def _held(self, name: str) -> MemberRecord | None:
        if name == self._local.me.name:
            return self._local.me
        entry = self._table.get(name)
        return self._table.remembered.get(name) if entry is None else entry.member

    def _ask(self, update: Update, cause: str, *, member: bool, stream: bool) -> None:
        heard = update.member
        number = self._numbers.get(_confirmed_parts(heard))
        if number is not None:
            question = self._questions[number]
            question.stream = question.stream or stream
            if heard.claim > question.member.claim:
                question.member = heard
            return
        if len(self._questions) >= WAITING_MAX:
            self._local.add_count("hearsay")
            self._forget(next(iter(self._questions)))
        number = self._local.rng.getrandbits(32)
        pings = PINGS_MAX if member else 1
        question = Question(heard, update.source, cause, pings, stream)
        self._questions[number] = question
        self._numbers[_confirmed_parts(heard)] = number
        self._ping(number, question)

    def _ping(self, number: int, question: Question) -> None:
        question.pings -= 1
        member = question.member
        ping = Ping(self._local.origin, number, member.name, member.identity)
        self._disseminator.send(member.address, ping)
        self._wait(number, self._local.settings.probe_timeout)

    def _wait(self, number: int, seconds: float) -> None:
        self._local.timers.set((self._ask_again, number), self._local.now + seconds)

    def _answered(self, number: int) -> None:
        question = self._questions[number]
        self._forget(number)
        alive = question.member.with_liveness(Liveness.ALIVE)
        self.learn(Update(alive, question.source), question.cause)

    def _forget(self, number: int) -> None:
        question = self._questions.pop(number)
        del self._numbers[_confirmed_parts(question.member)]
        self._local.timers.cancel((self._ask_again, number))


def _confirmed_parts(member: MemberRecord) -> tuple[str, int, str]:
    return (member.name, member.identity, member.address)
