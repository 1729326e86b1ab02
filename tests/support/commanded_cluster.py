"""A simulated cluster that the real command `dynamo` operates, without sockets or real time."""

import shlex
from collections.abc import Iterable, Mapping
from io import BytesIO
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

from click.testing import CliRunner, Result
from urllib3 import HTTPResponse

from dynamo.cli.root import root
from dynamo.cli.support.session import Session
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import Timing
from dynamo.client.transport import ConnectionPools, StreamedResponse
from sim.clients.http_client import Response, request_bytes
from sim.shell import Cluster
from sim.world.world import API_PORT

PARTITIONS = 16
SECRET = "a secret that is long enough for all nodes of a test"


class CommandedCluster(Cluster):
    """Virtual time passes while a command waits. `transcript` has all commands and their output."""

    def __init__(self, size: int, **options: Any) -> None:
        super().__init__(size, cluster={"partitions": PARTITIONS, "secret": SECRET}, **options)
        self.transcript = ""

    def dynamo(self, line: str, at: str = "") -> Result:
        """Run a command line without its first word. `at` is the default node."""
        host = self.world.hosts[at or self._find_active_node()]
        session = Session(Timing(lambda: self.time, self.run, host.wall_clock))
        session.node = f"{host.machine.ip}:{API_PORT}"
        with (
            patch.object(ConnectionPools, "send", self._send),
            patch("dynamo.cli.support.threads.CONCURRENT_CALLS", 1),
            patch("dynamo.cli.support.session.member_cache_file", lambda: None),
            patch("dynamo.cli.commands.doctor.exists", lambda path, if_unknown: False),
        ):
            result = CliRunner().invoke(
                root, shlex.split(line), obj=session, prog_name="dynamo", catch_exceptions=False
            )
        self.transcript += f"\n[{self.time:.0f} s, {host.name}] $ dynamo {line}\n{result.output}"
        return result

    def request(self, request: bytes, at: str = "") -> Response:
        """Send a request to a node, and return the response whatever its status."""
        return self.exchange(self.world.address(at or self._find_active_node()), request, 30.0)

    def lose(self, *hosts: str) -> None:
        """Destroy machines with their disks, and wait until the others have noticed."""
        world = self.world
        names = [name for host in hosts for name in self._expand_name(host, running=True)]
        for name in names:
            world.cut_power(name)
            world.hosts[name].drive.wipe()

        def is_noticed() -> bool:
            views = (world.node(name).view for name in world.running())
            return not any(v.layouts.progress.is_running(name) for v in views for name in names)

        assert world.run_until(is_noticed, 0.5, 60)

    def rebuild(self, host: str) -> None:
        """Start a lost node empty, with the running nodes as seeds, and wait until it serves."""
        world = self.world
        world.has_ring_changes = True
        world.members = tuple(world.running())
        for name in world.configured_members(host):
            assert world.start(name)

        def is_serving() -> bool:
            return host not in world.running() or world.node(host).view.joined

        assert world.run_until(is_serving, 0.5, 60), world.node(host).view.not_joined_reason()
        self.run(2)

    def _find_active_node(self) -> str:
        """Return the first running node that is neither joining nor leaving, if there is one."""
        world = self.world
        return max(world.running(), key=lambda n: world.node(n).view.layout.role(n) == "active")

    def _send(
        self,
        node: str,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: Iterable[bytes] | None,
        timeout_s: float,
        wait: object = None,
    ) -> StreamedResponse:
        fields = [(k.encode(), v.encode()) for k, v in headers.items() if k != "Content-Length"]
        request = request_bytes(method.encode(), target.encode(), fields, b"".join(body or ()))
        url = urlsplit(node)
        response = self.exchange((url.hostname, url.port), request, timeout_s)
        if response.failed:
            cause = ConnectionRefusedError() if response.failed == "refused" else TimeoutError()
            raise NetworkError(cause, is_sent=response.sent)
        response.headers.pop(b"transfer-encoding", None)
        received = {name.decode(): value.decode() for name, value in response.headers.items()}
        raw = HTTPResponse(BytesIO(response.body), received, response.status, preload_content=False)
        return StreamedResponse(node, raw)

    def exchange(self, address: Any, request: bytes, timeout_s: float) -> Response:
        is_head = request.startswith(b"HEAD")
        while True:
            pending = self.http_client.send(address, request, head=is_head, timeout_s=timeout_s)
            if not (response := self.world.schedule.wait(pending)).stale:
                return response
