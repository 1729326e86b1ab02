"""The notices that a change of the ring begins or ends."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

import attrs

from dynamo.kernel.events import Notice, Tell
from dynamo.kernel.hosts import by_host, host_of, hosts_of
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.text.phrases import spoken_names, spoken_size, spoken_time

Rings = tuple[Ring, Ring | None]
"""The ring that reads use, and the second one that writes must reach while the ring changes."""

SIZE_MIN = 1_000_000
"""Fewer bytes than this are not worth a word."""


class RingNotices:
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
                self._tell(cluster_founded(hosts_of(layout.names())))
        if layout.stage != "going" and layout.members != self._settled:
            # This also ends a change whose last steps this node has missed.
            change, size = self._change(layout.members), self._size or self._moved * copy_bytes
            seconds = None if self._began is None else now - self._began
            self._tell(ring_changed(change, size, seconds))
            self._settled, self._began, self._moved, self._size = layout.members, None, 0, 0.0
        if layout.stage == "coming":
            self._began = now if self._began is None else self._began
            self._moved, self._dead = _moved_copies(*rings), frozenset(dead)
            self._size = self._moved * copy_bytes
            self._tell(ring_changing(self._change(layout.second_members), self._size))
        elif layout.stage == "steady" and self._began is not None:
            self._tell(ring_change_cancelled(host_of(layout.names()[0])))
            self._began, self._moved, self._size = None, 0, 0.0

    def _change(self, members: Iterable[RingMember]) -> MembersChange:
        """Return how these members differ from those of the last complete ring."""
        old, new = _by_host(self._settled), _by_host(members)
        gone = sorted(old.keys() - new.keys())
        changed = sorted(n for n in new.keys() & old.keys() if new[n] != old[n])
        with_disks = tuple(name for name in changed if any(member.size for member in new[name]))
        changed = [name for name in changed if name not in with_disks]
        return MembersChange(
            joined=tuple(sorted(new.keys() - old.keys())),
            left=tuple(name for name in gone if name not in self._dead),
            removed=tuple(name for name in gone if name in self._dead),
            resized=tuple(name for name in changed if new[name][0] != old[name][0]),
            regrouped=tuple(name for name in changed if new[name][0] == old[name][0]),
            with_disks=with_disks,
        )


@attrs.frozen(kw_only=True)
class MembersChange:
    """The names of the nodes that a change of the ring is about."""

    joined: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    """Nodes that were away, and did not hand over their data themselves."""

    resized: tuple[str, ...] = ()
    """Nodes with another weight or zone."""

    regrouped: tuple[str, ...] = ()
    """Nodes of which only the number of processes changes."""

    with_disks: tuple[str, ...] = ()
    """Nodes with disks that change."""


_CHANGES = (
    (
        ("joining", "is joining the cluster", "are joining the cluster"),
        ("joined", "has joined the cluster", "have joined the cluster"),
    ),
    (
        ("leaving", "is leaving the cluster", "are leaving the cluster"),
        ("left", "has left the cluster", "have left the cluster"),
    ),
    (
        ("removing", "is being removed from the cluster", "are being removed from the cluster"),
        ("removed", "was removed from the cluster", "were removed from the cluster"),
    ),
    (
        ("resizing", "is changing its weight or zone", "are changing their weights or zones"),
        ("resized", "has changed its weight or zone", "have changed their weights or zones"),
    ),
    (
        (
            "regrouping",
            "is changing its number of processes",
            "are changing their numbers of processes",
        ),
        ("regrouped", "has its new number of processes", "have their new numbers of processes"),
    ),
    (
        ("resizing", "is moving data between disks", "are moving data between disks"),
        (
            "resized",
            "has finished moving data between disks",
            "have finished moving data between disks",
        ),
    ),
)
"""For each field of `MembersChange`, the kind and the words during and after the change."""


def cluster_founded(names: Sequence[str]) -> Notice:
    """Tell that nodes without a cluster have founded one."""
    return Notice("founded", names[0], f"The cluster was bootstrapped with {spoken_names(names)}.")


def ring_changing(change: MembersChange, size: float) -> Notice:
    """Tell that a change of the ring begins, which moves about `size` bytes."""
    kind, node, text = _members_changed(change, 0)
    move = f" About {spoken_size(size)} will move." if size >= SIZE_MIN else ""
    return Notice(kind, node, text + move)


def ring_changed(change: MembersChange, size: float, seconds: float | None) -> Notice:
    """Tell that a change of the ring is complete. `seconds` is None if its begin is not known."""
    kind, node, text = _members_changed(change, 1)
    took = "" if seconds is None else f" in {spoken_time(seconds)}"
    if size >= SIZE_MIN:
        text += f" About {spoken_size(size)} moved{took}."
    return Notice(kind, node, text)


def ring_change_cancelled(node: str) -> Notice:
    """Tell that the ring stays as it was."""
    return Notice("cancelled", node, "The ring change was cancelled.")


def _members_changed(change: MembersChange, done: Literal[0, 1]) -> tuple[str, str, str]:
    """Return the kind of a change, its first node, and one sentence for each kind of change."""
    found = []
    for names, words in zip(attrs.astuple(change, recurse=False), _CHANGES, strict=True):
        kind, one, many = words[done]
        if names:
            text = f"{spoken_names(names)} {one if len(names) == 1 else many}."
            found.append((kind, names[0], text))
    return found[0][0], found[0][1], " ".join(text for _, _, text in found)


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
