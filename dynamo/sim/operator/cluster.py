"""The machines and process supervisor of an `--operator` run.

A member's data is erased as soon as the cluster permits: once its removal passes the data-loss
check, or it has left the ring.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from dynamo.kernel.hosts import host_of, is_first, member_name
from dynamo.kernel.ring.layout.layout import NONE
from dynamo.kernel.storage.state.layout_store import OUT_ROW
from dynamo.sim.clients.http_client import HttpClient, Response, request_bytes
from dynamo.sim.operator.folders import SimulatedFolders
from dynamo.sim.world.monitored_disk import MonitoredDrive
from dynamo.sim.world.reactor import Reactor, ThreadScheduler
from dynamo.sim.world.world import World

SUPERVISE_INTERVAL_S = 0.25
REQUEST_TIMEOUT_S = 30.0


class OperatedCluster:
    """Wraps a `World`, starting and stopping processes to match the disk lists and the ring."""

    def __init__(self, world: World, chunk_bytes: int) -> None:
        self.world = world
        self.drives: dict[str, MonitoredDrive] = {}
        for name, host in world.hosts.items():
            rng = Random(f"{world.seed}:disk:{name}")
            host.drive = MonitoredDrive(ThreadScheduler(host.machine), rng, name, chunk_bytes)
            self.drives[name] = host.drive
        self.folders = {
            host: SimulatedFolders(host, disks.entries)
            for host, disks in world.disks.items()
            if disks.entries
        }
        self.layout = NONE
        """The newest layout that any member has used."""
        self.powered_off: set[str] = set()
        self.unmounted: set[str] = set()
        self.lost_members: set[str] = set()
        """Members whose data has been erased, although they may still be in the ring."""
        self.before_erasing: Callable[[str], None] = lambda name: None
        self._joined_members: set[str] = set()
        self._rng = Random(f"{world.seed}:entries")
        self._http = HttpClient(Reactor(world.client_machine("operator", 1)))

    def members(self) -> list[str]:
        """Return the members whose data still exists, whether running or not."""
        return [name for name in self.world.present_nodes() if name not in self.lost_members]

    def running_hosts(self) -> list[str]:
        return [n for n in self.world.running() if is_first(n) and self.layout.has_member(n)]

    def pick_host(self) -> str:
        """Return a random host to send a request to."""
        return self._rng.choice(self.running_hosts() or self.world.names[:1])

    def send(self, host: str, request: bytes) -> Deferred[Response]:
        is_head = request.startswith(b"HEAD")
        return self._http.send(
            self.world.address(host), request, head=is_head, timeout_s=REQUEST_TIMEOUT_S
        )

    def request(self, host: str, method: str, path: str, body: object = None) -> Response:
        """Send a JSON request, and advance virtual time until it completes."""
        content = b"" if body is None else msgspec.json.encode(body)
        request = request_bytes(method.encode(), path.encode(), [], content)
        while (response := self.world.schedule.wait(self.send(host, request))).stale:
            pass  # Each attempt discards a stale keep-alive connection.
        summary = (
            response.failed or f"{response.status} {' '.join(response.body.decode().split()):.600}"
        )
        self.world.trace.add("operator", f"{host} {method} {path} {content.decode()}: {summary}")
        return response

    def get_json(self, host: str, path: str) -> Any:
        """Return the JSON at a path, or {} if the request fails."""
        response = self.request(host, "GET", path)
        return msgspec.json.decode(response.body) if response.status == 200 else {}

    def describe_unfinished_change(self) -> str:
        """Describe an unfinished ring or disk change, or return "" if there is none."""
        if self.layout.stage != "steady":
            return f"layout {self.layout.version} is in the stage {self.layout.stage!r}"
        for name in self.world.present_nodes():
            if not self.layout.has_member(name):
                return f"{name} is not in the ring"
        for host, folders in self.folders.items():
            for disk in folders.disk_list.disks if self.layout.has_member(host) else ():
                name = member_name(host, disk.index)
                if disk.state != "stays" or not self.layout.has_member(name):
                    return f"the ring has not followed the listing of {name} as {disk.state!r}"
        return ""

    def start(self) -> None:
        """Run `supervise` now and periodically."""
        self.world.schedule.callLater(SUPERVISE_INTERVAL_S, self.start)
        self.supervise()

    def supervise(self) -> None:
        """Start and stop processes to match the ring, the disk lists and the active faults."""
        world = self.world
        layouts = (world.node(name).layout_store.layout for name in world.running())
        self.layout = max((self.layout, *layouts), key=lambda layout: layout.order)
        world.members = self.layout.names() or world.members
        self._joined_members.update(self.layout.names())
        for name in self.layout.removed:
            self._declare_lost(name)
        for host in self.folders:
            if host not in world.absent:
                self._apply_disk_list(host)
        for name in world.present_nodes():
            if self._has_left(name):
                self._retire(name)
            elif name in self.unmounted or name in self.lost_members:
                self.kill(name)
            elif world.hosts[name].node is None and host_of(name) not in self.powered_off:
                self._start_member(name)

    def kill(self, name: str) -> None:
        if self.world.hosts[name].node is not None:
            self.world.kill(name)

    def erase(self, name: str) -> None:
        """Kill a member's process, and replace its drive with an empty one."""
        self.kill(name)
        self.before_erasing(name)
        self.drives[name].wipe()
        self.drives[name].end_read_errors()
        self.drives[name].bytes_max = None

    def _start_member(self, name: str) -> None:
        if self.world.start(name) and name in self.folders:
            self.world.node(name).features.disks.folders = self.folders[name]

    def _apply_disk_list(self, host: str) -> None:
        world = self.world
        folders = self.folders[host]
        for disk in folders.disk_list.disks:
            name = member_name(host, disk.index)
            if name in world.absent and disk.state == "stays":
                world.admit(name)
            elif name in world.absent:
                folders.disk_list = folders.disk_list.without([disk])
            elif disk.state == "lost":
                self._declare_lost(name)
        world.disks[host].entries = tuple(
            disk.with_fault(self._find_fault(member_name(host, disk.index)))
            for disk in folders.disk_list.disks
        )

    def _find_fault(self, name: str) -> str:
        if name in self.unmounted or name in self.lost_members:
            return "is missing"
        node = self.world.hosts[name].node
        is_reported = node is not None and node.view.is_disk_failing  # As of the last self-check.
        return (
            "fails"
            if node and is_reported and node.kernel.storage.disk.health.recent_errors
            else ""
        )

    def _declare_lost(self, name: str) -> None:
        if name in self.members():
            self.world.trace.add("sim", f"{name} is declared lost, and its data is destroyed")
            self.lost_members.add(name)
            self.erase(name)

    def _has_left(self, name: str) -> bool:
        if self.layout.has_member(name):
            return False
        if self.world.hosts[name].node is not None:
            return host_of(name) in self.world.absent
        is_out = self.drives[name].view().get("meta", OUT_ROW) is not None
        return (
            is_out
            or name in self._joined_members
            or name not in self.world.configured_members(host_of(name))
        )

    def _retire(self, name: str) -> None:
        self.world.trace.add("sim", f"{name} is out of the ring, and its disk is erased")
        self.erase(name)
        self.world.absent[name] = None
        for names in (self._joined_members, self.lost_members, self.unmounted, self.powered_off):
            names.discard(name)
