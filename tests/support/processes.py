"""A cluster of real processes for live tests.

Each node is a `twistd -n dynamo` with its own configuration, ports, data folder and log. Every wait
has a deadline. If it passes, the test fails and shows the last answers and logs. All processes are
killed at the end. If the test run itself is killed, the kernel kills them.
"""

import json
import re
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import attrs
import yaml
from treq.client import HTTPClient
from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.error import ConnectError, ConnectionClosed
from twisted.internet.ssl import Certificate, CertificateOptions
from twisted.internet.task import deferLater
from twisted.web.client import (
    Agent,
    BrowserLikePolicyForHTTPS,
    HTTPConnectionPool,
    RequestTransmissionFailed,
    ResponseFailed,
)
from twisted.web.iweb import IPolicyForHTTPS
from zope.interface import implementer

from dynamo.text.manage_header import manage_headers
from tests.support.launcher import ROOT, LaunchedProcess, free_ports, node_arguments
from tests.support.launcher import TWISTD as TWISTD

reactor: Any = global_reactor

START_S = 120.0
ASK_S = 60.0
"""Both deadlines only detect a hang. They are far above what a busy machine needs."""
REUSE_S = 30.0
"""Longest pause after which a client reuses its connections. HAProxy closes them after 60 s."""
NO_TIMEOUT = {"limits": {"request_timeout": 2 * ASK_S}}
"""Settings with which a request that waits for its timeout fails the test as a hang."""
SMALL_RING = {"cluster": {"partitions": 32}}
"""Settings for tests with many restarts or ring changes, each of which visits every partition."""
PROCESSES_MAX = 4
"""Cluster ports that are reserved for a node with several processes or disks."""
POLL_S = 0.05
POLL_MAX_S = 0.5
POLL_GROWTH = 1.5
TAIL_CHARS = 2500
OLD_RELEASE_DEFECT = re.compile(
    r"Traceback \(most recent call last\):\n(?: .*\n)*?"
    rf' +File "(?!{re.escape(str(ROOT))}/dynamo/).*\n +del self._scanning\[bucket_id\]\n.*KeyError'
)
"""Releases up to 0.5.0 can run two steps of one task at once, whatever their peers do."""


class GaveUp(AssertionError):
    """An expected event that did not happen in time."""


class NoAnswer(Exception):
    """A request that a node did not answer."""


