"""The nodes that write or open an archive: a cluster of three, its mirror, and a spare node."""

import fcntl
import json
import signal
import socket
import tempfile
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from os import getuid
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from twisted.internet.threads import deferToThread
from twisted.web.server import Site

from tests.live.archives.packing import Manifest
from tests.support.issuer import make_token
from tests.support.live_webhook import Webhook
from tests.support.processes import ASK_S, Answer, Cluster, Process, free_ports, reactor, until
from tests.support.releases import FIRST, Release, run_python

ADMIN = "the-admin-token-of-the-archives"
SECRET = "Vq3kX8tLw2ZpR7mC5hYb9NdJ4sGf6AeU"
PASSPHRASE = "seven words nobody else has ever said"
ISSUER_URL = "https://localhost/idp"
DISKS = ("disk1", "disk2")
DOWNTIME_S = 60

PORTS = range(19400, 19430)
"""The stores contain addresses, so these ports are fixed. `free_ports` returns none of them."""
WEBHOOK_PORT, MIRROR_PORT = 19400, 19409
CLUSTER_PORTS = {"n1": 19401, "n2": 19402, "n3": 19403, "far": 19404}
API_PORTS = {"n1": 19405, "n2": 19406, "n3": 19407, "far": 19408}


class Store:
    """A cluster, and a client of its node `entry`."""

    def __init__(self, cluster: Cluster, entry: str, s3_port: int, manifest: Manifest) -> None:
        self.cluster = cluster
        self.entry = cluster[entry]
        self._s3_url = f"http://127.0.0.1:{s3_port}"
        self._credentials = manifest.credentials

    async def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        headers: Mapping[str, str] = {},
        user: str = "owner",
    ) -> Answer:
        """Send a request, to the S3 port unless its path begins with /v1. A dict becomes JSON."""
        fields = dict(headers)
        if isinstance(body, dict):
            body, fields["Content-Type"] = json.dumps(body).encode(), "application/json"
        if user in self._credentials:
            fields["Authorization"] = f"Bearer {self._credentials[user]}"
        url = self.entry.url if path.startswith("/v1/") else self._s3_url
        return await self.cluster.client.ask(method, url + path, body, fields)

    async def require(self, method: str, path: str, *more: Any, user: str = "owner") -> Answer:
        answer = await self.send(method, path, *more, user=user)
        assert answer.status < 300, (method, path, answer)
        return answer

    async def administer(self, method: str, path: str, body: Any = None) -> Any:
        answer = await self.require(method, path, body, user="admin")
        return answer.json() if answer.body else None

    def wall_ms(self) -> int:
        return int(1000 * (time.time() + self.entry.fork_options.clock_offset_s))

    async def log_in(self, subject: str) -> str | None:
        """Return the bearer token of a new session, or None if no trust rule admits the subject."""
        token = make_token(self, iss=ISSUER_URL, sub=subject)
        path = f"/?Action=AssumeRoleWithWebIdentity&WebIdentityToken={token}"
        answer = await self.send("POST", path, b"", user="anonymous")
        if answer.status == 403:
            return None
        fields = ElementTree.fromstring(answer.body).find(".//{*}Credentials")
        return ".".join(field.text for field in fields[:3])

    async def wait_for_disks(self, host: str) -> None:
        """Wait until the node `entry` sees all processes and disks of `host` running."""

        async def are_running() -> bool:
            member = (await self.cluster.members(self.entry.name))[host]
            return all(disk["state"] == "well" for disk in member.get("disks") or ())

        await until(are_running, f"all disks of {host} are running")

    async def wait_for_members(self) -> None:
        """Wait until all processes and disks are up, and have all their data."""

        async def are_complete() -> bool:
            for name in self.cluster.nodes:
                for member in (await self.cluster.members(name)).values():
                    has_disks = all(disk["state"] == "well" for disk in member.get("disks") or ())
                    if member.get("refill") or not has_disks:
                        return False
            return True

        await self.cluster.together()
        await until(are_complete, "all members are complete")
        await self.cluster.steady()


