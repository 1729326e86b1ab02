"""State shared by the components of a `SwimMachine`, including timers and the health score."""

import heapq
import random
from typing import Any

import attrs

from dynamo.common.bounds import BoundedMap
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

TimerKey = tuple[Any, ...]
"""The method that a timer calls, followed by its arguments."""

NEVER = float("inf")

ADDRESSES_MAX = 4096
"""The number of former member addresses that a node remembers."""


class TimerHeap:
    """A heap of pending timers, with at most one deadline per key."""

    def __init__(self) -> None:
        self._deadlines: dict[TimerKey, float] = {}
        self._heap: list[tuple[float, int, TimerKey]] = []
        self._serial = 0

    def due_at(self, key: TimerKey) -> float:
        return self._deadlines.get(key, NEVER)

    def set(self, key: TimerKey, deadline: float) -> None:
        self._deadlines[key] = deadline
        # The counter breaks ties in insertion order.
        self._serial += 1
        heapq.heappush(self._heap, (deadline, self._serial, key))

    def set_earlier(self, key: TimerKey, deadline: float) -> None:
        """Schedule a timer for `deadline`, unless it is already due earlier."""
        if deadline < self.due_at(key):
            self.set(key, deadline)

    def cancel(self, key: TimerKey) -> None:
        self._deadlines.pop(key, None)

    def clear(self) -> None:
        self._deadlines.clear()
        self._heap.clear()

    @property
    def next_at(self) -> float:
        """The earliest deadline, or `NEVER`."""
        # `set` and `cancel` leave outdated times in the heap. They are dropped here.
        while self._heap and self._deadlines.get(self._heap[0][2]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else NEVER

    def pop_due(self, now: float) -> TimerKey | None:
        """Remove and return the next expired timer, or None."""
        if self.next_at > now:
            return None
        key = heapq.heappop(self._heap)[2]
        del self._deadlines[key]
        return key

    def postpone_all(self, seconds: float) -> None:
        """Delay all timers equally, preserving their order."""
        timers = sorted(
            (deadline, serial, key)
            for deadline, serial, key in self._heap
            if self._deadlines.get(key) == deadline
        )
        self.clear()
        for deadline, _, key in timers:
            self.set(key, deadline + seconds)


@attrs.define(eq=False, repr=False)
class LocalHealthScore:
    """The local health score (Lifeguard §IV-A, LHA-Probe), from 0 (healthy) to `limit` - 1.

    Missed nacks, refutations and process pauses raise it; successful probes lower it. Probe
    intervals and timeouts are multiplied by (score + 1), so a slow node suspects others less often.
    """

    limit: int
    score: int = 0

    def change_by(self, delta: int) -> None:
        self.score = min(self.limit - 1, max(0, self.score + delta))

    def scale(self, seconds: float) -> float:
        """Scale a probe timeout or interval by the health score."""
        return seconds * (self.score + 1)


@attrs.define(repr=False)
class MachineState:
    """This node's record and timers, plus the time and effects of the current `SwimMachine`
    call."""

    settings: GossipSettings
    me: MemberRecord
    cluster: str
    rng: random.Random
    table: MemberTable
    awareness: LocalHealthScore
    silence_grace_s: float = attrs.field(default=0.0, init=False)
    """The minimum duration of a probe under the current load."""
    secret: bool = True
    """True if messages are authenticated with a shared secret."""
    timers: TimerHeap = attrs.field(factory=TimerHeap)
    now: float = 0.0
    """Monotonic time of the current call, in seconds."""
    effects: list[Effect] = attrs.field(factory=list)
    """Effects to return from the current call."""
    counts: dict[str, int] = attrs.field(factory=dict)
    """Event counters for metrics."""
    stopped: bool = False
    addresses: BoundedMap[str, None] = attrs.field(factory=lambda: BoundedMap(ADDRESSES_MAX))
    """The addresses that members of this cluster have had."""

    @property
    def origin(self) -> MemberId:
        """The sender id for this node's messages."""
        return MemberId(self.me.name, self.me.identity, self.me.incarnation)

    @property
    def has_claimed_name(self) -> bool:
        """True once this node has claimed its name with a nonzero incarnation."""
        return self.me.incarnation > 0

    @property
    def skips_verification(self) -> bool:
        """True if third-party records need no verification (see the `introductions` module)."""
        return self.secret or not self.me.layout

    @property
    def is_stopping(self) -> bool:
        """True once this node has announced its shutdown."""
        return self.me.liveness is Liveness.LEFT

    def schedule(self, key: TimerKey, delay_s: float) -> None:
        self.timers.set(key, self.now + delay_s)

    def raise_incarnation(self, incarnation: int, liveness: Liveness | None = None) -> None:
        """Adopt a higher incarnation, which is persisted before it is sent."""
        assert incarnation > self.me.incarnation, "an incarnation may only rise"
        self.me = self.me.with_incarnation(
            incarnation, self.me.liveness if liveness is None else liveness
        )
        self.effects.append(PersistIncarnation(incarnation))

    def report_change(
        self, event: Event, member: MemberRecord, before: MemberRecord | None, cause: str
    ) -> None:
        """Emit `MemberChanged`, and schedule a write of the member list."""
        self.effects.append(MemberChanged(event, member, before, cause))
        # The list records which directory holds each name, so a replacement is stored at once.
        self._persist_after(0.0 if event == "replaced" else self.settings.persist_delay)

    def remember_address(self, address: str) -> None:
        """Record that a member of this cluster has an address."""
        if address not in self.addresses:
            self.addresses[address] = None
            self._persist_after(self.settings.persist_delay)

    def _persist_after(self, seconds: float) -> None:
        self.timers.set_earlier((self._persist,), self.now + seconds)

    def _persist(self) -> None:
        self.effects.append(PersistMembers(self.table.known_members(), tuple(self.addresses)))

    def stop(self, effect: GossipStopped) -> None:
        self.stopped = True
        self.timers.clear()
        self.effects.append(effect)

    def increment_counter(self, counter: str) -> None:
        self.counts[counter] = self.counts.get(counter, 0) + 1
