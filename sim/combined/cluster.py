"""The machines and process supervisor of a combined run.

A member's data is erased as soon as the cluster permits: once its removal passes the data-loss
check, or it has left the ring.
"""

from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from math import inf
from random import Random
from typing import Any, Literal, Protocol

import attrs
import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.config.first_start import Preparation
from dynamo.config.rotated_secrets import RotatedSecrets
from dynamo.features.secret_rotation.rules import DROP
from dynamo.kernel.hosts import host_of, hosts_of, is_first, member_name
from dynamo.kernel.ring.layout.layout import NONE
from dynamo.kernel.storage.records import chunk_pins
from dynamo.kernel.storage.state.layout_store import OUT_ROW, read_layout
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.combined.folders import SimulatedFolders
from sim.world.monitored_disk import MonitoredDrive
from sim.world.open_node import InspectableNode
from sim.world.reactor import Reactor, ThreadScheduler
from sim.world.world import API_PORT, S3_PORT, Host, World

SUPERVISE_INTERVAL_S = 0.25
RESTART_DELAY_S = 5.0
"""The pause after a node has refused to start."""

REQUEST_TIMEOUT_S = 12.0

ADMIN_TOKEN = "the-admin-token-of-every-simulated-cluster"
KEY_SECRET = "the-secret-of-every-key"
OWNER_KEY = "owner"

Cause = Literal["fault", "corruption", "removal", "departure"]
"""Why data is destroyed. The cluster has permitted a removal or a departure."""


class DamageObserver(Protocol):
    def watch_damage(
        self, members: Collection[str], cause: Cause, since: float
    ) -> AbstractContextManager[None]:
        """Surround the destruction of what these members have stored after the time `since`."""


class StartObserver(Protocol):
    def observe(self) -> None:
        """Look at the running processes: after each start, and at each supervision."""


@attrs.define(eq=False)
class DataDirectory:
    """What a data directory has besides the contents of its drive."""

    initial_secrets: RotatedSecrets = attrs.field(factory=RotatedSecrets)
    last_node: InspectableNode | None = None

    is_established: bool = False
    """False while it is empty, or belongs to an interim cluster of empty nodes."""

    @property
    def secrets(self) -> RotatedSecrets:
        """The file `secrets/rotated`, which a node writes before it uses other secrets."""
        if self.last_node is None:
            return self.initial_secrets
        return self.last_node.features.secret.local_secrets.current


