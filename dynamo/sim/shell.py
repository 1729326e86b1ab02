"""A simulated cluster at the Python prompt, the quickest way to see how the store behaves.

    $ python -i -m dynamo.sim.shell
    >>> cluster = Cluster(3)
    >>> cluster.put("greeting", "hello")
    >>> cluster.kill("n2")
    >>> cluster.put("greeting", "hello again", at="n1")
    >>> cluster.start("n2"); cluster.run(10)
    >>> cluster.get("greeting", at="n2")

The nodes run the real code, on simulated machines, disks and networks. Time is virtual and passes
only during a call, so nothing happens while you think. The same calls with the same seed give the
same answers. `help(Cluster)` lists all calls.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import attrs
import msgspec

from dynamo.kernel.hosts import is_first
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.sim import node_logs
from dynamo.sim.clients import requests
from dynamo.sim.clients.http_client import HttpClient, Response, request_bytes
from dynamo.sim.world.reactor import Reactor
from dynamo.sim.world.world import World

BUCKET = "b"
"""The bucket that all calls use."""
PATIENCE_S = 15.0
"""Seconds for which a call waits for an answer."""
START_S = 10.0
"""Seconds that a new cluster may take until its bucket can be created."""


@attrs.frozen
class Found:
    """The result of a read."""

    siblings: list[bytes]
    """The body of each version that no other version replaces. There are several after concurrent
    writes, and none if the key has no file."""

    context: str = attrs.field(repr=False)
    """The context of these versions. A write with this context replaces exactly them."""

    replicas: str
    """The nodes that answered the read."""


class RequestFailed(Exception):
    """A node answered with an error, or did not answer. The text says which."""


class Cluster:
    """A running cluster of `size` nodes with one bucket. The nodes are called n1, n2 and so on.

    `seed` determines everything that happens by chance. `settings` are added to the configuration
    of each node, by section, as in `conf/node.yaml`:

        Cluster(3, replication={"n": 2})

    With `processes`, each node is a host with so many members: n1, n1/2 and so on. It may also
    give the number by host. The faults take the name of a host for all its processes, and "n1/1"
    for the first one alone.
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
        self.world = World(seed, size, settings=settings, write=self._show, processes=counts)
        self._shown = False
        self._client = HttpClient(Reactor(self.world.client_machine("client", 1)))
        for name in self.world.names:
            self.world.start(name)
        self._make_bucket()

    def __repr__(self) -> str:
        running = self.world.running()
        states = [f"{n} {'up' if n in running else 'down'}" for n in self.world.names]
        return f"<Cluster after {self.time:.1f} s: {', '.join(states)}>"

    @property
    def time(self) -> float:
        """Virtual seconds since the cluster was created."""
        return self.world.elapsed()

    # Requests of a client.

    def put(
        self, key: str, body: str | bytes, *, at: str = "", context: str = "", **options: Any
    ) -> None:
        """Store a file.

        `at` is the node that receives the request. By default it is the first running node. With
        the `context` of a read, the write replaces exactly the versions of that read. Without a
        context, it replaces all versions that the storing node knows. `options` are added to the
        query string, such as `w=1` or `quorum="strict"`. Raises `RequestFailed`.
        """
        content = body.encode() if isinstance(body, str) else body
        self._ask(at, self._on(b"PUT", key, options, context, content))

    def delete(self, key: str, *, at: str = "", context: str = "", **options: Any) -> None:
        """Delete the versions that `context` covers.

        Without a context, delete all versions that the storing node knows. The other arguments are
        those of `put`.
        """
        self._ask(at, self._on(b"DELETE", key, options, context))

    def get(self, key: str, *, at: str = "", **options: Any) -> Found:
        """Return all siblings of a key, and their context. The arguments are those of `put`."""
        answer = self._ask(at, self._on(b"GET", key, options), (200, 300, 404))
        siblings = [answer.body] if answer.status == 200 else []
        if answer.status == 300:
            # Status 300 only lists the siblings, so get each of them.
            for version in msgspec.json.decode(answer.body)["versions"]:
                request = self._on(b"GET", key, {**options, "version": version["id"]})
                siblings.append(self._ask(at, request, (200,)).body)
        return Found(siblings, answer.context, answer.header(b"x-dynamo-replicas"))

    def ask(self, path: str, *, at: str = "", method: str = "GET") -> Any:
        """Return the JSON that a node answers at a path, for example `/v1/cluster`."""
        request = request_bytes(method.encode(), path.encode(), [])
        return msgspec.json.decode(self._ask(at, request).body)

    # Faults and time.

    def kill(self, name: str) -> None:
        """End a node's process, as `kill -9` does."""
        for member in self._members(name, running=True):
            self.world.kill(member)

    def stop(self, name: str) -> None:
        """Ask a node to stop, as SIGTERM does. Wait until it has stopped, for 60 virtual seconds
        at most."""
        stops = [self.world.stop(member) for member in self._members(name, running=True)]
        end = self.world.schedule.now + 60
        self.world.schedule.run_while(lambda: not all(stop.called for stop in stops), end)

    def start(self, name: str) -> None:
        """Start a node that is down. It still has the data on its disk."""
        for member in self._members(name, running=False):
            self.world.start(member)

    def pause(self, name: str) -> None:
        """Pause a node's process, as SIGSTOP does."""
        for member in self._members(name):
            self.world.hosts[member].machine.pause()

    def resume(self, name: str) -> None:
        """Let a paused process go on."""
        for member in self._members(name):
            self.world.hosts[member].machine.resume()

    def cut(self, *names: str) -> None:
        """Cut the links between these nodes and all others. Clients still reach every node."""
        for path in self._paths(names):
            path.cut = True

    def heal(self, *names: str) -> None:
        """Repair the links between these nodes and all others. Without names, repair all links."""
        for path in self._paths(names or self.world.names):
            self.world.network.open(path)

    def run(self, seconds: float) -> None:
        """Let virtual time pass."""
        self.world.run_for(seconds)

    def trace(self, on: bool = True) -> None:
        """Print everything that the nodes send, receive and log from now on, or stop printing
        it."""
        self._shown = self.world.trace.on = on

    # Internals.

    def _show(self, line: str) -> None:
        if self._shown:
            print(line.rstrip("\n"))

    def _members(self, name: str, running: bool | None = None) -> list[str]:
        """Return the processes that a name stands for. `running` keeps only those that run, or
        only those that do not."""
        world = self.world
        names = world.processes_of(name) if is_first(name) else [name.removesuffix("/1")]
        return [n for n in names if running in (None, world.hosts[n].node is not None)]

    def _paths(self, names: Iterable[str]) -> list[Any]:
        ip = {name: host.machine.ip for name, host in self.world.hosts.items()}
        some, every = [ip[n] for name in names for n in self._members(name)], list(ip.values())
        # If these are all nodes, take the links among them.
        others = [address for address in every if address not in some] or every
        return self.world.network.paths_both_ways(some, others)

    def _make_bucket(self) -> None:
        # The nodes refuse requests until they have found each other.
        end = self.world.schedule.now + START_S
        while True:
            try:
                self._ask("", requests.put_bucket(BUCKET, BucketProperties()), (200, 201))
                return
            except RequestFailed:
                if self.world.schedule.now > end:
                    raise
                self.run(0.5)

    def _on(
        self, method: bytes, key: str, options: dict[str, Any], context: str = "", body: bytes = b""
    ) -> bytes:
        told = {name: str(value) for name, value in options.items()}
        headers = [(b"X-Dynamo-Context", context.encode())] if context else []
        return requests.on_object(method, BUCKET, key, told, headers, body)

    def _ask(self, at: str, request: bytes, wanted: Iterable[int] = range(200, 300)) -> Response:
        name = at or next(iter(self.world.running()), self.world.names[0])
        if name not in self.world.hosts:
            raise RequestFailed(f"There is no node {name}, only {', '.join(self.world.names)}")
        asked = self._client.ask(self.world.address(name), request, seconds=PATIENCE_S)
        answer = self.world.schedule.wait(asked)
        if answer.failed:
            raise RequestFailed(f"{name} did not answer: {answer.failed}")
        if answer.status not in wanted:
            raise RequestFailed(f"{name} answered {answer.status}: {answer.body.decode()}")
        return answer


if __name__ == "__main__":
    node_logs.silence()
    print(__doc__)
