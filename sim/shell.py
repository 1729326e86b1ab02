"""An interactive simulated cluster, for exploring the store's behavior.

    $ python -i -m sim.shell
    >>> cluster = Cluster(3)
    >>> cluster.put("greeting", "hello")
    >>> cluster.kill("n2")
    >>> cluster.put("greeting", "hello again", at="n1")
    >>> cluster.start("n2"); cluster.run(10)
    >>> cluster.get("greeting", at="n2")

Nodes run the production code on simulated machines. Virtual time advances only during a call, and
the same calls with the same seed give the same results. See `help(Cluster)`.
"""

from collections.abc import Iterable, Mapping
from math import inf
from typing import Any

import attrs
import msgspec

from dynamo.kernel.hosts import is_first
from dynamo.kernel.model.bucket import BucketProperties
from sim import node_logs
from sim.clients import requests
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.world.reactor import Reactor
from sim.world.world import World

BUCKET = "b"
"""The bucket that all `Cluster` methods use."""
REQUEST_TIMEOUT_S = 15.0
START_TIMEOUT_S = 10.0


@attrs.frozen
class Found:
    """The result of a read."""

    siblings: list[bytes]
    """The body of each sibling: several after concurrent writes, none if the key is absent."""

    context: str = attrs.field(repr=False)
    """The causal context. A write that carries it supersedes exactly these siblings."""

    replicas: str
    """The nodes that answered the read."""


class RequestFailed(Exception):
    """A request returned an error or got no response."""


