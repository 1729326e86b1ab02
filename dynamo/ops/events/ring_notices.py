"""Notices for the start and end of ring changes."""

from collections.abc import Iterable
from typing import Literal

import attrs

from dynamo.kernel.events import Notice, Notify
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.cluster.host_status import group_by_host
from dynamo.text.phrases import format_names, format_seconds, format_size

Rings = tuple[Ring, Ring | None]
"""The ring that reads use, and the second one that writes must reach while the ring changes."""

SIZE_MIN = 1_000_000
"""Transfers smaller than this are not mentioned in a notice."""


class RingChangeNotifier:
    """Emits a notice when a ring change starts or ends. `layout` is the layout at startup."""

    def __init__(self, report: Notify, layout: Layout) -> None:
        self._report = report
        self.layout = layout
        """The last layout passed to `follow`."""

        self._settled_members = layout.members
        """The ring members as of the last completed ring change."""

        self._started_at: float | None = None
        """The start time of the current change, or None."""

        self._moved_replicas = 0
        """The number of partition replicas that the current change moves."""

        self._moved_bytes = 0.0
        """The bytes to move, or 0 if unknown when the change started."""

        self._dead_hosts: frozenset[str] = frozenset()
        """The nodes that were down when the current change started."""

    def follow(
        self,
        layout: Layout,
        now: float,
        rings: Rings,
        replica_bytes: float,
        dead_hosts: Iterable[str],
    ) -> None:
        """Emit the notices for a new layout, if it differs from the last one.

        `rings` are the layout's rings. `replica_bytes` is the average size of a partition replica.
        """
        old_layout, self.layout = self.layout, layout
        if layout == old_layout:
            return
        if layout.birth != old_layout.birth:
            self._settled_members = layout.members
            if layout.version == 1:
                hosts = hosts_of(layout.names())
                message = f"The cluster was bootstrapped with {format_names(hosts)}."
                self._report(Notice("founded", hosts[0], message))
        if layout.stage != "going" and layout.members != self._settled_members:
            # This also ends a change whose last steps this node has missed.
            change = self._diff_members(layout.members)
            size = self._moved_bytes or self._moved_replicas * replica_bytes
            duration_s = None if self._started_at is None else now - self._started_at
            self._report(ring_changed(change, size, duration_s))
            self._settled_members = layout.members
            self._started_at = None
            self._moved_replicas = 0
            self._moved_bytes = 0.0
        if layout.stage == "coming":
            self._started_at = now if self._started_at is None else self._started_at
            self._moved_replicas = _count_moved_replicas(*rings)
            self._dead_hosts = frozenset(dead_hosts)
            self._moved_bytes = self._moved_replicas * replica_bytes
            self._report(
                ring_changing_notice(self._diff_members(layout.second_members), self._moved_bytes)
            )
        elif layout.stage == "steady" and self._started_at is not None:
            node = host_of(layout.names()[0])
            self._report(Notice("cancelled", node, "The ring change was cancelled."))
            self._started_at = None
            self._moved_replicas = 0
            self._moved_bytes = 0.0

    def _diff_members(self, members: Iterable[RingMember]) -> MembersChange:
        """Compare the given members with the membership after the last completed ring change."""
        old_hosts = group_by_host(self._settled_members)
        new_hosts = group_by_host(members)
        departed_hosts = sorted(old_hosts.keys() - new_hosts.keys())
        changed_hosts = sorted(
            n for n in new_hosts.keys() & old_hosts.keys() if new_hosts[n] != old_hosts[n]
        )
        with_disks = tuple(
            name for name in changed_hosts if any(member.size for member in new_hosts[name])
        )
        changed_hosts = [name for name in changed_hosts if name not in with_disks]
        return MembersChange(
            joined=tuple(sorted(new_hosts.keys() - old_hosts.keys())),
            left=tuple(name for name in departed_hosts if name not in self._dead_hosts),
            removed=tuple(name for name in departed_hosts if name in self._dead_hosts),
            resized=tuple(
                name for name in changed_hosts if new_hosts[name][0] != old_hosts[name][0]
            ),
            regrouped=tuple(
                name for name in changed_hosts if new_hosts[name][0] == old_hosts[name][0]
            ),
            with_disks=with_disks,
        )


@attrs.frozen(kw_only=True)
class MembersChange:
    """The nodes affected by a ring change."""

    joined: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    """Nodes that were removed while down, without handing off their data."""

    resized: tuple[str, ...] = ()
    """Nodes whose weight or zone changed."""

    regrouped: tuple[str, ...] = ()
    """Nodes for which only the process count changed."""

    with_disks: tuple[str, ...] = ()
    """Nodes whose disks changed."""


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
"""Notice templates (kind, singular, plural) for the start and end of each type of ring change."""


def ring_changing_notice(change: MembersChange, size: float) -> Notice:
    """Return the notice for the start of a ring change that moves about `size` bytes."""
    kind, node, message = _describe_change(change, 0)
    size_note = f" About {format_size(size)} will move." if size >= SIZE_MIN else ""
    return Notice(kind, node, message + size_note)


def ring_changed(change: MembersChange, size: float, duration_s: float | None) -> Notice:
    """Return the notice for a completed ring change. `duration_s` is its duration, if known."""
    kind, node, message = _describe_change(change, 1)
    duration_note = "" if duration_s is None else f" in {format_seconds(duration_s)}"
    if size >= SIZE_MIN:
        message += f" About {format_size(size)} moved{duration_note}."
    return Notice(kind, node, message)


def _describe_change(change: MembersChange, phase: Literal[0, 1]) -> tuple[str, str, str]:
    """Return the event type, the first affected node and the message for a ring change notice."""
    notices = []
    for names, templates in zip(attrs.astuple(change, recurse=False), _CHANGES, strict=True):
        kind, singular, plural = templates[phase]
        if names:
            message = f"{format_names(names)} {singular if len(names) == 1 else plural}."
            notices.append((kind, names[0], message))
    return notices[0][0], notices[0][1], " ".join(message for _, _, message in notices)


def _count_moved_replicas(old_ring: Ring, new_ring: Ring | None) -> int:
    """Return a lower bound on the partition replicas that change owner."""
    if new_ring is None:
        return 0
    old_counts = {m.name: old_ring.partitions_owned(m.name) for m in old_ring.members}
    gains = (
        new_ring.partitions_owned(m.name) - old_counts.get(m.name, 0) for m in new_ring.members
    )
    return sum(gain for gain in gains if gain > 0)
