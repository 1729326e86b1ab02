"""Challenge-response verification of member records in clusters without a shared secret.

Without a secret, datagrams can be forged. A record is accepted directly only if both its sender and
its subject are known members. A new member, identity or address is first challenged with a ping
that carries a random number, which only the real recipient can echo. Records from a full state
exchange may also be verified over TCP, in case UDP is blocked. Unconfirmed records are dropped.

Verification is skipped with a secret, and before the node has a layout, since a new node must trust
its seeds.
"""

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import ProbeByStream
from dynamo.kernel.gossip.swim.lineages import LineageAllowlist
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
from dynamo.kernel.gossip.swim.probing import ProbeOutcome
from dynamo.kernel.gossip.swim.refutation import Refutation
from dynamo.kernel.gossip.swim.state import MachineState

CHALLENGES_MAX = 1024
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
    pings_left: int
    """Remaining ping attempts."""
    may_use_tcp: bool
    """True if the challenge may fall back to TCP."""


@attrs.define(eq=False, repr=False)
class MemberVerifier:
    """Holds untrusted member records until their subjects confirm them."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _liveness: LivenessRules
    _refutation: Refutation
    _lineages: LineageAllowlist
    _challenges: dict[int, Challenge] = attrs.field(factory=dict)
    """Pending challenges by ping sequence number."""
    _numbers: dict[tuple[str, int, str], int] = attrs.field(factory=dict)
    """Challenge numbers by (name, identity, address)."""
    _streams: set[int] = attrs.field(factory=set)

    def receive_updates(self, message: Message) -> None:
        """Apply a datagram's trusted updates, and challenge or drop the rest."""
        local = self._local
        origin = message.origin
        is_member = local.skips_verification or self.is_known_member(origin)
        cause = f"told by {origin.name}"
        for update in message.updates:
            if (update.member.name, update.member.identity) == (origin.name, origin.identity):
                self._lineages.check_sender(update.member)
            # Without a secret, an unknown sender may report only its own record.
            if not is_member and update.member.name != origin.name:
                local.increment_counter("hearsay")
            elif validation_error(update.member):
                local.increment_counter("bad_member")
            elif local.stopped:
                continue
            elif local.skips_verification or self.admit_or_challenge(
                update, cause, from_member=is_member
            ):
                self.apply_update(update, cause)

    def apply_update(self, update: Update, cause: str, *, exchange: bool = False) -> None:
        """Apply a trusted record. `exchange` is True if it came from a full state exchange."""
        is_own_name = update.member.name == self._local.me.name
        # A member may have admitted a lineage that this node has never met. It then ignores this
        # node until it outranks the name's former holder.
        is_former_holder = exchange and is_own_name and not update.member.is_running
        if not (self._lineages.admit_record(update.member) or is_former_holder):
            self._local.increment_counter("other_cluster")
        elif is_own_name:
            self._refutation.handle_own_record(update.member, cause)
        else:
            self._liveness.apply_update(update, cause, exchange=exchange)

    def is_known_member(self, origin: MemberId) -> bool:
        """Return True if a message claims to come from a known member."""
        local_record = self._find_record(origin.name)
        return local_record is not None and local_record.identity == origin.identity

    def admit_or_challenge(
        self,
        update: Update,
        cause: str,
        *,
        from_member: bool,
        is_response: bool = False,
        may_use_tcp: bool = False,
    ) -> bool:
        """Return True if a record can be trusted now; otherwise challenge its subject if possible.

        `from_member`: a known member sent the record. `is_response`: it answers this node's
        request. `may_use_tcp`: the challenge may use TCP.
        """
        record = update.member
        local_record = self._find_record(update.member.name)
        if local_record is not None:
            has_same_identity = record.identity == local_record.identity
            has_same_address = record.address == local_record.address
            is_same_node = has_same_identity and has_same_address
            if local_record is self._local.me:
                # Only another process that runs elsewhere can take the name from this one.
                is_same_node = has_same_identity or has_same_address or not record.is_running
            # Without a newer incarnation, a record can only worsen the liveness, which any known
            # member may report.
            if record.claim <= local_record.claim:
                return from_member and (is_same_node or record.claim < local_record.claim)
            if (
                is_same_node
                and from_member
                and record.incarnation - local_record.incarnation <= LEAP_MAX
            ):
                return True
        if record.is_running:
            self._start_challenge(update, cause, from_member=from_member, may_use_tcp=may_use_tcp)
        # A dead or stopped member cannot confirm, so trust the node that was queried. That includes
        # a holder of this node's name, however many takeovers have raised its incarnation. Peers
        # ignore this node until it outranks that record.
        return is_response and not record.is_running

    def handle_ack(self, origin: MemberId, number: int) -> bool:
        """Handle an ack. Return False if it matches no pending challenge."""
        challenge = self._challenges.get(number)
        if challenge is None:
            return False
        member = challenge.member
        if (origin.name, origin.identity) == (member.name, member.identity):
            if origin.incarnation >= member.incarnation:
                self._accept_record(number)
            else:
                self._retry_challenge(number)
        return True

    def handle_tcp_outcome(self, number: int, outcome: ProbeOutcome) -> None:
        """Handle the outcome of a TCP challenge."""
        self._streams.discard(number)
        if number in self._challenges:
            if outcome == "answered":
                self._accept_record(number)
            else:
                self._drop_challenge(number)

    def _retry_challenge(self, number: int) -> None:
        """Retry an unanswered challenge, or drop the record after the last attempt."""
        challenge = self._challenges[number]
        if challenge.pings_left > 0:
            self._ping(number, challenge)
        elif (
            challenge.may_use_tcp
            and len(self._streams) < STREAMS_MAX
            and number not in self._streams
        ):
            self._streams.add(number)
            self._local.effects.append(ProbeByStream(challenge.member, number))
            self._local.schedule(
                (self._retry_challenge, number), self._local.settings.probe_interval
            )
        else:
            self._drop_challenge(number)

    def _find_record(self, name: str) -> MemberRecord | None:
        return self._local.me if name == self._local.me.name else self._table.find_record(name)

    def _start_challenge(
        self, update: Update, cause: str, *, from_member: bool, may_use_tcp: bool
    ) -> None:
        record = update.member
        number = self._numbers.get(_challenge_key(record))
        if number is not None:
            challenge = self._challenges[number]
            challenge.may_use_tcp = challenge.may_use_tcp or may_use_tcp
            if record.claim > challenge.member.claim:
                challenge.member = record
            return
        if len(self._challenges) >= CHALLENGES_MAX:
            self._local.increment_counter("hearsay")
            self._drop_challenge(next(iter(self._challenges)))
        number = self._local.rng.getrandbits(32)
        pings = PINGS_MAX if from_member else 1
        challenge = Challenge(record, update.source, cause, pings, may_use_tcp)
        self._challenges[number] = challenge
        self._numbers[_challenge_key(record)] = number
        self._ping(number, challenge)

    def _ping(self, number: int, challenge: Challenge) -> None:
        challenge.pings_left -= 1
        member = challenge.member
        ping = Ping(self._local.origin, number, member.name, member.identity)
        self._disseminator.send(member.address, ping)
        self._local.schedule((self._retry_challenge, number), self._local.settings.probe_timeout)

    def _accept_record(self, number: int) -> None:
        challenge = self._challenges[number]
        self._drop_challenge(number)
        alive_record = challenge.member.with_liveness(Liveness.ALIVE)
        self.apply_update(Update(alive_record, challenge.source), challenge.cause)

    def _drop_challenge(self, number: int) -> None:
        challenge = self._challenges.pop(number)
        del self._numbers[_challenge_key(challenge.member)]
        self._local.timers.cancel((self._retry_challenge, number))


def _challenge_key(member: MemberRecord) -> tuple[str, int, str]:
    return (member.name, member.identity, member.address)