class Cluster:
    """A running cluster of `size` nodes, named n1, n2 and so on, with one bucket.

    `seed` determines all randomness. `settings` are configuration sections, as in `conf/node.yaml`:

        Cluster(3, replication={"n": 2})

    `processes` sets the number of processes (n1, n1/2, ...) for all hosts, or by host name. In
    fault methods, "n1" means the whole host, and "n1/1" only its primary process.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        seed: int = 1,
        processes: int | Mapping[str, int] = 1,
        **settings: dict[str, Any],
    ) -> None:
        hosts = [f"n{number}" for number in range(1, size + 1)]
        counts = dict.fromkeys(hosts, processes) if isinstance(processes, int) else processes
        self.world = World(seed, size, settings=settings, write=self._print_trace, processes=counts)
        self._prints_trace = False
        self.http_client = HttpClient(Reactor(self.world.client_machine("client", 1)))
        for name in self.world.names:
            self.world.start(name)
        self._make_bucket()

    def __repr__(self) -> str:
        running_nodes = self.world.running()
        states = [f"{n} {'up' if n in running_nodes else 'down'}" for n in self.world.names]
        return f"<Cluster after {self.time:.1f} s: {', '.join(states)}>"

    @property
    def time(self) -> float:
        """Virtual seconds since the cluster was created."""
        return self.world.elapsed()

    # Client requests.

    def put(
        self, key: str, body: str | bytes, *, at: str = "", context: str = "", **options: Any
    ) -> None:
        """Store a file. Raise `RequestFailed` on error.

        `at` is the coordinator, by default the first running node. With a read's `context`, the
        write supersedes exactly that read's siblings. Without one, it supersedes all siblings on
        the node that stores it. `options` are query parameters, such as `w=1` or `quorum="strict"`.
        """
        content = body.encode() if isinstance(body, str) else body
        self.send_request(at, self._object_request(b"PUT", key, options, context, content))

    def delete(self, key: str, *, at: str = "", context: str = "", **options: Any) -> None:
        """Delete the siblings that `context` covers, or all known ones. Arguments as for `put`."""
        self.send_request(at, self._object_request(b"DELETE", key, options, context))

    def get(self, key: str, *, at: str = "", **options: Any) -> Found:
        """Return all siblings of a key, and their context. The arguments are those of `put`."""
        response = self.send_request(
            at, self._object_request(b"GET", key, options), (200, 404, 409)
        )
        siblings = [response.body] if response.status == 200 else []
        if response.status == 409:
            # Status 409 only lists the siblings, so get each of them.
            for version in msgspec.json.decode(response.body)["versions"]:
                request = self._object_request(b"GET", key, {**options, "version": version["id"]})
                siblings.append(self.send_request(at, request, (200,)).body)
        return Found(siblings, response.context, response.header(b"x-dynamo-replicas"))

    def ask(self, path: str, *, at: str = "", method: str = "GET") -> Any:
        """Request a path such as `/v1/cluster`, and return the decoded JSON."""
        request = request_bytes(method.encode(), path.encode(), [])
        return msgspec.json.decode(self.send_request(at, request).body)

    # Faults and time.

    def kill(self, name: str) -> None:
        """Kill a node, as with SIGKILL."""
        for member in self._expand_name(name, running=True):
            self.world.kill(member)

    def stop(self, name: str) -> None:
        """Stop a node gracefully, as with SIGTERM, waiting up to 60 virtual seconds."""
        stops = [self.world.stop(member) for member in self._expand_name(name, running=True)]
        deadline = self.world.schedule.now + 60
        self.world.schedule.run_while(lambda: not all(stop.called for stop in stops), deadline)

    def start(self, name: str) -> None:
        """Restart a node with its existing data."""
        for member in self._expand_name(name, running=False):
            self.world.start(member)

    def pause(self, name: str) -> None:
        """Pause a node's process, as SIGSTOP does."""
        for member in self._expand_name(name):
            self.world.hosts[member].machine.pause()

    def resume(self, name: str) -> None:
        """Resume a paused node."""
        for member in self._expand_name(name):
            self.world.hosts[member].machine.resume()

    def cut(self, *names: str) -> None:
        """Partition these nodes from all others. Clients can still reach every node."""
        for path in self._partition_paths(names):
            path.cut = True

    def heal(self, *names: str) -> None:
        """Heal the network partition of these nodes, or of all nodes if none is given."""
        for path in self._partition_paths(names or self.world.names):
            self.world.network.open(path)

    def set_message_cost(self, seconds: float) -> None:
        """Charge each node CPU time for every message that it sends or receives. 0 is free."""
        if not 0 <= seconds < inf:
            raise ValueError(f"The cost of a message must be 0 or more seconds, not {seconds}.")
        for host in self.world.hosts.values():
            host.machine.message_cost_s = seconds

    def run(self, seconds: float) -> None:
        """Advance virtual time."""
        self.world.run_for(seconds)

    def trace(self, on: bool = True) -> None:
        """Turn printing of all network traffic and logs on or off."""
        self._prints_trace = self.world.trace.on = on

    # Internals.

    def _print_trace(self, line: str) -> None:
        if self._prints_trace:
            print(line.rstrip("\n"))

    def _expand_name(self, name: str, running: bool | None = None) -> list[str]:
        """Expand a host or process name to process names, optionally filtered by `running`."""
        world = self.world
        names = world.processes_of(name) if is_first(name) else [name.removesuffix("/1")]
        return [n for n in names if running in (None, world.hosts[n].node is not None)]

    def _partition_paths(self, names: Iterable[str]) -> list[Any]:
        ip_by_name = {name: host.machine.ip for name, host in self.world.hosts.items()}
        selected_ips = [ip_by_name[n] for name in names for n in self._expand_name(name)]
        all_ips = list(ip_by_name.values())
        # If every node was selected, use the links between the selected nodes.
        other_ips = [address for address in all_ips if address not in selected_ips] or all_ips
        return self.world.network.links_both_ways(selected_ips, other_ips)

    def _make_bucket(self) -> None:
        # Nodes reject requests until they have discovered each other.
        deadline = self.world.schedule.now + START_TIMEOUT_S
        while True:
            try:
                self.send_request("", requests.put_bucket(BUCKET, BucketProperties()), (200, 201))
                return
            except RequestFailed:
                if self.world.schedule.now > deadline:
                    raise
                self.run(0.5)

    def _object_request(
        self, method: bytes, key: str, options: dict[str, Any], context: str = "", body: bytes = b""
    ) -> bytes:
        parameters = {name: str(value) for name, value in options.items()}
        headers = [(b"X-Dynamo-Context", context.encode())] if context else []
        return requests.object_request(method, BUCKET, key, parameters, headers, body)

    def send_request(
        self, coordinator: str, request: bytes, expected_statuses: Iterable[int] = range(200, 300)
    ) -> Response:
        name = coordinator or next(iter(self.world.running()), self.world.names[0])
        if name not in self.world.hosts:
            raise RequestFailed(f"There is no node {name}, only {', '.join(self.world.names)}")
        pending_response = self.http_client.send(
            self.world.address(name), request, timeout_s=REQUEST_TIMEOUT_S
        )
        response = self.world.schedule.wait(pending_response)
        if response.failed:
            raise RequestFailed(f"{name} did not answer: {response.failed}")
        if response.status not in expected_statuses:
            raise RequestFailed(f"{name} answered {response.status}: {response.body.decode()}")
        return response


if __name__ == "__main__":
    node_logs.silence_logs()
    print(__doc__)
