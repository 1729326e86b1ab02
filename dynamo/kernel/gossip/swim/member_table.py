"""The table of all other members, with the order in which they are probed.

The probe order is a shuffled list that is walked through again and again (SWIM §4.3). A new member
is inserted at a random position, and the list is shuffled after each pass. So one member probes
another at least once in 2n - 1 periods. Members that left stay in the table for a while as
tombstones, up to a limit.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

import attrs

from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord
from dynamo.kernel.hosts import host_of, index_of


@attrs.define
class Entry:
    """A member's record, and what only this node knows about the member."""

    member: MemberRecord
    since: float
    """Time at which the member's liveness last changed."""
    accuser: str = ""
    """Name of the member that reported this one as suspect, dead or left. Empty for a live
    member."""
    answered_at: float = float("-inf")
    """Time at which the member last answered a question of this node."""
    asked: float = float("-inf")
    """Time at which this node last began to probe the member."""
    told: float = float("-inf")
    """Time at which this node last told the member, or everybody, what it believes about the
    member."""
    blocked: bool = False
    """True if the member answers over TCP but not over UDP."""
    ignored: tuple[int, int, int] | None = None
    """The order of the member's record when the member last left a reminder unanswered."""


class MemberTable:
    """The other members by name. The table makes no decisions about them."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._entries: dict[str, Entry] = {}
        self._order: list[str] = []
        self._next = 0
        self._counts = dict.fromkeys(Liveness, 0)
        self._running: dict[str, set[str]] = {}
        """The names of the members that are believed to be up, by host."""
        self.remembered: dict[str, MemberRecord] = {}
        """Members known from disk that have no entry yet. Each of them gets one in the end."""

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries.values())

    def get(self, name: str) -> Entry | None:
        """Return the member's entry, or None if the name is unknown."""
        return self._entries.get(name)

    def known_members(self) -> tuple[MemberRecord, ...]:
        """Return all records, with those that are only `remembered`."""
        known = self.remembered | {entry.member.name: entry.member for entry in self}
        return tuple(known.values())

    def count(self, liveness: Liveness) -> int:
        """Return the number of members with this liveness."""
        return self._counts[liveness]

    @property
    def running(self) -> int:
        """The number of members believed to be up, this node included."""
        return 1 + self._counts[Liveness.ALIVE] + self._counts[Liveness.SUSPECT]

    def hosts_running(self, me: str) -> int:
        """Return the number of hosts believed to be up, with that of this node, called `me`."""
        return len(self._running) + (host_of(me) not in self._running)

    def running_beside(self, name: str) -> list[Entry]:
        """Return the other members on the host of a member that are believed to be up, by index."""
        names = sorted(self._running.get(host_of(name), ()), key=index_of)
        return [self._entries[other] for other in names if other != name]

    def put(self, member: MemberRecord, now: float) -> Entry:
        """Store a record. A member with a new name gets a random position in the probe order."""
        entry = self._entries.get(member.name)
        if entry is None:
            entry = self._entries[member.name] = Entry(member, now)
            self.remembered.pop(member.name, None)
            index = self._rng.randrange(len(self._order) + 1)
            self._order.insert(index, member.name)
            # The insertion has moved the next target by one position.
            self._next += index < self._next
        else:
            self._counts[entry.member.liveness] -= 1
            if entry.member.liveness is not member.liveness:
                entry.since = now
            # Another process has the name now. The old one's answers prove nothing about it.
            if entry.member.identity != member.identity:
                entry.answered_at, entry.blocked = float("-inf"), False
            entry.member = member
        self._counts[member.liveness] += 1
        self._note_running(member.name, member.is_running)
        return entry

    def remove(self, name: str) -> None:
        """Forget a member completely."""
        entry = self._entries.pop(name)
        self._counts[entry.member.liveness] -= 1
        index = self._order.index(name)
        del self._order[index]
        self._next -= index < self._next
        self._note_running(name, False)

    def _note_running(self, name: str, is_running: bool) -> None:
        host = host_of(name)
        if is_running:
            self._running.setdefault(host, set()).add(name)
        elif name in self._running.get(host, ()):
            self._running[host].remove(name)
            if not self._running[host]:
                del self._running[host]

    def next_target(self) -> Entry | None:
        """Return the next member to probe, or None if no other member is up."""
        for _ in range(len(self._order) + 1):
            if self._next >= len(self._order):
                self._rng.shuffle(self._order)
                self._next = 0
            if not self._order:
                return None
            entry = self._entries[self._order[self._next]]
            self._next += 1
            if entry.member.is_running:
                return entry
        return None

    def sample(self, count: int, wanted: Callable[[Entry], bool]) -> list[Entry]:
        """Return up to `count` different members for which `wanted` is true, in a random choice."""
        found: dict[str, Entry] = {}
        # In a large table a few random tries usually suffice, and save a look at every member.
        if len(self._order) > 4 * count:
            for _ in range(3 * count):
                name = self._order[self._rng.randrange(len(self._order))]
                if wanted(self._entries[name]):
                    found[name] = self._entries[name]
                if len(found) == count:
                    return list(found.values())
        fitting = [self._entries[name] for name in self._order if wanted(self._entries[name])]
        return self._rng.sample(fitting, min(count, len(fitting)))
