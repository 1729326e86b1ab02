"""Injects ring changes: hosts join, leave, are removed or replaced, or change weight.

They are scheduled like faults, so that they overlap with failures. A simulated operator retries
each HTTP request until it is accepted or its planned duration expires. An accepted change then
continues by itself.
"""

from collections.abc import Callable

import attrs
import msgspec
from twisted.internet.task import deferLater

from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.ring.layout.layout import Layout
from sim.clients import requests
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.faults.disks import DiskFaultInjector
from sim.faults.observer import FaultOracle
from sim.faults.processes import RESTART_S, ProcessFaultInjector
from sim.world.plan import PlannedFault
from sim.world.reactor import Reactor
from sim.world.world import Host, World

RING_KINDS = {
    "join": "A machine outside the cluster starts an empty node.",
    "rejoin": "A node joins, loses power `amount` seconds later, and comes back.",
    "leave": "A node is told to leave. If `amount` < 0.3, this is cancelled 10 * `amount` s later.",
    "remove": "A process is killed and, once it counts as dead, removed from the ring. "
    "If `amount` < 0.6, it comes back with its old disk.",
    "replace": "A process is killed and, once it counts as dead, gets an empty disk.",
    "reweigh": "A node is stopped and started again with the weight `amount`.",
    "recount": "A host is stopped and started again with `amount` processes.",
}
JOIN_KINDS = frozenset(("join", "rejoin"))
LEAVE_KINDS = frozenset(("leave", "remove"))

ACCEPTED_STATUSES = (200, 202)
RING_HOSTS_MIN = 3
"""Minimum number of hosts in the ring."""
POLL_S = 0.5
"""The operator's polling interval."""
REQUEST_TIMEOUT_S = 6.0
"""The operator's request timeout."""
LINGER_S = 12.0
"""How long a timed-out operator request may still take effect."""
RETURN_WATCH_S = 8.0
"""How long a removed node is monitored after restarting with its old disk."""


@attrs.define(eq=False)
class _RingChangeState:
    """The progress of one injected ring change."""

    fault: PlannedFault
    layout_version: int
    """The version of the layout when the change began."""
    is_expired: bool = False
    """True once the planned duration has expired."""
    is_accepted: bool = False
    is_cancelled: bool = False
    is_requesting: bool = False
    """True while an operator request is in flight."""
    returned_at: float | None = None
    """The time at which a removed node came back with its old disk."""
    hints: tuple[bytes, ...] = ()
    """Keys of the hints that a removed node had on its disk when it came back."""
    expired_at: float = float("inf")
    """When the planned duration expired."""