class OperatedCluster:
    """Wraps a `World`, starting and stopping processes to match the disk lists and the ring."""

    def __init__(self, world: World, chunk_bytes: int) -> None:
        self.world = world
        self._chunk_bytes = chunk_bytes
        self.drives: dict[str, MonitoredDrive] = {}
        self.directories: dict[MonitoredDrive, DataDirectory] = {}
        for name, host in world.hosts.items():
            self.attach(name, self.make_drive(host))
            self.directory_of(name).is_established = name in world.members
        self.folders = {
            host: SimulatedFolders(host, disks.entries)
            for host, disks in world.disks.items()
            if disks.entries
        }
        self.layout = NONE
        """The newest layout of the established cluster."""
        self.powered_off: set[str] = set()
        self.unmounted: set[str] = set()
        """Members that cannot start, because their disk is missing."""
        self.late_volumes: dict[str, MonitoredDrive] = {}
        """The volumes of the hosts that run on an empty directory instead."""
        self.lost_members: set[str] = set()
        """Members whose data has been erased, although they may still be in the ring."""
        self.dismissed_hosts: set[str] = set()
        """The hosts that the operator has told to leave."""
        self.configured_secrets = world.hosts["n1"].config.cluster.secrets
        """The operator adds each new secret, and keeps the earlier ones for snapshots."""
        self.clock_error_s = 0.0
        """The sum of the jumps and drifts that faults have given the clocks so far."""
        self.latest_clock_s = -inf
        """The latest time that a node's own or agreed clock has shown so far."""
        self.requires_keys = world.hosts["n1"].config.access == "keys"
        self.observer: DamageObserver | None = None
        self.start_observer: StartObserver | None = None
        self.reactor = Reactor(world.client_machine("operator", 1))
        self._joined_members: set[str] = set()
        self._lineages: set[int] = set()
        self._refused_at: dict[str, float] = {}
        self._rng = Random(f"{world.seed}:entries")
        self._http = HttpClient(self.reactor)

    def members(self) -> list[str]:
        """Return the members whose data still exists, whether running or not."""
        return [name for name in self.world.present_nodes() if name not in self.lost_members]

    def running_hosts(self) -> list[str]:
        return [name for name in self.world.running() if is_first(name)]

    def active_hosts(self) -> list[str]:
        """Return the running hosts that are in the established cluster's ring."""
        return [
            host
            for host in self.running_hosts()
            if self.layout.has_member(host) and self.directory_of(host).is_established
        ]

    def has_lineage(self, lineage: int) -> bool:
        """Return True if the established cluster has, or has had, this lineage."""
        return lineage in self._lineages

    def pick_host(self) -> str:
        """Return any running host, as a load balancer without health checks does."""
        return self._rng.choice(self.running_hosts() or self.world.names[:1])

    def pick_active_host(self) -> str:
        return self._rng.choice(self.active_hosts() or [self.pick_host()])

    # Requests.

    def send(self, host: str, request: bytes, key_id: str = OWNER_KEY) -> Deferred[Response]:
        """Send a request. Paths outside `/v1` go to the S3 API."""
        method, target, _ = request.split(b" ", 2)
        if key_id and self.requires_keys:
            is_for_files = any(route in target for route in (b"/objects", b"/move/", b"/copy/"))
            is_command = target.startswith(b"/v1/") and not is_for_files
            token = ADMIN_TOKEN if is_command else f"{key_id}.{KEY_SECRET}"
            header = f"\r\nAuthorization: Bearer {token}\r\n"
            request = request.replace(b"\r\n", header.encode(), 1)
        address = self.world.address(host, API_PORT if target.startswith(b"/v1/") else S3_PORT)
        return self._http.send(
            address, request, head=method == b"HEAD", timeout_s=REQUEST_TIMEOUT_S
        )

    async def call(self, host: str, method: str, path: str, body: object = None) -> Response:
        """Send bytes or JSON, once more for each stale keep-alive connection."""
        content = (
            body
            if isinstance(body, bytes)
            else (b"" if body is None else msgspec.json.encode(body))
        )
        request = request_bytes(method.encode(), path.encode(), [], content)
        is_repeated = False
        while (response := await self.send(host, request)).stale:
            is_repeated = True
        summary = (
            response.failed or f"{response.status} {' '.join(response.body.decode().split()):.900}"
        )
        self.world.trace.add("operator", f"{host} {method} {path} {content.decode()}: {summary}")
        return attrs.evolve(response, again=is_repeated)

    def request(self, host: str, method: str, path: str, body: object = None) -> Response:
        """Send a request, and advance virtual time until it completes."""
        return self.world.schedule.wait(self.call(host, method, path, body))

    def get_json(self, host: str, path: str) -> Any:
        """Return the JSON at a path, or {} if the request fails."""
        response = self.request(host, "GET", path)
        return msgspec.json.decode(response.body) if response.status == 200 else {}

    # Data directories.

    def make_drive(self, host: Host) -> MonitoredDrive:
        rng = Random(f"{self.world.seed}:disk:{host.name}:{len(self.directories)}")
        drive = MonitoredDrive(ThreadScheduler(host.machine), rng, host.name, self._chunk_bytes)
        self.directories[drive] = DataDirectory()
        return drive

    def attach(self, name: str, drive: MonitoredDrive) -> None:
        self.world.hosts[name].drive = self.drives[name] = drive

    def directory_of(self, name: str) -> DataDirectory:
        return self.directories[self.drives[name]]

    def member_of(self, drive_name: str) -> str:
        """Return the member in whose name one of `surviving_drives` is used."""
        return drive_name.removesuffix("/volume").partition("@")[0]

    def surviving_drives(self) -> dict[str, MonitoredDrive]:
        """Return the drives of members and of their clones, and the volumes that will return."""
        drives = {n: drive for n, drive in self.drives.items() if n not in self.world.absent}
        return drives | {f"{host}/volume": drive for host, drive in self.late_volumes.items()}

    @contextmanager
    def destroying(
        self, members: Collection[str], cause: Cause = "fault", since: float = -inf
    ) -> Iterator[None]:
        """Surround the destruction of what these members have stored after the time `since`."""
        with self.observer.watch_damage(members, cause, since) if self.observer else nullcontext():
            yield
        if cause == "fault":
            layouts = (
                read_layout(drive.view())
                for drive in self.surviving_drives().values()
                if self.directories[drive].is_established
            )
            self.layout = max(layouts, key=lambda layout: layout.order, default=self.layout)

    def erase(self, name: str, cause: Cause) -> None:
        """Kill a member's process, and replace its drive with an empty one."""
        self.kill(name)
        drive = self.drives[name]
        with self.destroying([name], cause):
            drive.wipe()
            self.directories[drive] = DataDirectory()
        drive.end_read_errors()
        drive.bytes_max = None

    # Processes.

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
        if self.start_observer:
            self.start_observer.observe()
        self._follow_nodes()
        self._follow_clocks()
        self._joined_members.update(self.layout.names())
        for name in self.layout.removed:
            if not self.layout.is_evicted(name):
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

    def launch(self, name: str, seeds: Collection[str]) -> bool:
        """Start a node, with these machines as seeds. Return True if it came up."""
        world = self.world
        directory = self.directory_of(name)
        rotated = self.directory_of(host_of(name)).secrets
        config = world.hosts[name].config
        cluster_config = replace(
            config.cluster,
            seeds=tuple(world.hosts[seed].config.listen.cluster for seed in seeds),
            secret=rotated.apply(self.configured_secrets) or None,
        )
        preparation = Preparation(replace(config, cluster=cluster_config), rotated=rotated)
        if is_up := world.start(name, preparation):
            directory.last_node = world.node(name)
            pins = directory.last_node.records.pins  # Its defaults predate `sizes`.
            pins.retained_max = chunk_pins.RETAINED_MAX
            pins.uploads_max = chunk_pins.UPLOAD_PINS_MAX
        if self.start_observer:
            self.start_observer.observe()
        return is_up

    def _follow_nodes(self) -> None:
        """Learn the layout and the secret from the nodes of the established cluster."""
        for name in self.world.running():
            node = self.world.node(name)
            directory = self.directory_of(name)
            layout = node.layout_store.layout
            directory.is_established |= layout.lineage in self._lineages
            if not (directory.is_established and layout.version):
                continue
            self._lineages.add(layout.lineage)
            self.layout = max(self.layout, layout, key=lambda layout: layout.order)
            rotation = node.features.secret.latest if node.running else None
            if rotation and rotation.step == DROP:
                secret = directory.secrets.secrets[0]
                if secret not in self.configured_secrets:
                    self.configured_secrets = (secret, *self.configured_secrets)

    def _follow_clocks(self) -> None:
        for name in self.world.running():
            clock = self.world.node(name).kernel.cluster.agreed_clock
            time_s = max(clock.wall_clock(), clock.peek_ms() / 1000)
            self.latest_clock_s = max(self.latest_clock_s, time_s)

    def _start_member(self, name: str) -> None:
        now = self.world.elapsed()
        if now < self._refused_at.get(name, -inf) + RESTART_DELAY_S:
            return
        if not self.launch(name, hosts_of(self.members()) if is_first(name) else [host_of(name)]):
            self._refused_at[name] = now
        elif name in self.folders:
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
        if node and is_reported and node.kernel.storage.disk.health.recent_errors:
            return "fails"
        return ""

    def _declare_lost(self, name: str) -> None:
        if name in self.members():
            self.world.trace.add("sim", f"{name} is declared lost, and its data is destroyed")
            self.lost_members.add(name)
            self._discard_member(name, "removal")

    def _has_left(self, name: str) -> bool:
        if self.layout.has_member(name):
            return False
        if self.world.hosts[name].node is not None:
            return host_of(name) in self.world.absent
        is_dismissed = name in self.lost_members or host_of(name) in self.dismissed_hosts
        if self.layout.is_evicted(name) and name not in self.lost_members:
            return False
        return (
            self.drives[name].view().get("meta", OUT_ROW) is not None
            or (is_dismissed and name in self._joined_members)
            or name not in self.world.configured_members(host_of(name))
        )

    def _retire(self, name: str) -> None:
        self.world.trace.add("sim", f"{name} is out of the ring, and its disk is erased")
        node = self.directory_of(name).last_node  # It may report a fault after its handover.
        has_warned = node is not None and node.view.layout_host.departure.damaged_owners
        self._discard_member(name, "fault" if has_warned else "departure")
        self.world.absent[name] = None
        for names in (self._joined_members, self.lost_members, self.unmounted, self.powered_off):
            names.discard(name)

    def _discard_member(self, name: str, cause: Cause) -> None:
        if name in self.late_volumes:
            with self.destroying([name]):
                del self.late_volumes[name]
        self.erase(name, cause)
