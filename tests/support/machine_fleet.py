"""Simulated machines that run any data directory under any name, and their client."""

from collections.abc import Callable, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from dynamo.kernel.membership.membership import Membership
from sim.clients import requests
from sim.clients.erasure_coding import CHUNK_BYTES
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.world.disk import DriveSnapshot
from sim.world.reactor import Reactor
from sim.world.world import World

WAIT_TIMEOUT_S = 120.0
REQUEST_TIMEOUT_S = 15.0


class ScenarioFailure(Exception):
    """The cluster has broken a guarantee."""


class MachineFleet:
    """Machines numbered from 1, each with a fixed address. All have the same `cluster.name`."""

    def __init__(self, seed: int, count: int, world: World | None = None) -> None:
        settings = {"cluster": {"partitions": 8}}
        self.world = world or World(seed, count, settings=settings, chunk_bytes=CHUNK_BYTES)
        self.http_client = HttpClient(Reactor(self.world.client_machine("client", 1)))

    # Processes and disks.

    def start(self, machine: int, name: str = "", seeds: Iterable[int] | None = None) -> bool:
        """Start a node, by default with its machine's last settings. Return True if it runs."""
        host = self.world.hosts[f"n{machine}"]
        config = host.config
        if name:
            config = replace(config, node=replace(config.node, name=name))
        if seeds is not None:
            addresses = tuple(self.world.hosts[f"n{seed}"].config.listen.cluster for seed in seeds)
            config = replace(config, cluster=replace(config.cluster, seeds=addresses))
        host.config = config
        return self.world.start(host.name)

    def form_cluster(self, machines: Sequence[int], prefix: str = "n") -> None:
        """Bootstrap a cluster whose nodes are named from 1, and are all seeds."""
        for number, machine in enumerate(machines, 1):
            self.start(machine, f"{prefix}{number}", machines)
        self.await_health(machines)

    def kill(self, *machines: int) -> None:
        for machine in filter(self.is_running, machines):
            self.world.kill(f"n{machine}")

    def snapshot(self, machine: int) -> DriveSnapshot:
        """Kill a machine's node, and copy its data directory."""
        self.kill(machine)
        return self.world.hosts[f"n{machine}"].drive.snapshot()

    def restore(self, machine: int, snapshot: DriveSnapshot | None) -> None:
        """Kill a machine's node, and give it a data directory, or an empty one."""
        self.kill(machine)
        drive = self.world.hosts[f"n{machine}"].drive
        if snapshot is None:
            drive.wipe()
        else:
            drive.roll_back(snapshot)

    def touch(self, machine: int, marker: str) -> None:
        """Create a file in a machine's data directory."""
        self.world.hosts[f"n{machine}"].data_folder.append(marker, b"")

    def isolate(self, machine: int, seconds: float, *others: int) -> None:
        """Cut a machine off from `others`, or from all. The client still reaches it."""
        network = self.world.network
        addresses = [host.machine.ip for host in self.world.hosts.values()]
        unreachable = [addresses[other - 1] for other in others] or addresses
        for link in network.links_both_ways([addresses[machine - 1]], unreachable):
            link.cut = True
            self.world.schedule.callLater(seconds, network.open, link)

    # State.

    def is_running(self, machine: int) -> bool:
        return self.world.hosts[f"n{machine}"].node is not None

    def view(self, machine: int) -> Membership:
        return self.world.node(f"n{machine}").view

    def is_serving(self, machine: int) -> bool:
        return self.is_running(machine) and self.view(machine).joined

    def is_healthy(self, machines: Sequence[int]) -> bool:
        """Return True if exactly these machines form a steady ring, and have all their data."""
        if not all(map(self.is_serving, machines)):
            return False
        nodes = [self.world.node(f"n{machine}") for machine in machines]
        names = tuple(sorted(node.view.name for node in nodes))
        addresses = {str(node.config.advertise.cluster) for node in nodes}
        return all(
            addresses.issuperset(m.cluster for m in node.view.members() if m.name in names)
            and node.view.layout.names() == names
            and node.view.second_ring is None
            and node.node_state.has_all_data
            and all(map(node.view.is_healthy, names))
            for node in nodes
        )

    def await_health(self, machines: Sequence[int]) -> None:
        if not self.world.run_until(lambda: self.is_healthy(machines), 0.5, WAIT_TIMEOUT_S):
            views = [self.view(machine) for machine in filter(self.is_running, machines)]
            reasons = " ".join(view.not_joined_reason() for view in views)
            raise ScenarioFailure(f"The machines {machines} did not become healthy. {reasons}")

    def await_tombstone_purge(self, machines: Sequence[int]) -> None:
        """Wait until these machines have no tombstone left."""
        tasks = [self.world.node(f"n{m}").background.tombstone_collector for m in machines]
        self.wait_until(
            lambda: not any(task.pending() for task in tasks), "Tombstones were not purged"
        )

    def wait_until(self, is_done: Callable[[], object], failure_message: str) -> None:
        if not self.world.run_until(is_done, 0.5, WAIT_TIMEOUT_S):
            raise ScenarioFailure(f"{failure_message} within {WAIT_TIMEOUT_S:g} s.")

    # Requests. A path is "BUCKET/KEY".

    def create_bucket(self, machine: int, bucket: str, **properties: object) -> None:
        """Create a bucket, or change it if it exists with other properties."""
        path, body = f"/v1/buckets/{bucket}".encode(), msgspec.json.encode(properties)
        response = self.send(machine, request_bytes(b"PUT", path, [], body))
        if response.status == 409:
            self._require_success(machine, request_bytes(b"PATCH", path, [], body))
        elif response.failed or response.status >= 300:
            raise ScenarioFailure(f"PUT {bucket} failed: {response.failed or response.body!r}")

    def put(self, machine: int, path: str, body: bytes, **options: str) -> None:
        self._require_success(machine, _object_request(b"PUT", path, options, body))

    def delete(self, machine: int, path: str) -> None:
        self._require_success(machine, _object_request(b"DELETE", path, {}))

    def get(self, machine: int, path: str, **options: str) -> Response:
        return self.send(machine, _object_request(b"GET", path, options))

    def send(self, machine: int, request: bytes) -> Response:
        address = self.world.address(f"n{machine}")
        while True:  # Each attempt discards a keep-alive connection that a power cut has ended.
            pending_response = self.http_client.send(
                address, request, timeout_s=REQUEST_TIMEOUT_S, ending="close"
            )
            if not (response := self.world.schedule.wait(pending_response)).stale:
                return response

    def _require_success(self, machine: int, request: bytes) -> None:
        response = self.send(machine, request)
        if response.failed or response.status >= 300:
            reason = response.failed or response.body.decode()
            raise ScenarioFailure(f"{request.splitlines()[0].decode()} failed: {reason}")


def _object_request(method: bytes, path: str, options: dict[str, str], body: bytes = b"") -> bytes:
    bucket, _, key = path.partition("/")
    return requests.object_request(method, bucket, key, options, [], body)
