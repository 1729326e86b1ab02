"""Checks that data has reached its new owners when reads switch to a new ring (I16).

Once no live node writes only to the old ring, the new owners pull existing data, and pending hints
are forwarded to them. Everything stored by then must have arrived when reads switch. A new owner
that was down is checked once it reports that it has caught up.
"""

from collections.abc import Iterator
from typing import Protocol

import attrs

from dynamo.kernel.membership.layout.progress import FOLLOW_S
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from sim.oracle import causality
from sim.oracle.disk_mirror import covers, knows_dot
from sim.oracle.operations import ClientOperationChecker, keeps_siblings
from sim.oracle.visibility import Dot
from sim.world.history import Write
from sim.world.world import World


class AdoptedLayoutView(Protocol):
    """The interface that `OwnershipTransferChecker` requires of `RingChangeChecker`."""

    world: World
    live_checks: ClientOperationChecker
    latest: Layout

    def owners(self, row: bytes) -> tuple[str, ...]: ...

    def owners_among(self, members: tuple[RingMember, ...], row: bytes) -> tuple[str, ...]: ...


@attrs.frozen
class MissedWrite:
    """A write that a node missed while down, and must have after catching up."""

    write: Write
    dot: Dot
    version: int
    """Version of the layout under which the node owns the key."""


