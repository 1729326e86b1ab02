"""Checks that data has reached its new owners when reads switch to a new ring (I16).

Once no live node writes only to the old ring, the new owners pull existing data, and pending hints
are forwarded to them. Everything stored by then must have arrived when reads switch. A new owner
that was down is checked once it reports that it has caught up.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

import attrs

from dynamo.kernel.membership.layout.progress import FOLLOW_S
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.sim.oracle import causality
from dynamo.sim.oracle.disk_mirror import covers, knows
from dynamo.sim.oracle.operations import OperationChecks, keeps_siblings
from dynamo.sim.oracle.visibility import Dot
from dynamo.sim.world.history import Write, path
from dynamo.sim.world.world import World


class AdoptedLayouts(Protocol):
    """The interface that `OwnershipTransferChecks` requires of `RingChecks`."""

    world: World
    live: OperationChecks
    latest: Layout

    def owners(self, row: bytes) -> tuple[str, ...]: ...

    def owners_by(self, members: tuple[RingMember, ...], row: bytes) -> tuple[str, ...]: ...


@attrs.frozen
class MissedWrite:
    """A write that a node missed while down, and must have after catching up."""

    write: Write
    dot: Dot
    version: int
    """Version of the layout under which the node owns the key."""


@attrs.define(eq=False)
class OwnershipTransferChecks:
    """Checks the data transfers of a ring change."""

    rings: AdoptedLayouts
    before: float = float("-inf")
    """The last time that a live node used an outdated layout. Data written before it must move."""

    _debts: dict[str, list[MissedWrite]] = attrs.field(factory=dict)
    """Writes that nodes missed while they were down, by node."""

    _hindered: set[str] = attrs.field(factory=set)
    """Members that could not adopt the latest layout because of a stalled or full disk."""

    # During the change.

    def look(self, down_nodes: set[str]) -> None:
        """Poll the transfer, and check nodes that have caught up."""
        rings = self.rings
        lagging_members = (
            [] if rings.latest.stage == "steady" else self._behind(rings.latest, down_nodes)
        )
        if rings.latest.stage == "coming" and lagging_members:
            self.before = rings.world.schedule.now
        for member in lagging_members:
            drive = rings.world.hosts[member].drive
            if drive.stalled or not drive.has_reserve:
                self._hindered.add(member)
        for member in [name for name in self._debts if self._is_whole(name)]:
            for missed_write in self._debts.pop(member):
                self._collect(member, missed_write)

    def _behind(self, layout: Layout, down_nodes: set[str]) -> list[str]:
        """Return the live members that still use an older layout."""
        nodes = [
            (name, self.rings.world.hosts[name].node)
            for name in layout.names()
            if name not in down_nodes
        ]
        return [
            member
            for member, node in nodes
            if node is not None and node.view.layouts.acked_version < layout.version
        ]

    def followed(
        self, old_layout: Layout, layout: Layout, down_nodes: set[str], waited_s: float
    ) -> None:
        """Check that a ring change advanced only after all live members adopted the prior layout.

        Members with an unwritable disk are exempt from this check (I16) after `FOLLOW_S` seconds.
        """
        blocked_members, self._hindered = self._hindered, set()
        if layout.version != old_layout.version + 1:
            return
        if (old_layout.stage, layout.stage) not in (("coming", "going"), ("going", "steady")):
            return
        lagging_members = self._behind(old_layout, down_nodes)
        if waited_s >= FOLLOW_S:
            lagging_members = [name for name in lagging_members if name not in blocked_members]
        if lagging_members:
            self._broken(
                f"layout {layout.version} was decided too early: {', '.join(lagging_members)} "
                f"was up all the time, but does not use layout {old_layout.version} yet"
            )
        else:
            self.rings.live.tally.held("I16")

    # When reads switch to the pending ring.

    def check_read_switch(self, pending_layout: Layout, down_nodes: set[str]) -> None:
        """Check that the new owners have all data. Defer the check for `down_nodes`."""
        rings = self.rings
        live_checks = self.rings.live
        for write, dot in self._owed():
            old_owners = rings.owners_by(pending_layout.members, dot[0])
            new_owners = rings.owners_by(pending_layout.second_members, dot[0])
            sources = [
                owner for owner in old_owners if owner not in down_nodes and self._had(dot, owner)
            ]
            holders = live_checks.registry.holders(dot)
            missing_owners = [
                owner for owner in new_owners if owner not in old_owners and owner not in holders
            ]
            live_missing_owners = [owner for owner in missing_owners if owner not in down_nodes]
            if sources and live_missing_owners:
                self._broken(
                    f"reads switch after layout {pending_layout.version}, but "
                    f"{', '.join(live_missing_owners)} has not pulled {write.id} of "
                    f"{path(write.file)}, which {', '.join(sources)} had when all nodes began "
                    "to use that layout"
                )
            elif sources:
                live_checks.tally.held("I16")
            synced_owners = [owner for owner in new_owners if owner in holders]
            for member in [
                owner for owner in new_owners if owner in down_nodes and owner not in holders
            ]:
                if self._has_synced(member, pending_layout):
                    continue  # The node is up again and has pulled its new data.
                if sources and len(synced_owners) == len(new_owners) - 1:
                    self._debts.setdefault(member, []).append(
                        MissedWrite(write, dot, pending_layout.version + 1)
                    )
        self._passed_on(pending_layout, down_nodes)

    def _has_synced(self, member: str, pending_layout: Layout) -> bool:
        """Return True if a member reports that it has all data for the pending ring."""
        node = self.rings.world.hosts[member].node
        return node is not None and node.view.layouts.synced >= pending_layout.version

    def _had(self, dot: Dot, owner: str) -> bool:
        """Return True if an owner had the version when the last node adopted the pending layout."""
        return self.rings.live.registry.arrivals.everywhere(dot, (owner,), self.before, {})

    def _owed(self) -> Iterator[tuple[Write, Dot]]:
        """Yield each acknowledged write that nothing has replaced, with its dots."""
        live_checks = self.rings.live
        for file, writes in live_checks.history.at.items():
            if not keeps_siblings(file[0]):
                continue
            for write in causality.owed(writes):
                for dot in sorted(live_checks.registry.dots.get(write.id, ())):
                    if (
                        not write.replaced
                        and write.id not in live_checks.registry.losses.lost_writes
                    ):
                        yield write, dot

    def _passed_on(self, pending_layout: Layout, down_nodes: set[str]) -> None:
        """Check that the data of all pending hints has been forwarded to the new owners."""
        registry = self.rings.live.registry
        for holder, hint in registry.noted.before(self.before):
            if holder in down_nodes or holder not in registry.mirrors:
                continue
            for owner in self.rings.owners_by(pending_layout.second_members, hint.row):
                if owner in down_nodes or owner not in registry.mirrors:
                    continue
                owner_context = registry.mirrors[owner].known(hint.row).context
                if covers(owner_context, hint.context):
                    self.rings.live.tally.held("I16")
                elif not registry.losses.was_lost(hint.row, hint.context):
                    self._broken(
                        f"reads switch after layout {pending_layout.version}, but {owner} has "
                        f"not received {registry.told(hint.row)} with context {hint.context}, "
                        f"for which {holder} keeps a hint for {hint.target}"
                    )

    # When a node is back.

    def _is_whole(self, member: str) -> bool:
        """Return True if a node that was down reports that it has caught up, or has left."""
        rings = self.rings
        if member in rings.world.absent:
            return True
        node = rings.world.hosts[member].node
        return (
            node is not None
            and node.view.joined
            and not node.node_state.refilling
            and node.view.layouts.acked_version
            >= max(missed_write.version for missed_write in self._debts[member])
        )

    def _collect(self, member: str, missed_write: MissedWrite) -> None:
        """Check that a node has a write that it missed while it was down."""
        rings = self.rings
        registry = self.rings.live.registry
        row = missed_write.dot[0]
        is_excused = (
            rings.live.spoiled.get(member, -1.0) > 0
            or missed_write.write.id in registry.losses.lost_writes
        )
        if member in rings.world.absent or is_excused:
            return
        writes = rings.live.history.at[missed_write.write.file]
        if missed_write.write.replaced or missed_write.write not in causality.owed(writes):
            return
        if member not in rings.owners(row) or registry.is_gone(row):
            return
        if knows(registry.mirrors[member].records.get(row), *missed_write.dot[1:]):
            rings.live.tally.held("I16")
            return
        self._broken(
            f"{member} was down while the ring changed to layout {missed_write.version}. It "
            f"reports that it is complete, but lacks {missed_write.write.id} of "
            f"{registry.told(row)}, which all other owners had"
        )

    def _broken(self, message: str) -> None:
        self.rings.live.broken("I16", message)