class Deployment:
    """The nodes have the settings of `release`, whichever code they run."""

    def __init__(self, release: Release, folder: Path, manifest: Manifest) -> None:
        self.release = release
        self.folder = folder
        self.manifest = manifest
        self.webhook = Webhook()
        self.main = self._make_store("main", ("n1", "n2", "n3"), "n2")
        self.spare = self._make_store("spare", ("spare",), "spare")
        listen = {"s3": f"127.0.0.1:{MIRROR_PORT}"}
        settings = {"cluster": {"name": "far", "partitions": 8}, "listen": listen}
        self.mirror = Cluster(folder, ["far"], settings)
        for cluster in (self.main.cluster, self.mirror):
            for name, node in cluster.nodes.items():
                node.cluster, node.api = CLUSTER_PORTS[name], API_PORTS[name]
                node.url = f"http://127.0.0.1:{node.api}"
                node.configure([CLUSTER_PORTS[each] for each in cluster.nodes])
        self.clusters = (self.main.cluster, self.spare.cluster, self.mirror)
        self.nodes = [node for cluster in self.clusters for node in cluster.nodes.values()]

    def has(self, since: str) -> bool:
        """Return True if the release has the features of the release `since`."""
        return self.release.is_at_least(since)

    def _make_store(self, name: str, nodes: tuple[str, ...], entry: str) -> Store:
        (s3_port,) = free_ports(1)
        settings: dict[str, Any] = {
            "cluster": {"name": name, "partitions": 8, "secret": SECRET},
            "limits": {"request_timeout": ASK_S},
            # Some files have one replica, so a busy machine must not make a member seem dead.
            "gossip": {"profile": "lan", "suspicion_multiplier": 30},
        }
        own: dict[str, Any] = {}
        if self.release != FIRST:
            settings["access"] = "keys"
            settings["cluster"]["admin_token"] = ADMIN
            own[entry] = {"listen": {"s3": f"127.0.0.1:{s3_port}"}}
        if self.has("0.3.0"):
            webhook = {"url": f"http://127.0.0.1:{WEBHOOK_PORT}/"}
            settings["events"] = {"webhooks": {"hook": webhook}}
            own["n1"] = {"node": {"processes": 2}}
        if self.has("0.4.0"):
            disks = [str(self.folder / disk) for disk in DISKS]
            own["n1"] = {"node": {"disks": disks, "compress": True}}
        cluster = Cluster(self.folder, nodes, settings, own, token=ADMIN)
        return Store(cluster, entry, s3_port, self.manifest)

    async def migrate(self, code: Path, *arguments: str) -> None:
        """Run `dynamo migrate` with the mirror's node as its source."""
        await deferToThread(
            run_python,
            code,
            *("-m", "dynamo.cli", "migrate", f"http://127.0.0.1:{MIRROR_PORT}", *arguments),
            DYNAMO_NODE=self.main.entry.url,
            DYNAMO_ADMIN_TOKEN=ADMIN,
            AWS_ACCESS_KEY_ID="any",
            AWS_SECRET_ACCESS_KEY="any",
            XDG_CONFIG_HOME=str(self.folder / "home"),
            XDG_STATE_HOME=str(self.folder / "home"),
        )

    async def wait_for_deliveries(self, files: Mapping[str, bytes | None]) -> None:
        """Wait until the mirror and the webhook have these files of `events`, or their deletes."""

        async def are_delivered() -> bool:
            events = {key: exists for key, (_, exists) in self.webhook.told.items()}
            for key, body in files.items():
                answer = await self.mirror.ask("far", "GET", f"/v1/buckets/events/objects/{key}")
                copy = None if answer.status == 404 else answer.body
                if copy != body or events.get(key) != (body is not None):
                    return False
            return True

        await until(are_delivered, "the mirror and the webhook are up to date")

    @asynccontextmanager
    async def reserved(self) -> AsyncIterator[None]:
        """Reserve the ports and serve the webhook. At the end, check the logs and clean up."""
        async with reserve_ports(PORTS):
            receiver = reactor.listenTCP(WEBHOOK_PORT, Site(self.webhook), interface="127.0.0.1")
            try:
                yield
                assert "".join(cluster.tracebacks() for cluster in self.clusters) == ""
            finally:
                for cluster in self.clusters:
                    await cluster.close()
                await receiver.stopListening()


@asynccontextmanager
async def reserve_ports(ports: range) -> AsyncIterator[None]:
    async def are_free() -> bool:
        try:
            for port in ports:
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            return False
        return True

    path = Path(tempfile.gettempdir()) / f"dynamo-archive-ports-{ports[0]}-{getuid()}"
    with open(path, "wb") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        await until(are_free, f"the ports {ports[0]} to {ports[-1]} are free")
        yield


def continue_clocks(nodes: Iterable[Process], manifest: Manifest) -> None:
    """Let the clocks continue from the time of the archive, so that nothing in it expires."""
    offset_s = manifest.stopped_at + DOWNTIME_S - time.time()
    for node in nodes:
        node.fork_options.clock_offset_s = offset_s


async def stop(*nodes: Process) -> None:
    for node in nodes:
        node.send(signal.SIGTERM)
    for node in nodes:
        assert await node.ended() in (0, -signal.SIGTERM)