@attrs.frozen
class Answer:
    """A complete HTTP response. The names of `headers` are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def code(self) -> str:
        """The code of an error, from the form API or the resource-style API."""
        told = self.json()
        return str(told.get("code") or told.get("error"))


async def until[T](
    look: Callable[[], Awaitable[T | None]],
    what: str,
    seconds: float = START_S,
    pause: float | None = None,
) -> T:
    """Call `look` again and again until its result is true, and return that.

    Raises `GaveUp` after `seconds`. `what` names the expected event in the error text. Polling
    costs the nodes CPU time, so the pauses grow. Give a fixed `pause` to catch a short-lived state.
    """
    backoff_s = POLL_S
    deadline = reactor.seconds() + seconds
    seen: Any = None
    while reactor.seconds() < deadline:
        try:
            seen = await look()
        except NoAnswer as error:
            seen = error
        else:
            if seen:
                return seen
        await deferLater(reactor, backoff_s if pause is None else pause)
        backoff_s = min(backoff_s * POLL_GROWTH, POLL_MAX_S)
    raise GaveUp(f"{what}: not within {seconds:g} s; last seen: {seen!r}")


@implementer(IPolicyForHTTPS)
class _SignedBy:
    """Verifies only the CA. Twisted's check of names cannot parse the nodes' `*.localhost`."""

    def __init__(self, ca: Path) -> None:
        self._ca = Certificate.loadPEM(ca.read_bytes())

    def creatorForNetloc(self, hostname: bytes, port: int) -> Any:
        return CertificateOptions(trustRoot=self._ca)


class Client:
    """An HTTP client that keeps its connections open, and trusts the CA in the file `ca`."""

    def __init__(self, ca: Path | None = None, source: str = "") -> None:
        """`source` is the local address from which to connect."""
        self._pool = HTTPConnectionPool(reactor, persistent=True)
        self._pool.maxPersistentPerHost = 32
        self._pool.retryAutomatically = False
        policy = _SignedBy(ca) if ca else BrowserLikePolicyForHTTPS()
        bound = (source, 0) if source else None
        self._http = HTTPClient(Agent(reactor, policy, ASK_S, bound, self._pool))
        self._last_request_at = reactor.seconds()

    async def ask(
        self,
        method: str,
        url: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        seconds: float = ASK_S,
    ) -> Answer:
        """Send a request and return the answer. Raises `NoAnswer` if there is none."""
        exchange = Deferred.fromCoroutine(self._exchange(method, url, body, headers or {}))
        try:
            return await exchange.addTimeout(seconds, reactor)
        except DeferredTimeout:
            raise NoAnswer(f"{method} {url}: nothing for {seconds:g} s") from None
        except (ConnectError, ConnectionClosed, ResponseFailed, RequestTransmissionFailed) as error:
            raise NoAnswer(f"{method} {url}: {error!r}") from None

    async def _exchange(
        self, method: str, url: str, body: bytes | None, headers: Mapping[str, str]
    ) -> Answer:
        # While a browser test blocks the reactor, the pool cannot notice a closed connection.
        if reactor.seconds() - self._last_request_at > REUSE_S:
            self.close()  # Not awaited, because a frozen node would delay it.
        self._last_request_at = reactor.seconds()
        headers = {**manage_headers(method, urlsplit(url).path), **headers}
        fields: dict[bytes | str, bytes | str] = {name: headers[name] for name in headers}
        response = await self._http.request(
            method, url, data=body, headers=fields, allow_redirects=False
        )
        told = {
            name.decode().lower(): ", ".join(v.decode() for v in values)
            for name, values in response.headers.getAllRawHeaders()
        }
        return Answer(response.code, told, await response.content())

    def close(self) -> Deferred[Any]:
        """Close the connections that are kept open."""
        return self._pool.closeCachedConnections()


SINCE_2 = "dynamo/http/manage_header.py"
"""A file that the code of earlier releases lacks."""


class Process(LaunchedProcess):
    """The process of one node. `settings` replace single values of its configuration."""

    def __init__(self, name: str, folder: Path, settings: Mapping[str, Any]) -> None:
        super().__init__(name, folder)
        self.data_dir = Path(settings.get("node", {}).get("data_dir", folder / name))
        has_processes = {"processes", "disks"} & set(settings.get("node", {}))
        (self.api,) = free_ports(1)
        (self.cluster,) = free_ports(1, PROCESSES_MAX if has_processes else 1)
        scheme = "https" if "tls" in settings else "http"
        self.url = f"{scheme}://127.0.0.1:{self.api}"
        self.conf = folder / f"{name}.yaml"
        self.command: Sequence[str] = ()
        """The command that starts the process, such as `TWISTD`. Without one the node is forked."""
        self.settings = settings
        self.fork_options.forks_workers = bool(has_processes) and sys.platform == "linux"

    def configure(self, seeds: Sequence[int]) -> None:
        """Write the node's configuration file. `seeds` are cluster ports."""
        told: dict[str, Any] = {
            "node": {"name": self.name, "data_dir": str(self.data_dir), "zone": self.name},
            "listen": {
                "api": f"127.0.0.1:{self.api}",
                "cluster": f"127.0.0.1:{self.cluster}",
            },
            "cluster": {"name": "live", "seeds": [f"127.0.0.1:{port}" for port in seeds]},
            # With this profile, nodes find each other and notice a death in about a second.
            "gossip": {"profile": "local"},
        }
        told = merge_settings(told, self.settings)
        if all(address.startswith("127.") for address in told["listen"].values() if address):
            told.setdefault("access", "local")
        self.conf.write_text(yaml.safe_dump(told))

    def _adapt_access(self) -> None:
        """Do as the changelog says: releases before 2.0.0 mean `local` by no line for `access`."""
        is_older = any(self.code.glob("dynamo")) and not any(self.code.glob(SINCE_2))
        old, new = ("", "# ") if is_older else ("# ", "")
        text = self.conf.read_text() if self.conf.is_file() else ""
        if (changed := re.sub(f"(?m)^{old}(?=access: local$)", new, text)) != text:
            self.conf.write_text(changed)

    def start(self) -> None:
        """Start the process. Its log is appended to the old one."""
        assert not self.running, f"{self.name} is running"
        self._adapt_access()
        if self.command:
            self.execute([*self.command, *node_arguments(self.conf)])
        else:
            self.fork_twistd(node_arguments(self.conf))

    @property
    def memory_file(self) -> Path:
        """The file in which the node records that it has had a store."""
        return self.conf.with_name(f"{self.conf.name}.{self.name}.store")

    async def ended(self, seconds: float = START_S) -> int:
        """Wait until the process ends by itself, and return its exit status.

        After a signal, the status is the negative number of the signal.
        """

        async def look() -> tuple[int] | None:
            status = self.poll()
            return None if status is None else (status,)

        return (await until(look, f"{self.name} ends", seconds, POLL_S))[0]