@attrs.define(eq=False, repr=False)
class RingChangeInjector:
    """Injects ring changes, and checks that removed nodes serve no requests.

    `links_healthy()` returns True if no network fault is active.
    """

    _world: World
    _processes: ProcessFaultInjector
    _disks: DiskFaultInjector
    _oracle: FaultOracle
    _links_healthy: Callable[[], bool]
    _changes: dict[int, _RingChangeState] = attrs.field(factory=dict, init=False)
    _http_client: HttpClient | None = attrs.field(default=None, init=False)

    def begin(self, fault_id: int, fault: PlannedFault) -> str:
        """Start a ring change. Return "", or the reason why it was skipped."""
        if not self._world.has_ring_changes:
            return "the ring does not change in this run"
        change = _RingChangeState(fault, self._oracle.layout.version)
        begin = self._begin_join if fault.kind in JOIN_KINDS else self._begin_member_change
        skip_reason = begin(fault_id, change)
        if not skip_reason:
            self._changes[fault_id] = change
            self._world.schedule.callLater(POLL_S, self._poll, fault_id)
        return skip_reason

    def end(self, fault_id: int) -> None:
        """Stop sending requests for a ring change whose planned duration has expired."""
        change = self._changes.get(fault_id)
        if change is None or change.is_expired:
            return
        change.is_expired = True
        change.expired_at = self._world.schedule.now
        name = change.fault.targets[0]
        host = self._world.hosts[name]
        self._check_no_handoff(change, host)
        if change.returned_at is not None and host.node is not None:
            self._world.kill(name)
        if change.fault.kind == "replace" and self._is_held_down(name, fault_id):
            self._wipe_host(name)
        self._processes.restart_downed_nodes(fault_id)

    def _is_held_down(self, name: str, fault_id: int) -> bool:
        is_down = self._world.hosts[name].node is None
        return is_down and self._processes.held_down_by.get(name) == fault_id

    # Nodes that join.

    def _begin_join(self, fault_id: int, change: _RingChangeState) -> str:
        world = self._world
        fault = change.fault
        spare_hosts = [name for name in fault.targets if self._is_spare(name)]
        if not spare_hosts:
            return f"{', '.join(fault.targets)} are in the cluster already"
        for name in spare_hosts:
            world.admit(name)
            self._oracle.track_node(name)
            self._processes.start_node(name)
        if fault.kind == "rejoin":
            world.schedule.callLater(
                fault.amount, self._crash_joining_node, fault_id, spare_hosts[0]
            )
        return ""

    def _is_spare(self, name: str) -> bool:
        """Return True if a host is outside the cluster and not in use."""
        world = self._world
        return not world.present_processes(name) and not any(
            host.node is not None or host.drive.is_open or host.name in self._processes.held_down_by
            for host in map(world.hosts.__getitem__, world.processes_of(name))
        )

    def _crash_joining_node(self, fault_id: int, name: str) -> None:
        is_down = self._world.hosts[name].node is None or name in self._processes.held_down_by
        if self._changes[fault_id].is_expired or is_down:
            return
        self._processes.take_down(fault_id, name, "power_cut")
        self._world.schedule.callLater(RESTART_S, self._processes.restart_downed_nodes, fault_id)

    # Nodes that leave, are removed or replaced, or change weight.

    def _begin_member_change(self, fault_id: int, change: _RingChangeState) -> str:
        fault = change.fault
        name = fault.targets[0]
        world = self._world
        layout = self._oracle.layout
        members = world.present_processes(name)
        available_targets = self._processes.available_targets(
            attrs.evolve(fault, targets=tuple(members))
        )
        remaining_hosts = [
            h for h in hosts_of(m.name for m in layout.next_members) if not self._is_leaving(h)
        ]
        if (
            len(available_targets) < len(members)
            or name not in remaining_hosts
            or not layout.in_ring(name)
        ):
            return f"{name} down or not in the ring"
        if fault.kind == "recount" and world.disks[name].entries:
            return f"{name} has a process for each disk"
        if fault.kind in LEAVE_KINDS and len(remaining_hosts) <= RING_HOSTS_MIN:
            return "too few members would stay"
        if fault.kind == "remove" and not self._is_majority_up(layout, name):
            return "too few members are up"
        if fault.kind in ("remove", "replace"):
            if not self._disks.claim_data_loss_victim(name):
                return "another disk has not recovered yet"
            for member in members:
                self._processes.take_down(fault_id, member, "kill")
        elif fault.kind in ("reweigh", "recount"):
            weight = world.hosts[name].config.node.weight
            if fault.kind == "recount":
                world.process_counts[name] = int(fault.amount)
            else:
                weight = round(fault.amount, 1)
            for member in members:
                self._processes.take_down(fault_id, member, "stop")
                world.set_weight(member, weight)
        return ""

    def _is_leaving(self, name: str) -> bool:
        """Return True if a member's decommission or removal is in progress or may still start."""
        now = self._world.schedule.now
        return any(
            change.fault.kind in LEAVE_KINDS
            and name in change.fault.targets
            and not change.is_cancelled
            and change.expired_at + LINGER_S > now
            for change in self._changes.values()
        )

    def _is_majority_up(self, layout: Layout, name: str) -> bool:
        running_hosts = [host for host in layout.hosts if self._world.hosts[host].node is not None]
        return 2 * len([n for n in running_hosts if n != name]) > len(layout.hosts)

    # Driving a change in progress.

    def _poll(self, fault_id: int) -> None:
        change = self._changes[fault_id]
        if change.is_expired:
            return
        self._world.schedule.callLater(POLL_S, self._poll, fault_id)
        kind = change.fault.kind
        name = change.fault.targets[0]
        if kind == "leave":
            self._world.schedule.spawn(self._drive_decommission(change, name))
        elif kind == "remove":
            self._world.schedule.spawn(self._drive_removal(fault_id, change, name))
        elif kind == "replace":
            self._drive_replacement(fault_id, name)

    def _drive_replacement(self, fault_id: int, name: str) -> None:
        if self._processes.held_down_by.get(name) == fault_id and self._is_seen_dead(name):
            self._wipe_host(name)
            self._processes.restart_downed_nodes(fault_id)

    async def _drive_decommission(self, change: _RingChangeState, name: str) -> None:
        if change.is_accepted or change.is_requesting or name in self._world.absent:
            return
        members = self._world.present_processes(name)
        coordinator = members[change.layout_version % len(members)]
        await self._request_change(change, coordinator, b"/v1/cluster/leave", {"force": True})
        if change.is_accepted and change.fault.amount < 0.3:
            await deferLater(self._world.schedule, change.fault.amount * 10.0)  # type: ignore[arg-type]
            change.is_cancelled = await self._post(name, b"/v1/cluster/leave", {"cancel": True})

    async def _drive_removal(self, fault_id: int, change: _RingChangeState, name: str) -> None:
        if name in self._world.absent:
            await self._restart_removed_node(fault_id, change, name)
        elif not change.is_accepted and not change.is_requesting and self._is_seen_dead(name):
            peers = [n for n in self._world.running() if host_of(n) != name]
            if coordinators := [n for n in peers if n in self._world.members]:
                coordinator = coordinators[fault_id % len(coordinators)]
                body = {"name": name, "force": True, "accept_loss": True}
                await self._request_change(change, coordinator, b"/v1/cluster/remove", body)

    def _is_seen_dead(self, name: str) -> bool:
        """Return True if every other running node counts all processes of a host as dead."""
        members = self._world.processes_of(name)
        views = [
            h.node.view for h in self._world.hosts.values() if h.node and h.name not in members
        ]
        return not any(
            view.is_healthy(n) or view.is_suspected(n) for view in views for n in members
        )

    def _wipe_host(self, name: str) -> None:
        for member in dict.fromkeys((name, *self._world.present_processes(name))):
            self._world.hosts[member].drive.wipe()
            self._oracle.record_data_loss(member)

    # Checks of a removed node that comes back with its old disk.

    async def _restart_removed_node(
        self, fault_id: int, change: _RingChangeState, name: str
    ) -> None:
        """Start a removed node with its old disk, and check that it does not serve."""
        if change.fault.amount >= 0.6:
            return
        world = self._world
        host = self._world.hosts[name]
        now = world.schedule.now
        self._check_no_handoff(change, host)
        if change.returned_at is None:
            if self._is_held_down(name, fault_id):
                change.returned_at = now
                change.hints = _hint_keys(host)
                world.start(name)
        elif now > change.returned_at + RETURN_WATCH_S:
            if host.node is not None:
                world.kill(name)
        elif host.node is None:
            self._check_refuses_start(host)
        elif not change.is_requesting:
            await self._check_refuses_requests(change, host)

    def _check_refuses_start(self, host: Host) -> None:
        if not host.drive.is_open and self._world.start(host.name):
            self._oracle.report_removed_serving(
                f"{host.name} was told that it is not in the ring, and starts nevertheless"
            )
            self._world.kill(host.name)

    async def _check_refuses_requests(self, change: _RingChangeState, host: Host) -> None:
        starts = host.start_count
        were_links_healthy = self._links_healthy()
        change.is_requesting = True
        request = requests.get_listing_page("fast", {"limit": "1", "r": "1"})
        response = await self._send(host.name, request)
        change.is_requesting = False
        is_undisturbed = were_links_healthy and self._links_healthy() and host.start_count == starts
        if is_undisturbed and response.status and response.status < 500:
            self._oracle.report_removed_serving(
                f"{host.name} was removed, came back with its old disk, and answers "
                f"{response.status} to a listing"
            )

    def _check_no_handoff(self, change: _RingChangeState, host: Host) -> None:
        """Report a removed node that delivers its old hints, which could resurrect deleted
        files."""
        delivered_hints = set(change.hints) - set(_hint_keys(host))
        if delivered_hints and change.returned_at is not None and host.name in self._world.absent:
            change.hints = ()
            self._oracle.report_removed_serving(
                f"{host.name} was removed, came back with its old disk, and handed over "
                f"{len(delivered_hints)} of its hints"
            )

    # Operator requests.

    async def _request_change(
        self, change: _RingChangeState, name: str, path: bytes, body: object
    ) -> None:
        change.is_requesting = True
        change.is_accepted = await self._post(name, path, body)
        change.is_requesting = False

    async def _post(self, name: str, path: bytes, body: object) -> bool:
        """Send a command, and return True if it was accepted."""
        request = request_bytes(b"POST", path, [], msgspec.json.encode(body))
        response = await self._send(name, request)
        is_accepted = response.status in ACCEPTED_STATUSES
        detail = "" if is_accepted else response.body.decode("utf-8", "replace")[:200]
        summary = f"{response.failed or response.status} {detail}"
        self._world.trace.add("operator", f"{path.decode()} {body} at {name}: {summary}")
        return is_accepted

    async def _send(self, name: str, request: bytes) -> Response:
        if self._http_client is None:
            self._http_client = HttpClient(Reactor(self._world.client_machine("operator", 200)))
        address = self._world.address(name)
        return await self._http_client.send(address, request, timeout_s=REQUEST_TIMEOUT_S)


def _hint_keys(host: Host) -> tuple[bytes, ...]:
    return tuple(host.drive.view().keys("hints", b""))
