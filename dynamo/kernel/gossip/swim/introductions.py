"""Challenge-response verification of member records in clusters without a shared secret.

Without a secret, datagrams can be forged. A record is accepted directly only if both its sender and
its subject are known members. A new member, identity or address is first challenged with a ping
that carries a random number, which only the real recipient can echo. Records from a full state
exchange may also be verified over TCP, in case UDP is blocked. Unconfirmed records are dropped.

Verification is skipped with a secret, and before the node has a layout, since a new node must trust
its seeds.
"""

from __future__ import annotations

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import ProbeByStream
from dynamo.kernel.gossip.swim.lineages import Lineages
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
"""Maximum number of pending challenges. On overflow, the oldest is dropped."""

PINGS_MAX = 3
"""Pings per challenge if a member reported the record. Unknown senders get only one, to prevent
traffic amplification."""

STREAMS_MAX = 8
"""Maximum number of concurrent TCP challenges."""

LEAP_MAX = 2**20
"""Maximum incarnation increase without confirmation, so that a forged record cannot exhaust the
numbers needed to refute it."""


@attrs.define
class Challenge:
    """A pending challenge that asks a member to confirm its record."""

    member: MemberRecord
    source: str
    """See `Update.source`."""
    cause: str
    """How this node learned of the record, for the log."""
    pings: int
    """Remaining ping attempts."""
    stream: bool
    """True if the challenge may fall back to TCP."""


@attrs.define(eq=False)
class Introductions:
    """Holds untrusted member records until their subjects confirm them."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _liveness: LivenessRules
    _refutation: Refutation
    _lineages: Lineages
    _challenges: dict[int, Challenge] = attrs.field(factory=dict)
    """Pending challenges by ping sequence number."""
    _numbers: dict[tuple[str, int, str], int] = attrs.field(factory=dict)
    """Challenge numbers by (name, identity, address)."""
    _streams: set[int] = attrs.field(factory=set)

    def hear(self, message: Message) -> None:
        """Apply a datagram's trusted updates, and challenge or drop the rest."""
        local = self._local
        origin = message.origin
        is_member = local.skips_verification or self.knows(origin)
        cause = f"told by {origin.name}"
        for update in message.updates:
            # Without a secret, an unknown sender may report only its own record.
            if not is_member and update.member.name != origin.name:
                local.add_count("hearsay")
            elif validation_error(update.member):
                local.add_count("bad_member")
            elif local.stopped:
                continue
            elif local.skips_verification or self.accepts(update, cause, member=is_member):
                self.learn(update, cause)

    def learn(self, update: Update, cause: str, *, exchange: bool = False) -> None:
        """Apply a trusted record. `exchange` is True if it came from a full state exchange."""
        if not self._lineages.admit_record(update.member):
            self._local.add_count("other_cluster")
        elif update.member.name == self._local.me.name:
            self._refutation.handle_evidence(update.member, cause)
        else:
            self._liveness.learn(update, cause, exchange=exchange)

    def knows(self, origin: MemberId) -> bool:
        """Return True if a message claims to come from a known member."""
        local_record = self._held(origin.name)
        return local_record is not None and local_record.identity == origin.identity

    def accepts(
        self, update: Update, cause: str, *, member: bool, asked: bool = False, stream: bool = False
    ) -> bool:
        """Return True if a record can be trusted now; otherwise challenge its subject if possible.

        `member`: a known member sent the record. `asked`: it is a response to this node's request.
        `stream`: the challenge may use TCP.
        """
        record = update.member
        local_record = self._held(update.member.name)
        if local_record is not None:
            is_same_node = (record.identity, record.address) == (
                local_record.identity,
                local_record.address,
            )
            if local_record is self._local.me:
                # Only another process that runs elsewhere can take the name from this one.
                is_this_node = (
                    record.identity == local_record.identity
                    or record.address == local_record.address
                )
                is_same_node = is_this_node or not record.is_running
            # Without a newer incarnation, a record can only worsen the liveness, which any known
            # member may report.
            if record.claim <= local_record.claim:
                return member and (is_same_node or record.claim < local_record.claim)
            if (
                is_same_node
                and member
                and record.incarnation - local_record.incarnation <= LEAP_MAX
            ):
                return True
        if record.is_running:
            self._ask(update, cause, member=member, stream=stream)
        # A dead or stopped member cannot confirm, so trust the node that was queried. A new node
        # needs its predecessor's incarnation too, which every replacement has raised.
        is_own_claim = local_record is self._local.me and self._local.claimed
        return asked and not record.is_running and not is_own_claim

    def ack(self, origin: MemberId, number: int) -> bool:
        """Handle an ack. Return False if it matches no pending challenge."""
        challenge = self._challenges.get(number)
        if challenge is None:
            return False
        member = challenge.member
        if (origin.name, origin.identity) == (member.name, member.identity):
            if origin.incarnation >= member.incarnation:
                self._answered(number)
            else:
                self._ask_again(number)
        return True

    def streamed(self, number: int, outcome: Outcome) -> None:
        """Handle the outcome of a TCP challenge."""
        self._streams.discard(number)
        if number in self._challenges:
            if outcome == "answered":
                self._answered(number)
            else:
                self._forget(number)

    def _ask_again(self, number: int) -> None:
        """Retry an unanswered challenge, or drop the record after the last attempt."""
        challenge = self._challenges[number]
        if challenge.pings > 0:
            self._ping(number, challenge)
        elif challenge.stream and len(self._streams) < STREAMS_MAX and number not in self._streams:
            self._streams.add(number)
            self._local.effects.append(ProbeByStream(challenge.member, number))
            self._wait(number, self._local.settings.probe_interval)
        else:
            self._forget(number)

    def _held(self, name: str) -> MemberRecord | None:
        return self._local.me if name == self._local.me.name else self._table.find_record(name)

    def _ask(self, update: Update, cause: str, *, member: bool, stream: bool) -> None:
        record = update.member
        number = self._numbers.get(_confirmed_parts(record))
        if number is not None:
            challenge = self._challenges[number]
            challenge.stream = challenge.stream or stream
            if record.claim > challenge.member.claim:
                challenge.member = record
            return
        if len(self._challenges) >= WAITING_MAX:
            self._local.add_count("hearsay")
            self._forget(next(iter(self._challenges)))
        number = self._local.rng.getrandbits(32)
        pings = PINGS_MAX if member else 1
        challenge = Challenge(record, update.source, cause, pings, stream)
        self._challenges[number] = challenge
        self._numbers[_confirmed_parts(record)] = number
        self._ping(number, challenge)

    def _ping(self, number: int, challenge: Challenge) -> None:
        challenge.pings -= 1
        member = challenge.member
        ping = Ping(self._local.origin, number, member.name, member.identity)
        self._disseminator.send(member.address, ping)
        self._wait(number, self._local.settings.probe_timeout)

    def _wait(self, number: int, seconds: float) -> None:
        self._local.timers.set((self._ask_again, number), self._local.now + seconds)

    def _answered(self, number: int) -> None:
        challenge = self._challenges[number]
        self._forget(number)
        alive_record = challenge.member.with_liveness(Liveness.ALIVE)
        self.learn(Update(alive_record, challenge.source), challenge.cause)

    def _forget(self, number: int) -> None:
        challenge = self._challenges.pop(number)
        del self._numbers[_confirmed_parts(challenge.member)]
        self._local.timers.cancel((self._ask_again, number))


def _confirmed_parts(member: MemberRecord) -> tuple[str, int, str]:
    return (member.name, member.identity, member.address)