class Cluster:
    """Nodes n1, n2, ... that have each other as seeds.

    `settings` apply to all nodes. `own` has settings for single nodes, by name. `token` is sent
    with each request.
    """

    def __init__(
        self,
        folder: Path,
        names: Iterable[str] = ("n1", "n2", "n3"),
        settings: Mapping[str, Any] | None = None,
        own: Mapping[str, Mapping[str, Any]] | None = None,
        seeds: Sequence[int] | None = None,
        token: str = "",
    ) -> None:
        self._credentials = {"Authorization": f"Bearer {token}"} if token else {}
        self.nodes: dict[str, Process] = {}
        for name in names:
            merged = merge_settings(settings or {}, (own or {}).get(name, {}))
            self.nodes[name] = Process(name, folder, merged)
        ports = [node.cluster for node in self.nodes.values()] if seeds is None else seeds
        for node in self.nodes.values():
            node.configure(ports)
        self.client = Client()

    def __getitem__(self, name: str) -> Process:
        return self.nodes[name]

    def url_for(self, name: str, path: str = "") -> str:
        """Return the URL at which a client of node `name` requests `path`."""
        return self.nodes[name].url + path

    def credentials_for(self, path: str) -> dict[str, str]:
        return self._credentials

    def client_variables(self, name: str = "n1") -> dict[str, str]:
        """Return the environment for the command line and the Python client."""
        return {"DYNAMO_NODE": self.url_for(name)}

    async def start(self, seconds: float = START_S) -> None:
        """Start all nodes, and wait until they serve and know each other."""
        for node in self.nodes.values():
            node.start()
        await self.together(seconds=seconds)

    async def together(self, *names: str, seconds: float = START_S) -> None:
        """Wait until these nodes, or all, are ready and see each other alive."""
        everyone = names or tuple(self.nodes)

        async def look(name: str) -> bool:
            seen = await self.members(name)
            states = {(seen[n]["liveness"], seen[n]["role"]) for n in everyone if n in seen}
            return states == {("alive", "active")} and set(everyone) <= set(seen)

        for name in everyone:
            await self.ready(name, seconds)
        for name in everyone:
            await self._until(partial(look, name), f"{name} knows all members", seconds)

    async def ready(self, name: str, seconds: float = START_S) -> None:
        """Wait until /readyz answers 200."""

        async def look() -> bool:
            node = self.nodes[name]
            if not node.running:
                raise GaveUp(f"{name} has ended")
            return (await self.ask(name, "GET", "/readyz")).status == 200

        await self._until(look, f"{name} is ready", seconds)

    async def sees(self, name: str, other: str, *liveness: str, seconds: float = START_S) -> None:
        """Wait until node `name` sees `other` in one of these states."""

        async def look() -> bool:
            return (await self.members(name)).get(other, {}).get("liveness") in liveness

        await self._until(look, f"{name} sees {other} {' or '.join(liveness)}", seconds)

    async def members(self, name: str) -> dict[str, dict[str, Any]]:
        """Return the members from a node's /v1/cluster, by name."""
        told = (await self.ask(name, "GET", "/v1/cluster")).json()
        return {member["name"]: member for member in told["members"]}

    async def no_hints(self, seconds: float = START_S) -> None:
        """Wait until all nodes report that no member holds hints."""

        async def look() -> bool:
            seen = [await self.members(name) for name in self.nodes]
            return not any(member["hints"] for told in seen for member in told.values())

        await self._until(look, "no node holds hints", seconds)

    async def steady(self, seconds: float = START_S) -> None:
        """Wait until no node reports a ring change."""

        async def look() -> bool:
            told = [await self.ask(name, "GET", "/v1/cluster") for name in self.nodes]
            return all(answer.json()["change"] is None for answer in told)

        await self._until(look, "the ring is steady", seconds)

    async def replicas(self, name: str, bucket: str, key: str) -> dict[str, dict[str, Any]]:
        """Return the current state of a key on each of its replicas. Node `name` is asked."""
        told = await self.ask(name, "GET", f"/v1/ring/{quote(bucket)}/{quote(key)}")
        assert told.status == 200, told
        return {replica["name"]: replica for replica in told.json()["replicas"]}

    async def own_copy(
        self,
        name: str,
        path: str,
        seconds: float = START_S,
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        """Read an object with R=1 until node `name` answers from its own copy.

        Another replica may answer first if the node's disk is slow or its data not complete.
        """

        async def look() -> Answer | None:
            answer = await self.ask(name, "GET", f"{path}?r=1", headers=headers)
            return answer if answer.headers.get("x-dynamo-replicas") == name else None

        return await until(look, f"{name} answers GET {path} by itself", seconds)

    async def ask(
        self,
        name: str,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        seconds: float = ASK_S,
    ) -> Answer:
        """Send a request to node `name`, and return the answer."""
        url = self.url_for(name, path)
        told = {**self.credentials_for(path), **(headers or {})}
        return await self.client.ask(method, url, body, told, seconds)

    async def post(self, node: str, path: str, /, **fields: str | bytes) -> Answer:
        """Send a request of the form API. A field of bytes is sent as a file."""
        body, kind = form(fields)
        return await self.ask(node, "POST", path, body, {"Content-Type": kind})

    def tracebacks(self) -> str:
        """Return the first traceback in each log, with the text around it, or ""."""
        found = []
        for node in self.nodes.values():
            log = OLD_RELEASE_DEFECT.sub("", node.log_text())
            before, mark, after = log.partition("Traceback (most recent call last)")
            if mark:
                found.append(f"--- {node.name}\n{before[-500:]}{mark}{after[:TAIL_CHARS]}")
        return "\n".join(found)

    async def close(self) -> None:
        """Kill all nodes, and print the ends of their logs. Pytest shows them if the test fails."""
        for node in self.nodes.values():
            node.kill()
            print(f"--- the log of {node.name} ends\n{node.log_text()[-TAIL_CHARS:]}")
        await self.client.close()

    async def _until(self, look: Callable[[], Awaitable[Any]], what: str, seconds: float) -> None:
        try:
            await until(look, what, seconds)
        except GaveUp as error:
            logs = "".join(f"\n--- {n.name}\n{n.log_text()[-800:]}" for n in self.nodes.values())
            raise GaveUp(f"{error}{logs}") from None


def merge_settings(*layers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of all layers. Later ones come first."""
    merged: dict[str, Any] = {}
    for layer in layers:
        for name, values in layer.items():
            is_section = isinstance(values, Mapping)
            merged[name] = {**merged.get(name, {}), **values} if is_section else values
    return merged


def form(fields: Mapping[str, str | bytes]) -> tuple[bytes, str]:
    """Return the body and the Content-Type of a form. A field of bytes is sent as a file."""
    if all(isinstance(value, str) for value in fields.values()):
        pairs = (f"{quote(name)}={quote(str(value), safe='')}" for name, value in fields.items())
        return "&".join(pairs).encode(), "application/x-www-form-urlencoded"
    boundary = "boundary0123456789"
    parts = []
    for name, value in fields.items():
        data = value if isinstance(value, bytes) else value.encode()
        head = f'--{boundary}\r\nContent-Disposition: form-data; name="{name}"'
        head += '; filename="file"\r\n\r\n' if data is value else "\r\n\r\n"
        parts.append(head.encode() + data + b"\r\n")
    parts.append(f"--{boundary}--\r\n".encode())
    return b"".join(parts), f"multipart/form-data; boundary={boundary}"


def gather(tasks: Iterable[Any]) -> Deferred[list[Any]]:
    """Run coroutines at the same time. The Deferred fires with their results, in order."""
    return gatherResults([Deferred.fromCoroutine(task) for task in tasks], consumeErrors=True)
