"""The state that all parts of one `SwimMachine` share: the timers, the health score, and the rest.

Nothing here reads a clock. The caller of the machine passes in the time with each call.
"""

from __future__ import annotations

import heapq
import random
from typing import Any

import attrs

from dynamo.kernel.gossip.swim.effects import (
    Effect,
    Event,
    GossipStopped,
    MemberChanged,
    PersistIncarnation,
    PersistMembers,
)
from dynamo.kernel.gossip.swim.member import Liveness, MemberId, MemberRecord
from dynamo.kernel.gossip.swim.member_table import MemberTable
from dynamo.kernel.gossip.swim.settings import GossipSettings

Key = tuple[Any, ...]
"""The method that a timer calls, followed by its arguments."""

NEVER = float("inf")


class Timers:
    """The times at which the machine wants to do something. Each key has at most one time."""

    def __init__(self) -> None:
        self._at: dict[Key, float] = {}
        self._heap: list[tuple[float, int, Key]] = []
        self._count = 0

    def __len__(self) -> int:
        return len(self._at)

    def due_at(self, key: Key) -> float:
        """Return the time at which the key is due, or `NEVER`."""
        return self._at.get(key, NEVER)

    def set(self, key: Key, at: float) -> None:
        """Make the key due at `at`, in place of its earlier time."""
        self._at[key] = at
        # The count keeps keys with the same time in the order in which they were set.
        self._count += 1
        heapq.heappush(self._heap, (at, self._count, key))

    def set_earlier(self, key: Key, at: float) -> None:
        """Make the key due at `at`, unless it is due earlier already."""
        if at < self.due_at(key):
            self.set(key, at)

    def cancel(self, key: Key) -> None:
        """Remove the key's time, if it has one."""
        self._at.pop(key, None)

    def clear(self) -> None:
        """Remove all times."""
        self._at.clear()
        self._heap.clear()

    @property
    def next_at(self) -> float:
        """The earliest time at which a key is due, or `NEVER`."""
        # `set` and `cancel` leave outdated times in the heap. They are dropped here.
        while self._heap and self._at.get(self._heap[0][2]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else NEVER

    def pop_due(self, now: float) -> Key | None:
        """Remove and return one key that is due, or return None."""
        if self.next_at > now:
            return None
        key = heapq.heappop(self._heap)[2]
        del self._at[key]
        return key

    def postpone_all(self, seconds: float) -> None:
        """Put off all keys by the same time, in their old order."""
        order = sorted((at, count, key) for at, count, key in self._heap if self._at.get(key) == at)
        self.clear()
        for at, _, key in order:
            self.set(key, at + seconds)


@attrs.define(eq=False)
class Awareness:
    """The node's estimate of its own health (Lifeguard §IV-A, LHA-Probe).

    The score runs from 0 (healthy) to `limit` - 1. It rises if a probe fails and the helpers'
    nacks are missing too. It also rises if this node had to refute a suspicion or its process
    stood still. It falls with every successful probe. As in the paper, probe intervals and
    time-outs are multiplied by (score + 1). So a slow node accuses others less often.
    """

    limit: int
    """Number of possible scores. 1 switches the estimate off."""
    score: int = 0

    def change_by(self, delta: int) -> None:
        """Raise the score by `delta`, or lower it if `delta` is negative."""
        self.score = min(self.limit - 1, max(0, self.score + delta))

    def scale(self, seconds: float) -> float:
        """Return a time-out or an interval of the probes, adapted to the score."""
        return seconds * (self.score + 1)


@attrs.define
class MachineState:
    """The node's own record, the time of the present call, and the effects collected in it."""

    settings: GossipSettings
    me: MemberRecord
    """The node's own record."""
    cluster: str
    rng: random.Random
    table: MemberTable
    awareness: Awareness
    secret: bool = True
    """True if the cluster has a shared secret, so that only members can send messages to this
    node."""
    timers: Timers = attrs.field(factory=Timers)
    now: float = 0.0
    """Time of the present call in seconds, on the caller's monotonic clock."""
    effects: list[Effect] = attrs.field(factory=list)
    """Effects to return from the present call."""
    counts: dict[str, int] = attrs.field(factory=dict)
    """Counts of the events that are worth a metric, by the event's name."""
    stopped: bool = False
    """True after the machine has ended. Then it does nothing any more."""

    @property
    def origin(self) -> MemberId:
        """This node's signature in its messages."""
        return MemberId(self.me.name, self.me.identity, self.me.incarnation)

    @property
    def claimed(self) -> bool:
        """True if this node has claimed its name under an incarnation of its own."""
        return self.me.incarnation > 0

    @property
    def trusts_hearsay(self) -> bool:
        """True if this node believes what a sender says about other members. The reasons are in
        `dynamo.kernel.gossip.swim.introductions`."""
        return self.secret or not self.me.layout

    @property
    def is_stopping(self) -> bool:
        """True if this node has announced that it stops."""
        return self.me.liveness is Liveness.LEFT

    def raise_incarnation(self, incarnation: int, liveness: Liveness | None = None) -> None:
        """Take a higher incarnation. It is on disk before any other node hears of it."""
        assert incarnation > self.me.incarnation, "an incarnation may only rise"
        self.me = self.me.with_incarnation(
            incarnation, self.me.liveness if liveness is None else liveness
        )
        self.effects.append(PersistIncarnation(incarnation))

    def report_change(
        self, event: Event, member: MemberRecord, before: MemberRecord | None, cause: str
    ) -> None:
        """Report a changed member to the caller, and have the member list stored soon."""
        self.effects.append(MemberChanged(event, member, before, cause))
        self.timers.set_earlier((self._persist,), self.now + self.settings.persist_delay)

    def _persist(self) -> None:
        self.effects.append(PersistMembers(self.table.known_members()))

    def stop(self, effect: GossipStopped) -> None:
        """End the machine."""
        self.stopped = True
        self.timers.clear()
        self.effects.append(effect)

    def add_count(self, what: str) -> None:
        """Count one event for the metrics."""
        self.counts[what] = self.counts.get(what, 0) + 1
