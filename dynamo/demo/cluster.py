"""Manages the demo's nodes, and injects faults through signals and file corruption."""

import json
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from blake3 import blake3
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.demo import node_files
from dynamo.demo.client import DemoClient
from dynamo.demo.processes import LauncherConnection, NodeProcess
from dynamo.demo.samples import GALAXY, draw_large_sample_svg, object_path
from dynamo.errors import NoSuchMember, OperationRefused
from dynamo.runtime.outcomes import gather_results

QUERY_TIMEOUT_S = 2.0
"""The timeout of a membership query."""

POLL_SECONDS = 0.05
"""The interval of readiness polls during startup."""


class DemoCluster:
    """The nodes of the demo. `launcher` must be connected before the first node starts."""

    def __init__(
        self, reactor: IReactorTime, nodes: Sequence[NodeProcess], client: DemoClient
    ) -> None:
        self._reactor = reactor
        self._client = client
        self.nodes = list(nodes)
        self.launcher = LauncherConnection(self._process_changed)
        self.stopping = False
        self._sticky_node: NodeProcess | None = None
        self._watchers: list[Callable[[NodeProcess, str], None]] = []

    def watch(self, watcher: Callable[[NodeProcess, str], None]) -> None:
        """Call `watcher(node, event)` after each change of a process.

        It is also called with "ready" when a node is ready after its start, and with "damaged" when
        a file on its disk was damaged.
        """
        self._watchers.append(watcher)

    def find(self, name: str) -> NodeProcess:
        """Return the node with this name, or raise `NoSuchMember`."""
        for node in self.nodes:
            if node.name == name:
                return node
        raise NoSuchMember(name)

    def running(self) -> list[NodeProcess]:
        """Return the nodes that serve clients."""
        return [node for node in self.nodes if node.state == "running"]

    def choose_node(self, tried: Collection[NodeProcess]) -> NodeProcess | None:
        """Return a node for a request, excluding those in `tried`, or None.

        The choice is sticky, so that the console keeps showing the same node's background tasks.
        """
        candidates = [node for node in self.running() if node not in tried]
        # Fall back to a starting node, which may respond soon.
        candidates = candidates or [
            node for node in self.nodes if node.state == "starting" and node not in tried
        ]
        if self._sticky_node not in candidates:
            self._sticky_node = candidates[0] if candidates else None
        return self._sticky_node

    # User actions. Each raises `OperationRefused` if the node is in the wrong state.

    async def start(self, node: NodeProcess) -> None:
        if node.is_alive:
            raise OperationRefused("running", f"{node.name} is running already.")
        if node in await self._find_departed_nodes():
            node_files.delete_data(node.config)
        self.launcher.start(node)
        await node.next_change()

    async def kill(self, node: NodeProcess) -> None:
        """Kill a node with SIGKILL."""
        self._require_process(node)
        self.launcher.send_signal(node, "SIGKILL")
        await node.wait_for_exit()

    async def freeze(self, node: NodeProcess) -> None:
        """Pause a node with SIGSTOP. Its connections stay open."""
        self._require_process(node)
        if node.frozen:
            raise OperationRefused("frozen", f"{node.name} is frozen already.")
        self.launcher.send_signal(node, "SIGSTOP")
        await node.next_change()

    async def thaw(self, node: NodeProcess) -> None:
        """Resume a paused node."""
        if not node.frozen:
            raise OperationRefused("not_frozen", f"{node.name} is not frozen.")
        self.launcher.send_signal(node, "SIGCONT")
        await node.next_change()

    async def flip(self, node: NodeProcess) -> None:
        """Corrupt the sample image on a node's disk, and read it to trigger a repair."""
        self._require_process(node)
        path = self.find_sample_image_chunk(node)
        if path is None:
            raise OperationRefused(
                "no_picture", f"{node.name} has no replica of {GALAXY}. Try another node."
            )
        if node.frozen:
            raise OperationRefused("frozen", f"{node.name} is frozen, so it would not notice.")
        node_files.flip_byte(path)
        self._notify(node, "damaged")
        response = await self._client.request("GET", node.url + object_path(GALAXY))
        if response.body != draw_large_sample_svg():
            raise OperationRefused(
                "not_repaired", f"{node.name} did not return the picture: {response}"
            )

    def find_sample_image_chunk(self, node: NodeProcess) -> Path | None:
        """Return the file on a node's disk that `flip` damages, or None if there is none."""
        return node_files.find_chunk(node.config, blake3(draw_large_sample_svg()).digest())

    async def add(self) -> NodeProcess:
        """Start one more node, which joins the others. Return it."""
        path = node_files.add_node([node.config for node in self.nodes])
        node = NodeProcess(path, node_files.load_node(path))
        self.nodes.append(node)
        await self.start(node)
        return node

    @property
    def write_quorum(self) -> int:
        """The write quorum."""
        copies = min(self.nodes[0].config.replication.n, len(self.nodes))
        return copies // 2 + 1

    @property
    def can_add(self) -> bool:
        return len(self.nodes) < node_files.NODES_MAX

    def _require_process(self, node: NodeProcess) -> None:
        if not node.is_alive:
            raise OperationRefused("not_running", f"{node.name} is not running.")

    async def stop(self) -> None:
        """Stop all nodes at the same time, and wait until they have ended."""
        self.stopping = True
        for node in await self._find_departed_nodes():
            node_files.delete_data(node.config)
            node_files.delete_generated_config(node.conf)
        live_nodes = [node for node in self.nodes if node.is_alive]
        await gather_results(self.launcher.stop(self._reactor, node) for node in live_nodes)

    def kill_all(self) -> None:
        for node in self.nodes:
            self.launcher.send_signal(node, "SIGKILL")

    async def _find_departed_nodes(self) -> list[NodeProcess]:
        """Return the nodes that have left the ring, or were removed from it.

        The cluster does not accept their old data any more.
        """
        running_nodes = self.running()
        exited_nodes = [node for node in self.nodes if node.exit_status is not None]
        if not running_nodes or not exited_nodes:
            return []
        url = f"{running_nodes[0].url}/v1/cluster"
        response = await self._client.request("GET", url, timeout_s=QUERY_TIMEOUT_S)
        if not response.ok:
            return []
        members = json.loads(response.body)["members"]
        ring_names = {
            member["name"]
            for member in members
            if member["partitions"] or member["liveness"] != "left"
        }
        return [node for node in exited_nodes if node.name not in ring_names]

    # Handlers for the launcher's events.

    def _process_changed(self, node: NodeProcess, event: str) -> None:
        node.since = self._reactor.seconds()
        if event == "started":
            Deferred.fromCoroutine(self._await_ready(node, node.pid))
        self._notify(node, event)

    def _notify(self, node: NodeProcess, event: str) -> None:
        for watcher in self._watchers:
            watcher(node, event)

    async def _await_ready(self, node: NodeProcess, pid: int | None) -> None:
        """Poll `/readyz` until the node is ready or has exited."""
        while node.is_alive and node.pid == pid:
            if not node.frozen:
                response = await self._client.request("GET", f"{node.url}/readyz")
                code = response.field("problem")
                node.waits_for = ""
                if response.status not in (0, 200):
                    node.waits_for = (code and response.field("detail")) or str(response)
                # A joining node already serves clients while it fetches its partitions.
                if not node.serves and (response.ok or code == "joining"):
                    node.serves = True
                    node.since = self._reactor.seconds()
                if response.ok:
                    self._notify(node, "ready")
                    return
            await deferLater(self._reactor, POLL_SECONDS)
