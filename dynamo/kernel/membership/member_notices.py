"""The notices that a node went away or came back."""

from __future__ import annotations

from dynamo.kernel.events import TOGETHER_S, Notice, Tell
from dynamo.kernel.gossip.swim.effects import MemberChanged
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import host_of
from dynamo.text.phrases import spoken_time


class MemberNotices:
    """Calls `tell` when nodes go away and come back. `me` is this member.

    A node is away when its last process is. A single process that stays away is a problem
    (`dynamo.ops.problems.rules.host_rules`).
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
                text = f"{host} runs with a new disk. It copies its data from the other nodes."
                return Notice("replaced", host, text, cause)
            if change.event == "returned" and is_first:
                after = "" if since is None else f" after {spoken_time(now - since)}"
                return Notice("returned", host, f"{host} is back{after}.", cause)
            return None
        running.discard(member.name)
        if not running:
            self._away.setdefault(host, now)
        # If it has left the ring, `dynamo.ops.events.ring_notices` tells that.
        if before is None or not before.is_running or member.has_left:
            return None
        if member.liveness is Liveness.LEFT:
            return None if running else Notice("stopped", host, f"{host} was stopped.", cause)
        self.died[member.name] = now
        text = f"{host} is away: it does not answer."
        return None if running else Notice("died", host, text, cause)

    def _is_disk_news(self, name: str, now: float) -> bool:
        """Return False if another process of the same host has just come with the new disk."""
        at, names = self._replaced.get(host_of(name), (now, {name}))
        if name in names or now - at > TOGETHER_S:
            self._replaced[host_of(name)] = now, {name}
            return True
        names.add(name)
        return False
