"""Checks that ring changes lose no data (I16).

A layout stored on any drive is decided, so all drives must agree on each version. When a node
leaves, its data must exist on other drives, unless it was removed while down.
"""

from collections.abc import Iterable, Sequence

import attrs

from dynamo.kernel.hosts import host_of, is_first, member_name
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.record import Record
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from sim.clients.workload import BUCKETS
from sim.oracle import causality
from sim.oracle.disk_mirror import DriveShadowCopy, covers, describe_record
from sim.oracle.disk_registry import DiskRegistry
from sim.oracle.host_disks import describe_uneven_shares, describe_unrequested_changes
from sim.oracle.liveness import is_seen_up
from sim.oracle.operations import ClientOperationChecker, effective_quorums, keeps_siblings
from sim.oracle.ownership_transfer import OwnershipTransferChecker
from sim.world.history import Write
from sim.world.world import World

MARGIN_S = 0.3
"""Minimum time between a layout's adoption and a write for the write to be checked against it."""


@attrs.define(eq=False)
class RingChangeChecker:
    """Tracks the layout on each drive, and checks each transition."""

    world: World
    live_checks: ClientOperationChecker
    latest: Layout = NONE
    """The newest layout that any drive has adopted."""

    adopted_at: float = float("-inf")
    """Time at which a drive last adopted any layout."""

    latest_at: float = float("-inf")
    """Time at which the first drive adopted `latest`."""

    transfer_checks: OwnershipTransferChecker = attrs.field(init=False)

    _pending_ring_at: float = float("-inf")
    """Time at which the last pending ring was decided."""

    _layouts_by_version: dict[tuple[int, int], Layout] = attrs.field(factory=dict)
    """All layouts, by cluster lineage id and version."""

    current_layouts: dict[str, Layout] = attrs.field(factory=dict)
    """The current layout on each drive."""

    previous_layouts: dict[str, Layout] = attrs.field(factory=dict)
    """The previous layout on each drive."""

    _down_members: set[str] = attrs.field(factory=set)
    """Members that were down at any time during the present change."""

    _rings: dict[tuple[RingMember, ...], Ring] = attrs.field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self.transfer_checks = OwnershipTransferChecker(self)

    @property
    def _registry(self) -> DiskRegistry:
        return self.live_checks.registry

    # Layouts.

    def record_adoption(self, drive: str, layout: Layout) -> None:
        """Record that a drive has adopted a layout, or `NONE` if the drive is empty now."""
        self.adopted_at = self.world.schedule.now
        self.previous_layouts[drive] = self.current_layouts.get(drive, NONE)
        self.current_layouts[drive] = layout
        if not layout.version:
            return
        known_layout = self._layouts_by_version.setdefault((layout.birth, layout.version), layout)
        lineages = {lineage for lineage, _ in self._layouts_by_version}
        if known_layout != layout:
            self._record_violation(
                f"{drive} adopts {layout}, but another drive has adopted {known_layout}"
            )
        elif len(lineages) > 1:
            self._record_violation(
                f"{drive} adopts a layout of a separately bootstrapped cluster: {layout}"
            )
        else:
            self.live_checks.tally.record_pass("I16")
        if layout.order > self.latest.order:
            old_layout, self.latest = self.latest, layout
            waited_s = self.adopted_at - self.latest_at
            self.latest_at = self.adopted_at
            self.world.members = tuple(m.name for m in layout.members)
            self._check_transition(old_layout, layout, waited_s)

    def _check_transition(self, old_layout: Layout, layout: Layout, waited_s: float) -> None:
        """Check a newly decided layout. `waited_s` is the time since the previous layout."""
        if layout.has_disks or any(disks.entries for disks in self.world.disks.values()):
            ring = self._get_ring(layout.next_members)
            for message in (
                *describe_uneven_shares(ring),
                *describe_unrequested_changes(self.world, old_layout, layout),
            ):
                self.live_checks.record_violation("I20", message)
        if old_layout.stage != "steady":
            self._track_down_members(old_layout)
            self.transfer_checks.check_stage_advance(
                old_layout, layout, self._down_members, waited_s
            )
        if layout.stage == "coming":
            # `poll` adds the members that are down already.
            self._down_members.clear()
            self._pending_ring_at = self.transfer_checks.cutoff_at = self.world.schedule.now
            self.poll()
        if layout.stage == "going" and old_layout.stage == "coming":
            self._check_quorum_overlap(layout)
            self._check_data_pulled(old_layout)
            self.transfer_checks.check_read_switch(
                old_layout, {*self._down_members, *self.live_checks.data_lost_at}
            )
        for member in old_layout.names():
            if not layout.has_member(member) and member not in self.world.absent:
                self.handle_departure(member, is_removed=member in old_layout.removed)
        self._registry.fragment_checks.abandoned_members &= set(layout.removed)
        if layout.stage == "steady" or not old_layout.version:
            # The owners have changed, so every row has to be compared again.
            rows = (row for mirror in self._registry.mirrors.values() for row in mirror.records)
            all_rows = dict.fromkeys(rows)
            self._registry.dirty_rows.update(all_rows)
            self._registry.touched_rows.update(all_rows)

    def poll(self) -> None:
        """Poll which members are down during a ring change."""
        if self.latest.stage != "steady":
            self._track_down_members(self.latest)
        self.transfer_checks.poll(self._down_members)

    def _track_down_members(self, layout: Layout) -> None:
        views = [h.node.view for h in self.world.hosts.values() if h.node is not None]
        # Ignore the views of isolated nodes, which consider all others down.
        views = [view for view in views if _is_widely_seen_up(view.name, views)]
        for member in layout.names():
            is_running = self.world.hosts[member].node is not None
            if not is_running or not all(
                is_seen_up(view, member) for view in views if view.name != member
            ):
                self._down_members.add(member)
        self._registry.fragment_checks.abandoned_members |= self._down_members.intersection(
            layout.removed
        )

    def active_rings(self) -> list[Ring]:
        """Return the ring that reads use, and the second ring if there is one."""
        member_lists = (self.latest.members, self.latest.second_members)
        return [self._get_ring(members) for members in member_lists if members]

    def owners(self, row: bytes) -> tuple[str, ...]:
        """Return the owners of a row in the ring that reads use, or () if its bucket does not
        exist."""
        rings = self.active_rings()
        return self._owners_in(rings[0], row) if rings else ()

    def all_owners(self, row: bytes) -> tuple[str, ...]:
        """Return the owners of a row under all layouts that a node may still use."""
        node_layouts = [
            self.current_layouts[name]
            for name in self.world.present_nodes()
            if name in self.current_layouts
        ]
        layouts = dict.fromkeys((self.latest, *node_layouts))
        rings = [
            ring for layout in layouts for ring in (layout.members, layout.second_members) if ring
        ]
        return tuple(
            dict.fromkeys(owner for ring in rings for owner in self.owners_among(ring, row))
        )

    def owners_among(self, members: tuple[RingMember, ...], row: bytes) -> tuple[str, ...]:
        """Return the owners of a row in a ring with these members."""
        return self._owners_in(self._get_ring(members), row)

    def _owners_in(self, ring: Ring, row: bytes) -> tuple[str, ...]:
        location = self._registry.locate(row)
        if location is None or self._registry.is_bucket_deleted(row):
            return ()
        partition = ring.partition(location.bucket.bucket_id, location.file[1].encode())
        return ring.ranking(partition)[: location.bucket.properties.n or 3]

    def _get_ring(self, members: tuple[RingMember, ...]) -> Ring:
        if members not in self._rings:
            config = self.world.hosts[self.world.names[0]].config
            self._rings[members] = Ring(members, config.cluster.partitions, config.replication.n)
        return self._rings[members]

    def unsteady_reason(self) -> str:
        """Return why the ring has not converged, or "".

        All nodes must use the same steady layout, matching each host's configured weight, processes
        and disks.
        """
        latest = self.latest
        world = self.world
        if latest.stage != "steady":
            return f"The last layout is {latest}."
        lagging_nodes = [
            name for name in world.present_nodes() if self.current_layouts.get(name) != latest
        ]
        if lagging_nodes:
            return f"{', '.join(lagging_nodes)} have not adopted {latest}."
        hosts = {
            name: world.hosts[name].config.node for name in world.present_nodes() if is_first(name)
        }
        sizes = {
            member_name(name, disk.index): disk.size
            for name in hosts
            for disk in world.disks[name].entries
            if disk.state == "stays"
        }
        expected_weights = {
            member: (host.weight, sizes.get(member, 0))
            for name, host in hosts.items()
            for member in world.configured_members(name)
        }
        weights = {m.name: (m.weight, m.size) for m in latest.members}
        if weights != expected_weights:
            return f"The weights and sizes are {weights}, but should be {expected_weights}."
        return ""

    # Data placement.

    def check_ring_quorums(self, write: Write, holders: Iterable[str], lost_count: int) -> None:
        """Check that an acknowledged strict-quorum write is on W owners in each ring.

        The read ring is always checked, since peers reject writes with a much older layout. The
        second ring is checked only if all nodes had the latest layout before the write.
        `lost_count` is the number of drives that may have lost the write.
        """
        if write.quorum not in (None, "strict") or BUCKETS[write.bucket].quorum != "strict":
            return
        n, r, w = effective_quorums(write.bucket, len(self.latest.hosts), w=write.w)
        if self.latest.version and self.latest_at <= write.started_at - MARGIN_S and r + w > n:
            self._check_write_quorums(write, set(holders), lost_count, self.active_rings()[:1])
        if not self.latest.second_members or self.adopted_at > write.started_at - MARGIN_S:
            return
        nodes = [self.world.hosts[name].node for name in self.world.present_nodes()]
        if any(node is not None and node.view.layout != self.latest for node in nodes):
            return
        self._check_write_quorums(write, set(holders), lost_count, self.active_rings())

    def _check_write_quorums(
        self, write: Write, holders: set[str], lost_count: int, rings: list[Ring]
    ) -> None:
        """Check that W owners in each of the rings have a write."""
        for _, row in self._registry.file_rows(write.file):
            for ring in rings:
                owners = self._owners_in(ring, row)
                _, _, w = effective_quorums(write.bucket, len(ring.hosts), w=write.w)
                holding_owners = [owner for owner in owners if owner in holders]
                if owners and len(holding_owners) + lost_count < w:
                    self._record_violation(
                        f"{write.label} was acknowledged by {write.coordinator} with W={w}. Of its "
                        f"owners {', '.join(owners)} in {self.latest.stage} layout "
                        f"{self.latest.version}, {', '.join(holding_owners) or 'nobody'} has it"
                    )
                elif owners and not self._excuse_loss(len(holding_owners) < w):
                    self.live_checks.tally.record_pass("I16")

    def _excuse_loss(self, is_excused: bool) -> bool:
        return self._registry.losses.excuse("disk lost", is_excused)

    def _check_quorum_overlap(self, layout: Layout) -> None:
        """Check that every read quorum of the new ring overlaps every strict-quorum write."""
        ring = self._get_ring(layout.members)
        for file, writes in self.live_checks.history.writes_by_file.items():
            if file[0] in BUCKETS and BUCKETS[file[0]].quorum == "strict":
                n, r, w = effective_quorums(file[0], len(ring.hosts))
                for write in causality.required_writes(writes):
                    if self._must_be_readable(write, r, w, n) and not write.is_superseded:
                        self._check_write_overlap(write, ring, r)

    def _check_data_pulled(self, pending_layout: Layout) -> None:
        """Check that fully replicated writes have reached all live new owners when reads switch."""
        old_ring = self._get_ring(pending_layout.members)
        new_ring = self._get_ring(pending_layout.second_members)
        down_nodes = {*self._down_members, *self.live_checks.data_lost_at}
        for file, writes in self.live_checks.history.writes_by_file.items():
            if not keeps_siblings(file[0]):
                continue
            for write in causality.required_writes(writes):
                if write.ended_at > self._pending_ring_at - MARGIN_S or write.is_superseded:
                    continue
                holders = self.live_checks.find_holders(write) or ()
                for row in sorted({dot[0] for dot in self._registry.dots.get(write.id, ())}):
                    owners = self._owners_in(old_ring, row)
                    if not owners or not all(owner in holders for owner in owners):
                        continue
                    if all(owner in down_nodes for owner in owners):
                        continue  # No source was available.
                    missing_owners = [o for o in self._owners_in(new_ring, row) if o not in holders]
                    if any(owner not in down_nodes for owner in missing_owners):
                        self._record_violation(
                            f"reads switch after layout {pending_layout.version}, but "
                            f"{', '.join(missing_owners)} lacks {write.label}, which "
                            f"{', '.join(owners)} have"
                        )
                    elif not self._excuse_loss(
                        any(o not in self._down_members for o in missing_owners)
                    ):
                        self.live_checks.tally.record_pass("I16")

    def _check_write_overlap(self, write: Write, ring: Ring, r: int) -> None:
        """Check that every set of R owners in `ring` includes a replica of the write."""
        registry = self._registry
        live_checks = self.live_checks
        for row in sorted({dot[0] for dot in registry.dots.get(write.id, ())}):
            owners = self._owners_in(ring, row)
            holders = live_checks.find_holders(write) or ()
            holding_owners = [owner for owner in owners if owner in holders]
            if not owners:
                continue
            if len(holding_owners) + r > len(owners):
                live_checks.tally.record_pass("I16")
                continue
            loss_times = (*live_checks.data_lost_at.values(), *live_checks.removed_at.values())
            if self._excuse_loss(any(lost_at >= write.started_at for lost_at in loss_times)):
                continue
            self._record_violation(
                f"reads switch with layout {self.latest.version}, but too few owners have "
                f"{write.acked_label} by {write.coordinator}. The owners are "
                f"{', '.join(owners)}, and {', '.join(holding_owners) or 'nobody'} has it"
            )

    def _must_be_readable(self, write: Write, r: int, w: int, n: int) -> bool:
        """Return True if strict reads in the new ring must find this write."""
        write_quorum = w if write.w is None else write.w
        return write.quorum in (None, "strict") and r + write_quorum > n

    # Nodes that leave.

    def handle_departure(self, member: str, *, is_removed: bool = False) -> None:
        """Stop tracking a node that has left the ring, and check that its data exists elsewhere."""
        registry = self._registry
        world = self.world
        is_excused = is_removed and member in self._down_members
        world.absent[member] = None
        world.member_since.pop(member, None)
        self.current_layouts.pop(member, None)
        self.live_checks.departed_at[member] = world.schedule.now
        world.trace.add("sim", f"{member} has left the ring")
        mirror = registry.mirrors.pop(member)
        registry.hint_checks.handle_departure(member)
        registry.arrivals.forget_drive(member)
        registry.fragment_checks.handle_departure(member, mirror, is_excused=is_excused)
        rows = mirror.rows()
        if is_excused:
            self.live_checks.removed_at[member] = world.schedule.now
            for row in rows:
                registry.record_lost_row(row, mirror.merged_record(row))
            return
        for row in rows:
            if registry.is_bucket_deleted(row):
                continue
            for version in mirror.merged_record(row).versions:
                write = self.live_checks.history.by_etag.get(version.etag)
                dot = (row, version.actor, version.counter)
                if write is None or write.outcome != "acked" or registry.find_holders(dot):
                    continue
                writes = self.live_checks.history.writes_by_file.get(write.file, [])
                if write not in causality.required_writes(writes) or self._excuse_loss(
                    registry.losses.is_lost(dot)
                ):
                    continue
                self._record_violation(
                    f"{member} has left, but {write.id} of {registry.describe_row(row)}, "
                    f"acknowledged at {write.ended_at:.3f}, is on no other disk"
                )
                break
            else:
                self.live_checks.tally.record_pass("I16")

    def may_drop_record(self, drive: str, row: bytes, old_record: Record) -> bool:
        """Return True if a node may delete a record that it no longer owns.

        According to its own layout, the node must own the key in neither ring, and every owner must
        store the record. If an owner is leaving, pending owners count too, and removed ones do not.
        A corrupt row counts with its original value, since it will be repaired. A cleanup in
        progress may finish under the previous layout until the node acknowledges the new one.
        """
        layouts = [self.current_layouts.get(drive, NONE)]
        node = self.world.hosts[drive].node
        if node is not None and node.view.layouts.acked_version < layouts[0].version:
            layouts.append(self.previous_layouts.get(drive, NONE))
        return any(self._may_drop_under(layout, drive, row, old_record) for layout in layouts)

    def _may_drop_under(self, layout: Layout, drive: str, row: bytes, old_record: Record) -> bool:
        if layout.stage == "going" or not layout.version:
            return False
        registry = self._registry
        owners = list(self.owners_among(layout.members, row))
        pending_owners = self.owners_among(layout.next_members, row)
        if not owners or drive in (*owners, *pending_owners):
            return False
        if any(layout.role(owner) == "leaving" for owner in owners):
            owners = [owner for owner in (*owners, *pending_owners) if owner not in layout.removed]
        for owner in owners:
            mirror = registry.mirrors.get(owner, DriveShadowCopy())
            owner_record = mirror.merged_record(row).merge(mirror.intact_record(row))
            if not covers(owner_record.context, old_record.context):
                return False
        return True

    def stray_holders(self, row: bytes) -> list[str]:
        """Return the non-owners that still store a record, which is legal until convergence."""
        owners = self.owners(row)
        if not owners:
            return []
        mirrors = self._registry.mirrors
        return [name for name in mirrors if name not in owners and mirrors[name].records.get(row)]

    def check_no_strays(self, rows: Iterable[bytes]) -> None:
        """Check that only owners store records after convergence."""
        for row in rows:
            for holder in self.stray_holders(row):
                record = self._registry.mirrors[holder].records[row]
                self._record_violation(
                    f"{holder} still has {self._registry.describe_row(row)}, "
                    f"{describe_record(record)}, at rest, although only "
                    f"{', '.join(self.owners(row))} own it"
                )

    def _record_violation(self, message: str) -> None:
        self.live_checks.record_violation("I16", message)


def _is_widely_seen_up(name: str, views: Sequence[ClusterView]) -> bool:
    """Return True if at least half of the other hosts believe that a member is up or suspect."""
    peer_views = [view for view in views if host_of(view.name) != host_of(name)]
    witness_hosts = {host_of(view.name) for view in peer_views if is_seen_up(view, name)}
    return 2 * len(witness_hosts) >= len({host_of(view.name) for view in peer_views})
