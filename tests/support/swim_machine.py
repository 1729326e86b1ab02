"""A single SWIM machine for tests, and short ways to write messages about other members."""

import random

import msgspec

from dynamo.kernel.gossip.swim.effects import Effect, MemberChanged, SendDatagram
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import Liveness, MemberId, MemberRecord, Update
from dynamo.kernel.gossip.swim.messages import Ack, GossipMessage, Message, Ping, State
from dynamo.kernel.gossip.swim.settings import LAN, GossipSettings

CLUSTER = "test"


def record(
    name: str,
    incarnation: int = 1,
    liveness: Liveness = Liveness.ALIVE,
    *,
    identity: int = 0,
    address: str = "",
    **more: object,
) -> MemberRecord:
    """Return a member's record. By default, its identity is computed from its name."""
    identity = identity or sum(name.encode())
    address = address or f"{name}:7000"
    return msgspec.structs.replace(
        MemberRecord(name, identity, address, incarnation, liveness),
        **more,
    )


def origin(member: MemberRecord) -> MemberId:
    """Return the id that a member puts into its messages."""
    return MemberId(member.name, member.identity, member.incarnation)


class Bed:
    """A machine named "me" that founded its cluster, with virtual time.

    All members answer its probes, except the `silent` ones.
    """

    patience_s = 0.0

    def __init__(
        self, settings: GossipSettings = LAN, *, incarnation: int = 0, seed: int = 0
    ) -> None:
        self.settings = settings
        self.now = 100.0
        self.silent: set[str] = set()
        self.swim = SwimMachine(settings, record("me", incarnation), CLUSTER, random.Random(seed))
        self.effects: list[Effect] = self.swim.join(self.now, [])

    def know(self, *members: MemberRecord) -> Bed:
        """Let each of these members tell the machine that it is alive.

        A record with another liveness is then sent by somebody else.
        """
        for member in members:
            self.hear(Update(member.with_liveness(Liveness.ALIVE)), by=member)
            if member.liveness is not Liveness.ALIVE:
                self.hear(Update(member, "someone"))
        return self

    def hear(self, *updates: Update, by: MemberRecord | None = None) -> list[Effect]:
        """Send updates by gossip, and return the effects."""
        sender = by or record("herald")
        return self.receive(GossipMessage(origin(sender), tuple(updates)), sender.address)

    def receive(self, message: Message, sender: str = "herald:7000") -> list[Effect]:
        """Send any message, and return the effects."""
        return self._keep(self.swim.receive(self.now, sender, message))

    def exchange(
        self, *members: MemberRecord, by: str = "herald", asked: str | None = None
    ) -> list[Effect]:
        """Send the full state of another member, and return the effects."""
        state = State(CLUSTER, origin(record(by)), members)
        return self._keep(self.swim.receive_state(self.now, state, asked))

    def run(self, seconds: float) -> list[Effect]:
        """Let time pass. Return the effects of all timers that were due."""
        end, done = self.now + seconds, list[Effect]()
        while self.swim.wake_at <= end:
            self.now = max(self.now, self.swim.wake_at)
            done += self._tick()
        self.now = end
        return done

    def until_ping(self, name: str, seconds: float = 60.0) -> Ping:
        """Let time pass until the machine pings this member, and return the ping.

        The member does not answer it, nor any later ping.
        """
        self.silent.add(name)
        end = self.now + seconds
        while self.now < end:
            self.now = self.swim.wake_at
            for _, message in sent(self._tick(), Ping):
                if isinstance(message, Ping) and message.target == name:
                    return message
        raise AssertionError(f"{name} was not probed")

    def _tick(self) -> list[Effect]:
        effects = self._keep(self.swim.tick(self.now, self.patience_s))
        for address, message in sent(effects, Ping):
            if isinstance(message, Ping) and message.target not in self.silent:
                member = self.swim.member(message.target)
                if member is not None and member.liveness is Liveness.ALIVE:
                    self.receive(Ack(origin(member), message.number), address)
        return effects

    def liveness(self, name: str) -> str:
        """Return what the machine believes of a member, or "unknown" if it has no record of it."""
        member = self.swim.member(name)
        return "unknown" if member is None else member.liveness.label

    def _keep(self, effects: list[Effect]) -> list[Effect]:
        self.effects += effects
        return effects


def sent(effects: list[Effect], *kinds: type) -> list[tuple[str, Message]]:
    """Return the messages that the effects send as datagrams, with their addresses."""
    return [
        (e.address, e.message)
        for e in effects
        if isinstance(e, SendDatagram) and (not kinds or isinstance(e.message, kinds))
    ]


def told(effects: list[Effect]) -> list[MemberRecord]:
    """Return the member records in the datagrams that the effects send."""
    return [update.member for _, message in sent(effects) for update in message.updates]


def events(effects: list[Effect]) -> list[tuple[str, str]]:
    """Return the member events among the effects, as (event, member)."""
    return [(e.event, e.member.name) for e in effects if isinstance(e, MemberChanged)]
