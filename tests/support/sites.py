"""Several clusters on one simulated network, for the tests of mirrors."""

import json
from functools import partial
from http.client import parse_headers
from io import BytesIO
from typing import Any
from urllib.parse import quote

from sim.clients.http_client import HttpClient
from tests.support.cluster import API_PORT, S3_PORT, GossipCluster
from tests.support.cluster_node import Drive
from tests.support.http import Client
from tests.support.s3 import BUCKET, LOOPBACK, Answer, S3Cluster

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_OF_REQUEST = ("date", "x-amz-request-id", "x-amz-id-2", "connection")


class Site(S3Cluster):
    """A cluster of `size` nodes. Those of the site `number` 2 are n21, n22 and so on."""

    def __init__(self, first=None, number=1, size=1, **settings: Any) -> None:
        self.cluster = cluster = GossipCluster(number, serves=True)
        if first is None:
            self.reactor = type(cluster.clock)(cluster.network.add_machine("client", "127.0.0.1"))
        else:
            self.reactor = first.reactor
            for shared in ("schedule", "network", "clock", "wall"):
                setattr(cluster, shared, getattr(first.cluster, shared))
        self._http, self.settings = HttpClient(self.reactor), settings
        self.names = [f"n{number}{index}" for index in range(1, size + 1)]
        cluster.form(*self.names, **settings)
        self.url = f"http://{cluster.nodes[self.names[0]].machine.ip}:{S3_PORT}"

    def send_together(self, *requests, at="n1", port=S3_PORT):
        return super().send_together(*requests, at=self.cluster.up[0].name, port=port)

    def read_stream(self, request: bytes) -> Answer:
        """Send a request to the other API, and read until the node closes the connection."""
        cluster = self.cluster
        (port,) = (site for at, site in cluster.up[0].client_ports.sites if at.port == API_PORT)
        client = Client(port, LOOPBACK, partial(cluster.pass_time, 0.2))
        client.send(request)
        cluster.until(lambda: client.wire.disconnecting, "the response ends")
        stream = BytesIO(client.wire.value())
        status = int(stream.readline().split()[1])
        return Answer(status, dict(parse_headers(stream)), stream.read())

    def restart(self, name="", **more):
        """Kill a node, by default the first, and start it again."""
        self.cluster.start(name or self.names[0], self.names[0], **self.settings, **more)
        self.cluster.until(self.cluster.whole, "the node is back")
        self._http = HttpClient(self.reactor)

    def take_snapshot(self):
        """Return a copy of the first node's disk, and restart the node."""
        drive = self.cluster.nodes[self.names[0]].drive
        snapshot = Drive({name: t.copy() for name, t in drive.tables.items()}, dict(drive.chunks))
        self.restart()
        return snapshot

    def put_back(self, snapshot):
        """Start the first node from a snapshot, after a moment."""
        self.cluster.nodes[self.names[0]].kill()
        self.cluster.pass_time(1.5)
        self.restart(drive=snapshot)

    def call(self, method, path, body=None, status=200, **headers):
        """Send a request to the other API, and return the JSON of its answer."""
        data = b"" if body is None else json.dumps(body).encode()
        answer = self.ask(
            method, path, data, {"Content-Type": "application/json", **headers}, port=API_PORT
        )
        assert answer.status == status, answer
        return json.loads(answer.body or "null")

    def keep_versions(self, bucket=BUCKET):
        assert self.ask("PUT", f"/{bucket}?versioning", VERSIONING).status == 200

    def mirror_to(self, other, *, limit=None, **more):
        """Add a mirror of the usual bucket, and return its id."""
        name = other.names[0]
        self.call("PUT", f"/v1/remotes/{name}", {"url": other.url, "bytes_per_second": limit})
        return self.call("POST", f"/v1/buckets/{BUCKET}/mirrors", {"remote": name, **more})["id"]

    def deliveries(self):
        return self.call("GET", "/v1/deliveries")["deliveries"]

    def resume(self, mirror_id, decision=None):
        self.call(
            "POST", f"/v1/buckets/{BUCKET}/mirrors/{mirror_id}/resume", {"decision": decision}
        )

    def contents(self):
        """Return the current content of each file."""
        keys = self.ask("GET", f"/{BUCKET}").texts("Contents/Key")
        return {key: self.get(key).body for key in keys}

    def verify(self, mirror_id, *, repair=False, **more):
        """Return the difference of each file that has one."""
        found, after = {}, ""
        while after is not None:
            path = f"/v1/buckets/{BUCKET}/mirrors/{mirror_id}/verify"
            page = self.call("POST", path, {"after": after, "repair": repair, **more})
            found |= {each["key"]: each["difference"] for each in page["differences"]}
            after = page["next"]
        return found

    def history(self, bucket=BUCKET):
        """Return the key and the id of each version and delete marker, the newest first."""
        listed = self.ask("GET", f"/{bucket}?versions").xml
        rows = [each for each in listed if each.tag in ("Version", "DeleteMarker")]
        return [(each.findtext("Key"), each.findtext("VersionId")) for each in rows]

    def everything(self, bucket=BUCKET, leaving_out=()):
        """Return all that a client can read of the files, version by version."""
        found = []
        for key, version_id in self.history(bucket):
            path = f"/{bucket}/{quote(key)}?versionId={version_id}"
            got = self.ask("GET", path)
            told = {n: v for n, v in got.headers.items() if n not in (*_OF_REQUEST, *leaving_out)}
            tags = self.ask("GET", f"{path}&tagging").texts("TagSet/Tag/Value")
            found.append((key, told, got.body, tags) if got.status == 200 else (key, got.status))
        return found


def make_sites(*sizes: int, **settings: Any) -> list[Site]:
    """Return clusters of these sizes. The first has the usual bucket."""
    first = Site(None, 1, sizes[0], **settings)
    first.make_bucket()
    return [first, *(Site(first, n, size, **settings) for n, size in enumerate(sizes[1:], 2))]


def settle(*sites: Site, seconds: float = 120.0) -> None:
    """Let time pass until no mirror has had anything to send for a second."""
    quiet, seen = 0, None
    for _ in range(int(seconds * 2)):
        sites[0].cluster.pass_time(0.5)
        before, seen = seen, [(d["state"], d["sent"]) for site in sites for d in site.deliveries()]
        quiet = quiet + 1 if seen == before and all(state == "current" for state, _ in seen) else 0
        if quiet == 2:
            return
    raise AssertionError([site.deliveries() for site in sites])
