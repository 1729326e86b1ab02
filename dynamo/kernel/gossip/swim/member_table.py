"""The table of other members, with a randomized round-robin probe order (SWIM §4.3).

New members are inserted at a random position, and the order is reshuffled after each round, so each
member is probed at least once in 2n - 1 periods. Departed members remain as tombstones for a time.
"""

import random
from collections.abc import Callable, Iterator

import attrs

from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord
from dynamo.kernel.hosts import host_of, process_index_of


@attrs.define
class MemberEntry:
    """A member's record, plus local bookkeeping that is not gossiped."""

    member: MemberRecord
    changed_at: float
    """Time at which the member's liveness last changed."""
    accuser: str = ""
    """The member that reported this one as suspect, dead or left; "" if alive."""
    responded_at: float = float("-inf")
    """When the member last responded to this node."""
    probed_at: float = float("-inf")
    """Time at which this node last began to probe the member."""
    notified_at: float = float("-inf")
    """When this node last sent or broadcast the member's status, for rate limiting."""
    is_udp_blocked: bool = False
    """True if the member answers over TCP but not over UDP."""
    ignored_reminder: tuple[int, int, int] | None = None
    """The `MemberRecord.order` at which the member last failed to acknowledge a `Reminder`."""


class MemberTable:
    """The other members, indexed by name, host and liveness."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._entries: dict[str, MemberEntry] = {}
        self._probe_order: list[str] = []
        self._next_index = 0
        self._counts = dict.fromkeys(Liveness, 0)
        self._running: dict[str, set[str]] = {}
        """The names of the members that are believed to be up, by host."""
        self.remembered: dict[str, MemberRecord] = {}
        """Persisted members that have not been added to the table yet."""

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[MemberEntry]:
        return iter(self._entries.values())

    def get(self, name: str) -> MemberEntry | None:
        return self._entries.get(name)

    def find_record(self, name: str) -> MemberRecord | None:
        """Return a member's record, even if it is only persisted and not yet in the table."""
        entry = self._entries.get(name)
        return self.remembered.get(name) if entry is None else entry.member

    def known_members(self) -> tuple[MemberRecord, ...]:
        """Return all records, including persisted members not yet in the table."""
        records = self.remembered | {entry.member.name: entry.member for entry in self}
        return tuple(records.values())

    def count(self, liveness: Liveness) -> int:
        return self._counts[liveness]

    @property
    def running_count(self) -> int:
        """The number of members believed to be up, this node included."""
        return 1 + self._counts[Liveness.ALIVE] + self._counts[Liveness.SUSPECT]

    def count_running_hosts(self, local_name: str) -> int:
        """Return the number of hosts believed to be up, including that of the node `local_name`."""
        return len(self._running) + (host_of(local_name) not in self._running)

    def running_on_same_host(self, name: str) -> list[MemberEntry]:
        """Return the other running members on the same host as `name`, in process order."""
        names = sorted(self._running.get(host_of(name), ()), key=process_index_of)
        return [self._entries[sibling] for sibling in names if sibling != name]

    def put(self, member: MemberRecord, now: float) -> MemberEntry:
        """Store a record. A member with a new name gets a random position in the probe order."""
        entry = self._entries.get(member.name)
        if entry is None:
            entry = self._entries[member.name] = MemberEntry(member, now)
            self.remembered.pop(member.name, None)
            index = self._rng.randrange(len(self._probe_order) + 1)
            self._probe_order.insert(index, member.name)
            # The insertion has moved the next target by one position.
            self._next_index += index < self._next_index
        else:
            self._counts[entry.member.liveness] -= 1
            if entry.member.liveness is not member.liveness:
                entry.changed_at = now
            # A different node now has the name, so discard its predecessor's probe results.
            if entry.member.identity != member.identity:
                entry.responded_at = float("-inf")
                entry.is_udp_blocked = False
            entry.member = member
        self._counts[member.liveness] += 1
        self._index_running(member.name, member.is_running)
        return entry

    def remove(self, name: str) -> None:
        entry = self._entries.pop(name)
        self._counts[entry.member.liveness] -= 1
        index = self._probe_order.index(name)
        del self._probe_order[index]
        self._next_index -= index < self._next_index
        self._index_running(name, False)

    def _index_running(self, name: str, is_running: bool) -> None:
        host = host_of(name)
        if is_running:
            self._running.setdefault(host, set()).add(name)
        elif name in self._running.get(host, ()):
            self._running[host].remove(name)
            if not self._running[host]:
                del self._running[host]

    def next_probe_target(self) -> MemberEntry | None:
        """Return the next member to probe, or None if no other member is up."""
        for _ in range(len(self._probe_order) + 1):
            if self._next_index >= len(self._probe_order):
                self._rng.shuffle(self._probe_order)
                self._next_index = 0
            if not self._probe_order:
                return None
            entry = self._entries[self._probe_order[self._next_index]]
            self._next_index += 1
            if entry.member.is_running:
                return entry
        return None

    def sample(self, count: int, predicate: Callable[[MemberEntry], bool]) -> list[MemberEntry]:
        """Return a random sample of up to `count` members that satisfy `predicate`."""
        picks: dict[str, MemberEntry] = {}
        # In a large table, rejection sampling usually avoids a full scan.
        if len(self._probe_order) > 4 * count:
            for _ in range(3 * count):
                name = self._probe_order[self._rng.randrange(len(self._probe_order))]
                if predicate(self._entries[name]):
                    picks[name] = self._entries[name]
                if len(picks) == count:
                    return list(picks.values())
        candidates = [
            self._entries[name] for name in self._probe_order if predicate(self._entries[name])
        ]
        return self._rng.sample(candidates, min(count, len(candidates)))