@attrs.define(eq=False)
class OwnershipTransferChecker:
    """Checks the data transfers of a ring change."""

    rings: AdoptedLayoutView
    cutoff_at: float = float("-inf")
    """The last time that a live node used an outdated layout. Data written before it must move."""

    _missed_writes: dict[str, list[MissedWrite]] = attrs.field(factory=dict)
    """Writes that nodes missed while they were down, by node."""

    _blocked_members: set[str] = attrs.field(factory=set)
    """Members that could not adopt the latest layout because of a stalled or full disk."""

    # During the change.

    def poll(self, down_nodes: set[str]) -> None:
        """Poll the transfer, and check nodes that have caught up."""
        rings = self.rings
        is_steady = rings.latest.stage == "steady"
        lagging_members = [] if is_steady else self._lagging_members(rings.latest, down_nodes)
        if rings.latest.stage == "coming" and lagging_members:
            self.cutoff_at = rings.world.schedule.now
        for member in lagging_members:
            drive = rings.world.hosts[member].drive
            if drive.stalled or not drive.has_reserve:
                self._blocked_members.add(member)
        for member in [name for name in self._missed_writes if self._has_caught_up(name)]:
            for missed_write in self._missed_writes.pop(member):
                self._check_missed_write(member, missed_write)

    def _lagging_members(self, layout: Layout, down_nodes: set[str]) -> list[str]:
        """Return the live members that still use an older layout."""
        return [
            name
            for name in layout.names()
            if name not in down_nodes
            and (node := self.rings.world.hosts[name].node) is not None
            and node.view.layouts.acked_version < layout.version
        ]

    def check_stage_advance(
        self, old_layout: Layout, layout: Layout, down_nodes: set[str], waited_s: float
    ) -> None:
        """Check that a ring change advanced only after all live members adopted the prior layout.

        Members with an unwritable disk are exempt from this check (I16) after `FOLLOW_S` seconds.
        """
        blocked_members, self._blocked_members = self._blocked_members, set()
        if layout.version != old_layout.version + 1:
            return
        if (old_layout.stage, layout.stage) not in (("coming", "going"), ("going", "steady")):
            return
        lagging_members = self._lagging_members(old_layout, down_nodes)
        if waited_s >= FOLLOW_S:
            lagging_members = [name for name in lagging_members if name not in blocked_members]
        if lagging_members:
            self._record_violation(
                f"layout {layout.version} was decided too early: {', '.join(lagging_members)} "
                f"was up all the time, but does not use layout {old_layout.version} yet"
            )
        else:
            self.rings.live_checks.tally.record_pass("I16")

    # When reads switch to the pending ring.

    def check_read_switch(self, pending_layout: Layout, down_nodes: set[str]) -> None:
        """Check that the new owners have all data. Defer the check for `down_nodes`."""
        rings = self.rings
        live_checks = self.rings.live_checks
        for write, dot in self._required_writes():
            old_owners = rings.owners_among(pending_layout.members, dot[0])
            new_owners = rings.owners_among(pending_layout.second_members, dot[0])
            sources = [o for o in old_owners if o not in down_nodes and self._had_version(dot, o)]
            holders = live_checks.registry.find_holders(dot)
            missing_owners = [owner for owner in new_owners if owner not in holders]
            live_missing_owners = [o for o in missing_owners if o not in (*old_owners, *down_nodes)]
            if sources and live_missing_owners:
                self._record_violation(
                    f"reads switch after layout {pending_layout.version}, but "
                    f"{', '.join(live_missing_owners)} has not pulled {write.label}, which "
                    f"{', '.join(sources)} had when all nodes began to use that layout"
                )
            elif sources:
                live_checks.tally.record_pass("I16")
            if sources and len(missing_owners) == 1:
                (member,) = missing_owners
                # The node may be up again, and have pulled its new data.
                if member in down_nodes and not self._has_synced(member, pending_layout):
                    missed_write = MissedWrite(write, dot, pending_layout.version + 1)
                    self._missed_writes.setdefault(member, []).append(missed_write)
        self._check_hints_forwarded(pending_layout, down_nodes)

    def _has_synced(self, member: str, pending_layout: Layout) -> bool:
        """Return True if a member reports that it has all data for the pending ring."""
        node = self.rings.world.hosts[member].node
        return node is not None and node.view.layouts.synced >= pending_layout.version

    def _had_version(self, dot: Dot, owner: str) -> bool:
        """Return True if an owner had the version when the last node adopted the pending layout."""
        return self.rings.live_checks.registry.arrivals.is_on_all_owners(
            dot, (owner,), self.cutoff_at, {}
        )

    def _required_writes(self) -> Iterator[tuple[Write, Dot]]:
        """Yield each acknowledged write that nothing has replaced, with its dots."""
        registry = self.rings.live_checks.registry
        for file, writes in self.rings.live_checks.history.writes_by_file.items():
            for write in causality.required_writes(writes) if keeps_siblings(file[0]) else ():
                if not write.is_superseded and not registry.losses.excuse_write(write.id):
                    yield from ((write, dot) for dot in sorted(registry.dots.get(write.id, ())))

    def _check_hints_forwarded(self, pending_layout: Layout, down_nodes: set[str]) -> None:
        """Check that the data of all pending hints has been forwarded to the new owners."""
        registry = self.rings.live_checks.registry
        for holder, hint in registry.hint_checks.hints_written_before(self.cutoff_at):
            if holder in down_nodes or holder not in registry.mirrors:
                continue
            for owner in self.rings.owners_among(pending_layout.second_members, hint.row):
                if owner in down_nodes or owner not in registry.mirrors:
                    continue
                owner_context = registry.mirrors[owner].merged_record(hint.row).context
                if covers(owner_context, hint.context):
                    self.rings.live_checks.tally.record_pass("I16")
                elif not registry.losses.excuse(
                    "disk lost", registry.losses.was_lost(hint.row, hint.context)
                ):
                    self._record_violation(
                        f"reads switch after layout {pending_layout.version}, but {owner} has "
                        f"not received {registry.describe_row(hint.row)} with context "
                        f"{hint.context}, for which {holder} keeps a hint for {hint.target}"
                    )

    # When a node is back.

    def _has_caught_up(self, member: str) -> bool:
        """Return True if a node that was down reports that it has caught up, or has left."""
        rings = self.rings
        if member in rings.world.absent:
            return True
        node = rings.world.hosts[member].node
        return (
            node is not None
            and node.view.joined
            and not node.node_state.is_refilling
            and node.view.layouts.acked_version
            >= max(missed_write.version for missed_write in self._missed_writes[member])
        )

    def _check_missed_write(self, member: str, missed_write: MissedWrite) -> None:
        """Check that a node has a write that it missed while it was down."""
        rings = self.rings
        registry = self.rings.live_checks.registry
        write = missed_write.write
        row = missed_write.dot[0]
        if member in rings.world.absent:
            return
        writes = rings.live_checks.history.writes_by_file[write.file]
        if write.is_superseded or write not in causality.required_writes(writes):
            return
        if member not in rings.owners(row) or registry.is_bucket_deleted(row):
            return
        if knows_dot(registry.mirrors[member].records.get(row), *missed_write.dot[1:]):
            rings.live_checks.tally.record_pass("I16")
            return
        has_lost_data = member in rings.live_checks.data_lost_at
        if registry.losses.excuse_write(write.id) or registry.losses.excuse(
            "disk lost", has_lost_data
        ):
            return
        self._record_violation(
            f"{member} was down while the ring changed to layout {missed_write.version}. It "
            f"reports that it is complete, but lacks {write.id} of "
            f"{registry.describe_row(row)}, which all other owners had"
        )

    def _record_violation(self, message: str) -> None:
        self.rings.live_checks.record_violation("I16", message)
