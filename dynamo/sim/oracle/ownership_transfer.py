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

    def look(self, unseen: set[str]) -> None:
        """Poll the transfer, and check nodes that have caught up. `unseen` lists nodes that were
        down."""
        rings = self.rings
        behind = [] if rings.latest.stage == "steady" else self._behind(rings.latest, unseen)
        if rings.latest.stage == "coming" and behind:
            self.before = rings.world.schedule.now
        for member in behind:
            drive = rings.world.hosts[member].drive
            if drive.stalled or not drive.has_reserve:
                self._hindered.add(member)
        for member in [n for n in self._debts if self._is_whole(n)]:
            for debt in self._debts.pop(member):
                self._collect(member, debt)

    def _behind(self, layout: Layout, unseen: set[str]) -> list[str]:
        """Return the live members that still use an older layout."""
        nodes = [(n, self.rings.world.hosts[n].node) for n in layout.names() if n not in unseen]
        return [
            member
            for member, node in nodes
            if node is not None and node.view.layouts.acked_version < layout.version
        ]

    def followed(self, before: Layout, layout: Layout, unseen: set[str], waited_s: float) -> None:
        """Check that a ring change advanced only after all live members adopted the prior layout.

        Members with an unwritable disk are exempt from this check (I16) after `FOLLOW_S` seconds.
        """
        hindered, self._hindered = self._hindered, set()
        if layout.version != before.version + 1:
            return
        if (before.stage, layout.stage) not in (("coming", "going"), ("going", "steady")):
            return
        behind = self._behind(before, unseen)
        if waited_s >= FOLLOW_S:
            behind = [name for name in behind if name not in hindered]
        if behind:
            self._broken(
                f"layout {layout.version} was decided too early: {', '.join(behind)} was up all "
                f"the time, but does not use layout {before.version} yet"
            )
        else:
            self.rings.live.tally.held("I16")

    # When reads switch to the pending ring.

    def check_read_switch(self, coming: Layout, away: set[str]) -> None:
        """Check that the new owners have all data. Defer the check for the down nodes in `away`."""
        rings = self.rings
        live = self.rings.live
        for v, dot in self._owed():
            now = rings.owners_by(coming.members, dot[0])
            then = rings.owners_by(coming.second_members, dot[0])
            have = [o for o in now if o not in away and self._had(dot, o)]
            holders = live.registry.holders(dot)
            lacking = [o for o in then if o not in now and o not in holders]
            there = [o for o in lacking if o not in away]
            if have and there:
                self._broken(
                    f"reads switch after layout {coming.version}, but {', '.join(there)} has not "
                    f"pulled {v.id} of {path(v.file)}, which {', '.join(have)} had when all nodes "
                    "began to use that layout"
                )
            elif have:
                live.tally.held("I16")
            others = [o for o in then if o in holders]
            for member in [o for o in then if o in away and o not in holders]:
                if self._has_synced(member, coming):
                    continue  # The node is up again and has pulled its new data.
                if have and len(others) == len(then) - 1:
                    self._debts.setdefault(member, []).append(
                        MissedWrite(v, dot, coming.version + 1)
                    )
        self._passed_on(coming, away)

    def _has_synced(self, member: str, coming: Layout) -> bool:
        """Return True if a member reports that it has all data for the pending ring."""
        node = self.rings.world.hosts[member].node
        return node is not None and node.view.layouts.synced >= coming.version

    def _had(self, dot: Dot, owner: str) -> bool:
        """Return True if an owner had the version when the last node adopted the pending layout."""
        return self.rings.live.registry.arrivals.everywhere(dot, (owner,), self.before, {})

    def _owed(self) -> Iterator[tuple[Write, Dot]]:
        """Yield each acknowledged write that nothing has replaced, with its dots."""
        live = self.rings.live
        for file, writes in live.history.at.items():
            if not keeps_siblings(file[0]):
                continue
            for v in causality.owed(writes):
                for dot in sorted(live.registry.dots.get(v.id, ())):
                    if not v.replaced and v.id not in live.registry.losses.lost_writes:
                        yield v, dot

    def _passed_on(self, coming: Layout, away: set[str]) -> None:
        """Check that the data of all pending hints has been forwarded to the new owners."""
        registry = self.rings.live.registry
        for keeper, note in registry.noted.before(self.before):
            if keeper in away or keeper not in registry.mirrors:
                continue
            for owner in self.rings.owners_by(coming.second_members, note.row):
                if owner in away or owner not in registry.mirrors:
                    continue
                known = registry.mirrors[owner].known(note.row).context
                if covers(known, note.context):
                    self.rings.live.tally.held("I16")
                elif not registry.losses.was_lost(note.row, note.context):
                    self._broken(
                        f"reads switch after layout {coming.version}, but {owner} has not received "
                        f"{registry.told(note.row)} with context {note.context}, for which "
                        f"{keeper} keeps a hint for {note.target}"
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
            and node.view.layouts.acked_version >= max(debt.version for debt in self._debts[member])
        )

    def _collect(self, member: str, debt: MissedWrite) -> None:
        """Check that a node has a write that it missed while it was down."""
        rings = self.rings
        registry = self.rings.live.registry
        row = debt.dot[0]
        spoiled = (
            rings.live.spoiled.get(member, -1.0) > 0 or debt.write.id in registry.losses.lost_writes
        )
        if member in rings.world.absent or spoiled:
            return
        writes = rings.live.history.at[debt.write.file]
        if debt.write.replaced or debt.write not in causality.owed(writes):
            return
        if member not in rings.owners(row) or registry.is_gone(row):
            return
        if knows(registry.mirrors[member].records.get(row), *debt.dot[1:]):
            rings.live.tally.held("I16")
            return
        self._broken(
            f"{member} was down while the ring changed to layout {debt.version}. It reports that "
            f"it is complete, but lacks {debt.write.id} of {registry.told(row)}, which all other "
            "owners had"
        )

    def _broken(self, text: str) -> None:
        self.rings.live.broken("I16", text)
