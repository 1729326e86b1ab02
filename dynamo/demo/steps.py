"""The demo's startup and shutdown sequence.

It checks the ports, starts the nodes, verifies one write and read, and starts the load balancer and
the traffic. The user can then inject faults (`dynamo.demo.session`). A failed step stops the nodes
and exits with status 1. Ctrl-C and SIGTERM stop them at any time.
"""

import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, cast

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.task import deferLater

from dynamo.demo.client import DemoClient, DemoResponse
from dynamo.demo.cluster import POLL_SECONDS, DemoCluster
from dynamo.demo.demo_api import DemoApi
from dynamo.demo.load_balancer import DemoLoadBalancer
from dynamo.demo.output import ConsolePrinter
from dynamo.demo.port_check import find_port_problem
from dynamo.demo.processes import NodeProcess, connect_launcher
from dynamo.demo.samples import BUCKET, GALAXY, draw_large_sample_svg, object_path
from dynamo.demo.session import DemoSession
from dynamo.demo.traffic import TrafficGenerator
from dynamo.features.console.api import ConsoleApi
from dynamo.http.browser_guard import make_rest_guard
from dynamo.http.site import Site, site
from dynamo.runtime.node_reactor import IRealReactor

START_SECONDS = 60.0
PROGRESS_SECONDS = 5.0
"""The interval between progress messages during startup."""

PORTS_TRIED = 10
"""The number of ports tried for the load balancer, in steps of ten."""

KEY = "hello.txt"
CONTENT = b"Hello from a store without a leader: any node takes this, any node gives it back.\n"


class DemoFailed(Exception):
    """A startup step of the demo failed."""

    def __init__(self, message: str, node: NodeProcess | None = None) -> None:
        """`node` is the node whose log should be shown."""
        super().__init__(message)
        self.node = node


