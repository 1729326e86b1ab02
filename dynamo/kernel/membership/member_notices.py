"""Chooses which changes of members and layouts people want to hear of."""

from __future__ import annotations

import re
from collections.abc import Iterable

from dynamo.kernel import events
from dynamo.kernel.events import MembersChange, Notice, NoticeReport, Tell
from dynamo.kernel.gossip.swim.effects import MemberChanged
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import by_host, host_of, hosts_of
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.events.event_log import KEPT

Rings = tuple[Ring, Ring | None]
"""The ring that reads use, and the second one that writes must reach while the ring changes."""

TOGETHER_S = 60.0
"""Seconds in which the processes of a host tell of one thing."""

_MEASURE = re.compile(r"[\d.,]+ (s|min|hours?|days?|bytes?|[kMGT]B)\b")


class MemberStory:
    """Calls `tell` when nodes go away and come back. `me` is this member.

    A node is away when its last process is. A single process that stays away is a problem
    (`dynamo.features.multicore.problem_rules`).
    """

    def __init__(self, tell: Tell, me: str = "") -> None:
        self._tell = tell
        self._running: dict[str, set[str]] = {host_of(me): {me}}
        """The processes of each host that are up."""

        self._away: dict[str, float] = {}
        """Time since which each host has been away."""

        self._replaced: dict[str, tuple[float, set[str]]] = {}
        """Time at which each host last came with a new disk, and its processes that had it."""

        self.died: dict[str, float] = {}
        """Time at which this node saw each member die that is away now."""

    def tell_change(self, change: MemberChanged, now: float) -> bool:
        """Tell a change of a member. Return False if it means nothing to people.

        `now` is in seconds of a monotonic clock.
        """
        notice = self._notice(change, now)
        if notice is not None:
            self._tell(notice)
        return notice is not None

    def _notice(self, change: MemberChanged, now: float) -> Notice | None:
        member, before, cause = change.member, change.before, change.cause
        host = host_of(member.name)
        running = self._running.setdefault(host, set())
        if member.is_running:
            is_first, since = not running - {member.name}, self._away.pop(host, None)
            running.add(member.name)
            self.died.pop(member.name, None)
            if change.event == "replaced" and self._is_disk_news(member.name, now):
                return events.member_replaced(member, cause)
            if change.event == "returned" and is_first:
                away_s = None if since is None else now - since
                return events.member_returned(member, cause, away_s)
            return None
        running.discard(member.name)
        if not running:
            self._away.setdefault(host, now)
        # If it has left the ring, `RingStory` tells that.
        if before is None or not before.is_running or member.has_left:
            return None
        if member.liveness is Liveness.LEFT:
            return None if running else events.member_stopped(member, cause)
        self.died[member.name] = now
        return None if running else events.member_died(member, cause)

    def _is_disk_news(self, name: str, now: float) -> bool:
        """Return False if another process of the same host has just come with the new disk."""
        at, names = self._replaced.get(host_of(name), (now, {name}))
        if name in names or now - at > TOGETHER_S:
            self._replaced[host_of(name)] = now, {name}
            return True
        names.add(name)
        return False


class RingStory:
    """Calls `tell` when a change of the ring begins and ends.

    `layout` is the one that the node had when it started.
    """

    def __init__(self, tell: Tell, layout: Layout) -> None:
        self._tell = tell
        self.layout = layout
        """The layout that was followed last."""

        self._settled = layout.members
        """The members of the last ring that was complete."""

        self._began: float | None = None
        """Time when the present change began, None if there is none."""

        self._moved = 0
        """Copies of partitions that get another owner by the present change."""

        self._size = 0.0
        """Their size in bytes, 0 if it was not known when the change began."""

        self._dead: frozenset[str] = frozenset()
        """The nodes that were away when the present change began."""

    def follow(
        self, layout: Layout, now: float, rings: Rings, copy_bytes: float, dead: Iterable[str]
    ) -> None:
        """Tell what a new layout means. Do nothing if the layout is the same as before.

        `rings` are those of the layout. `copy_bytes` is the average size of a copy of a partition.
        `dead` has the nodes that are away.
        """
        old, self.layout = self.layout, layout
        if layout == old:
            return
        if layout.birth != old.birth:
            self._settled = layout.members
            if layout.version == 1:
                self._tell(events.cluster_founded(hosts_of(layout.names())))
        if layout.stage != "going" and layout.members != self._settled:
            # This also ends a change whose last steps this node has missed.
            change, size = self._change(layout.members), self._size or self._moved * copy_bytes
            seconds = None if self._began is None else now - self._began
            self._tell(events.ring_changed(change, size, seconds))
            self._settled, self._began, self._moved, self._size = layout.members, None, 0, 0.0
        if layout.stage == "coming":
            self._began = now if self._began is None else self._began
            self._moved, self._dead = _moved_copies(*rings), frozenset(dead)
            self._size = self._moved * copy_bytes
            self._tell(events.ring_changing(self._change(layout.second_members), self._size))
        elif layout.stage == "steady" and self._began is not None:
            self._tell(events.ring_change_cancelled(host_of(layout.names()[0])))
            self._began, self._moved, self._size = None, 0, 0.0

    def _change(self, members: Iterable[RingMember]) -> MembersChange:
        """Return how these members differ from those of the last complete ring."""
        old, new = _by_host(self._settled), _by_host(members)
        gone = sorted(old.keys() - new.keys())
        changed = sorted(n for n in new.keys() & old.keys() if new[n] != old[n])
        return MembersChange(
            joined=tuple(sorted(new.keys() - old.keys())),
            left=tuple(name for name in gone if name not in self._dead),
            removed=tuple(name for name in gone if name in self._dead),
            resized=tuple(name for name in changed if new[name][0] != old[name][0]),
            regrouped=tuple(name for name in changed if new[name][0] == old[name][0]),
        )


class Repeats:
    """Recognizes a notice that another process of the same host has just reported."""

    def __init__(self) -> None:
        self._told: dict[tuple[str, str], tuple[float, set[str]]] = {}
        """By host and gist, the time of the first report, and the processes that made one."""

    def is_repeat(self, reporter: str, report: NoticeReport) -> bool:
        """Note a report of a member. Return True if people know of it already."""
        if len(self._told) > KEPT:
            del self._told[next(iter(self._told))]
        key = host_of(reporter), without_measures(report.text)
        at, reporters = self._told.get(key, (report.at, {reporter}))
        # A bucket may be made again through another process, and that is news.
        is_news = reporter in reporters or report.kind.startswith("bucket_")
        if is_news or abs(report.at - at) > TOGETHER_S:
            self._told[key] = report.at, {reporter}
            return False
        reporters.add(reporter)
        return True


def without_measures(text: str) -> str:
    """Return a text without its times and sizes, which each process measures differently."""
    return _MEASURE.sub("", text)


def _by_host(members: Iterable[RingMember]) -> dict[str, list[RingMember]]:
    named = {member.name: member for member in members}
    return {host: [named[name] for name in names] for host, names in by_host(named).items()}


def _moved_copies(old: Ring, new: Ring | None) -> int:
    """Return how many copies of partitions have other owners in the new ring, at least."""
    if new is None:
        return 0
    before = {m.name: old.partitions_owned(m.name) for m in old.members}
    gains = (new.partitions_owned(m.name) - before.get(m.name, 0) for m in new.members)
    return sum(gain for gain in gains if gain > 0)