class Demo:
    """A run of the demo. `launcher` is the socket of `dynamo.demo.launcher.fork_launcher`."""

    def __init__(
        self,
        reactor: IRealReactor,
        nodes: Sequence[NodeProcess],
        launcher: Any,
        screen: ConsolePrinter,
        port: int,
    ) -> None:
        self._reactor = reactor
        self._screen = screen
        self._port = port
        self._client = DemoClient(reactor)
        self._cluster = DemoCluster(reactor, nodes, self._client)
        connect_launcher(reactor, launcher, self._cluster.launcher)
        self._traffic = TrafficGenerator(reactor, self._client, Random(), self._cluster)
        self.session = DemoSession(reactor, screen, self._cluster, self._traffic, self._client)
        self._balancer = DemoLoadBalancer(reactor, self._make_site(), self._cluster.choose_node)
        self._cluster.watch(self._node_changed)

    def _make_site(self) -> Site:
        """Return the site with the demo's own pages."""
        return site(
            DemoApi(self._cluster, self._traffic).app,
            ConsoleApi("demo", self._cluster.nodes[0].config.cluster.name).app,
            reactor=self._reactor,
            wall_clock=time.time,  # noqa: TID251 (for the Date header)
            body_limit=64 * 1024,
            guard=make_rest_guard(()),
        )

    async def run(self) -> int:
        """Run until the user stops the demo. Return the exit status."""
        trigger = self._reactor.addSystemEventTrigger("before", "shutdown", self._handle_interrupt)
        self.session.open()
        try:
            await self._start_nodes()
            await self._verify_first_file()
            url = self._start_load_balancer()
        except DemoFailed as error:
            if self._cluster.stopping:
                return 0  # The user stopped the demo, and `_handle_interrupt` stops the nodes.
            self._reactor.removeSystemEventTrigger(trigger)
            await self._fail(error)
            return 1
        self._print_ready_message(url)
        self._traffic.start(self.session.report_file_failure)
        await self._client.request(
            "PUT", self._cluster.nodes[0].url + object_path(GALAXY), draw_large_sample_svg()
        )
        await Deferred()  # Until the reactor stops.
        return 0

    def _print_ready_message(self, url: str) -> None:
        """Say that the demo is ready, and how to use it."""
        nodes = self._cluster.nodes
        screen = self._screen
        if screen.is_live:
            screen.step(f"{len(nodes)} nodes are up.")
            screen.plain("Press k to kill one of them. No request will fail.")
        else:
            screen.step(f"{len(nodes)} nodes are up. To see and break them, open {url}")
            for node in nodes:
                screen.plain(f"  {node.name}  {node.url}  pid {node.pid}, log {node.log}")
        screen.plain("In another terminal, store a file in one node and read it from another:")
        screen.plain(f"  echo hello | curl -T - {nodes[0].url}{object_path('readme')}")
        screen.plain(f"  curl {nodes[-1].url}{object_path('readme')}")
        self.session.begin(url)

    def _node_changed(self, node: NodeProcess, event: str) -> None:
        if event == "frozen":
            self._balancer.abandon(node)

    def _start_load_balancer(self) -> str:
        for port in range(self._port, self._port + 10 * PORTS_TRIED, 10):
            try:
                listening_port = self._reactor.listenTCP(
                    port, self._balancer, interface="127.0.0.1"
                )
            except CannotListenError:
                continue
            if port != self._port:
                self._screen.note(f"Port {self._port} is in use by another program.")
            address = cast(IPv4Address, listening_port.getHost())
            return f"http://127.0.0.1:{address.port}"
        raise DemoFailed(f"No port from {self._port} on is free for the demo's page.")

    async def _start_nodes(self) -> None:
        problem = await find_port_problem(self._reactor, self._cluster.nodes)
        if problem is not None:
            raise DemoFailed(problem)
        for node in self._cluster.nodes:
            await self._cluster.start(node)
        await self._wait_until(self._not_joined_reason)

    async def _wait_until(self, check: Callable[[], Awaitable[str]]) -> None:
        """Call `check` repeatedly until it returns "" instead of a reason to wait."""
        started_at = reported_at = self._reactor.seconds()
        while wait_reason := await check():
            if self._cluster.stopping:
                raise DemoFailed("The demo was stopped before it was complete.")
            for node in self._cluster.nodes:
                if node.exit_status is not None:
                    raise DemoFailed(
                        f"{node.name} exited during startup ({node.exit_status}).", node
                    )
            now = self._reactor.seconds()
            if now - started_at > START_SECONDS:
                raise DemoFailed(f"Waited {START_SECONDS:.0f} s: {wait_reason}")
            if now - reported_at > PROGRESS_SECONDS:
                reported_at = now
                self._screen.note(wait_reason)
            await deferLater(self._reactor, POLL_SECONDS)

    async def _not_joined_reason(self) -> str:
        """Return why the nodes have not formed a cluster yet, or ""."""
        for node in self._cluster.nodes:
            if node.state != "running":
                return node.waits_for or f"{node.name} is starting."
        expected_names = {node.name for node in self._cluster.nodes}
        for node in self._cluster.nodes:
            response = await self._client.request("GET", f"{node.url}/v1/cluster")
            members = response.field("members")
            alive_names = {member["name"] for member in members if member["liveness"] == "alive"}
            if not expected_names <= alive_names:
                missing_names = ", ".join(sorted(expected_names - alive_names))
                return f"{node.name} does not see {missing_names} yet."
            # Until a slow node has joined, no other may fail. A down owner would block the join.
            has_joiner = any(m["role"] == "joining" for m in members if m["name"] in expected_names)
            owner_names = {member["name"] for member in members if member["partitions"]}
            if (has_joiner or response.field("change")) and owner_names <= alive_names:
                return "A node is still joining the cluster."
        return ""

    async def _verify_first_file(self) -> None:
        nodes = self._cluster.nodes
        writer = nodes[0]
        reader = nodes[1 % len(nodes)]
        # A timed-out write and its retry may both arrive, so use last-write-wins.
        await self._request_with_retries(
            writer, "PUT", f"/v1/buckets/{BUCKET}", b'{"conflicts": "latest"}'
        )
        await self._request_with_retries(writer, "PUT", object_path(KEY), CONTENT)
        if await self._request_with_retries(reader, "GET", object_path(KEY)) != CONTENT:
            raise DemoFailed(
                f"{reader.name} returned data that differs from what was stored.", reader
            )

    async def _request_with_retries(
        self, node: NodeProcess, method: str, path: str, body: bytes | None = None
    ) -> bytes:
        """Return a response body, retrying on 503 while the nodes are starting."""
        response = DemoResponse(0, b"")

        async def attempt() -> str:
            nonlocal response
            response = await self._client.request(method, node.url + path, body)
            return (
                f"{node.name} cannot answer {method} {path} yet: {response}"
                if response.status == 503
                else ""
            )

        await self._wait_until(attempt)
        if not response.ok:
            raise DemoFailed(f"{node.name} rejected {method} {path}: {response}", node)
        return response.body

    def _handle_interrupt(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self._stop("stopping the nodes; Ctrl-C again kills them"))

    async def _stop(self, message: str) -> None:
        self._traffic.stop()
        self.session.close()
        if not any(node.is_alive for node in self._cluster.nodes):
            return
        for signal_number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(
                signal_number, lambda *_: self._reactor.callFromThread(self._cluster.kill_all)
            )
        self._screen.note(message)
        await self._traffic.finish()
        await self._cluster.stop()
        folder = self._cluster.nodes[0].config.node.data_dir.parent
        self._screen.step(f"all nodes have stopped; the next run reuses the files in {folder}")

    async def _fail(self, error: DemoFailed) -> None:
        self._screen.fault(str(error))
        if error.node is not None:
            self._screen.plain(f"The last lines of {error.node.log}:")
            for line in error.node.last_lines(15):
                self._screen.plain(f"  {line}")
        await self._stop("stopping the nodes")
