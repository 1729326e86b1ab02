"""Tests of the upgrade from each release at once, and from the last node by node and back."""

import json
import random
import re
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted

from tests.support.checked_load import CheckedLoad
from tests.support.processes import ROOT, Answer, Cluster, Process, free_ports, until
from tests.support.releases import LAST, Release, each_release

pytestmark = [pytest.mark.live, pytest.mark.long]

NAMES = ("n1", "n2", "n3", "n4")
BUCKETS = {
    "plain": {},
    "strict": {"quorum": "strict"},
    "latest": {"conflicts": "latest", "quorum": "strict"},
    "one": {"n": 1, "quorum": "strict"},
}
BUSY = ("plain", "strict", "latest")
"""The buckets that serve all files while a node is away."""
SECRET = "Vq3kX8tLw2ZpR7mC5hYb9NdJ4sGf6AeU"
SIZES = {"one": 1_100_000}
"""The files of this bucket have two chunks."""
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"

FILE = "/v1/buckets/asked/objects/a%2Fb"
REQUESTS: list[tuple[str, str, bytes | None, dict[str, str]]] = [
    ("PUT", "/v1/buckets/asked", b'{"n": 2}', {}),
    ("PUT", "/v1/buckets/asked", b'{"n": 0}', {}),
    ("GET", "/v1/buckets/asked", None, {}),
    ("GET", "/v1/buckets", None, {}),
    ("GET", FILE, None, {}),
    ("PUT", FILE, b"text", {"Content-Type": "text/plain", "X-Dynamo-Meta-Owner": "ada"}),
    ("PUT", FILE, b"text", {"X-Dynamo-SHA256": "0" * 64}),
    ("PUT", FILE, b"text", {"X-Dynamo-Context": "AAAA"}),
    ("PUT", f"{FILE}?w=0", b"text", {}),
    ("GET", FILE, None, {}),
    ("HEAD", FILE, None, {}),
    ("GET", FILE, None, {"Range": "bytes=1-2"}),
    ("GET", FILE, None, {"Range": "bytes=9-"}),
    ("GET", FILE, None, {"If-Match": '"other"'}),
    ("GET", "/file/asked/a/b", None, {}),
    ("POST", "/read/file/", b"bucket=asked&name=a/b", {}),
    ("POST", "/create/bucket/", b"name=asked", {}),
    ("GET", "/v1/buckets/asked/objects?delimiter=/", None, {}),
    ("GET", "/v1/buckets/asked/objects", None, {}),
    ("GET", "/v1/ring/asked/a/b", None, {}),
    ("DELETE", FILE, None, {}),
    ("DELETE", "/v1/buckets/asked", None, {}),
    ("GET", FILE, None, {}),
    *(("GET", path, None, {}) for path in ("/status/", "/readyz", "/v1/cluster", "/v1/repair")),
    ("GET", "/v1/ring/plan?join=n9", None, {}),
]
"""Requests whose answers must keep their status, their headers and their fields."""


class Upgrade:
    """A cluster under load, and all that its clients have stored."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.load = CheckedLoad(cluster, BUSY, background_pause_s=0.2)
        self.files = self.load.files
        self.contexts: dict[str, str] = {}
        """Tokens that clients have kept, by the path of their file."""

    async def ask(self, status: int, node: str, method: str, path: str, *more: Any) -> Answer:
        answer = await self.cluster.ask(node, method, path, *more)
        assert answer.status == status, (node, method, path, answer.body[:300])
        return answer

    async def store(self, label: str) -> None:
        """Store, replace and delete files in each bucket through each node, and keep a token."""
        names = list(self.cluster.nodes)
        for bucket in BUCKETS:
            for node, other in zip(names, [*names[1:], names[0]], strict=True):
                path = f"/v1/buckets/{bucket}/objects/{label}/{node}"
                body = self.files[path] = random.Random(path).randbytes(SIZES.get(bucket, 100))
                await self.ask(200, other, "PUT", path, body, await self._begin(node, path))
                found = await self.ask(200, node, "GET", path)
                assert found.body == body
                self.contexts[path] = found.headers["x-dynamo-context"]
                gone = f"{path}-gone"
                await self.ask(204, other, "DELETE", gone, None, await self._begin(node, gone))
                self.files[gone] = None

    async def _begin(self, node: str, path: str) -> dict[str, str]:
        """Store the first version of a file. Return the header with which a write replaces it."""
        await self.ask(200, node, "PUT", path, b"first")
        found = await self.ask(200, node, "GET", path)
        return {"X-Dynamo-Context": found.headers["x-dynamo-context"]}

    async def change_buckets(self) -> None:
        """Make a bucket through each node, and change and delete it through the others."""
        names = list(self.cluster.nodes)
        for first in names:
            path = f"/v1/buckets/of-{first}"
            await self.ask(201, first, "PUT", path)
            for r, node in enumerate(names):
                change = b'{"r": %d}' % (1 + r % 3)
                await self.ask(200, node, "PATCH", path, change)
                for other in names:
                    assert (await self.ask(200, other, "GET", path)).json()["r"] == 1 + r % 3
            await self.ask(204, names[0], "DELETE", f"{path}?recursive=true")
            await self.ask(404, first, "GET", path)

    async def use_conditions(self, release: Release) -> None:
        """Replace one file under a condition through each node, if `release` can do that."""
        path = "/v1/buckets/latest/objects/lock"
        for node in self.cluster.nodes if release.is_at_least("0.2.0") else ():
            found, body = await self.cluster.ask(node, "GET", path), self.files.get(path)
            assert body in (None, found.body)
            condition = {"If-Match": found.headers["etag"]} if body else {"If-None-Match": "*"}
            self.files[path] = (body or b"") + node.encode()
            await self.ask(200, node, "PUT", path, self.files[path], condition)
            await self.ask(412, node, "PUT", path, b"too late", condition)

    async def use_contexts(self, label: str = "") -> None:
        """Replace each file of `label`, or any, with its kept token. No sibling may remain."""
        names = list(self.cluster.nodes)
        paths = [path for path in self.contexts if f"/objects/{label}" in path]
        assert paths
        for number, path in enumerate(paths):
            context = self.contexts.pop(path)
            body = self.files[path] = b"with the token " + context.encode()
            node = names[number % len(names)]
            await self.ask(200, node, "PUT", path, body, {"X-Dynamo-Context": context})

    async def describe_answers(self, node: str, release: Release = LAST) -> set[str]:
        """Return a line for the status, each header and each field of the answers to `REQUESTS`."""
        found = set()
        for number, (method, path, body, headers) in enumerate(REQUESTS):
            if method == "POST":
                headers = {"Content-Type": "application/x-www-form-urlencoded"}
            deletes_bucket = (method, path) == ("DELETE", "/v1/buckets/asked")
            query = "?recursive=true" if deletes_bucket and release.is_at_least("1.0.0") else ""
            answer = await self.cluster.ask(node, method, path + query, body, headers)
            parts = [str(answer.status), *answer.headers]
            if "json" in answer.headers.get("content-type", "") and method != "HEAD":
                parts += fields_of(answer.json())
            found |= {f"{number} {method} {path}: {part}" for part in parts}
        return found

    async def restart(self, name: str, code: Path) -> None:
        """Restart a node with other code, and wait until all members are well."""
        node = self.cluster[name]
        await self.load.drain(name)
        node.send(signal.SIGTERM)
        assert await node.ended() in (0, -signal.SIGTERM)
        await self.load.more(20)
        await self.start(node, code)

    async def start(self, node: Process, code: Path) -> None:
        node.code = code
        node.start()
        await self.cluster.together()
        await self.cluster.steady()
        await self.cluster.no_hints()
        self.load.nodes.append(node.name)
        await self.load.more(30)

    async def add(self, name: str, code: Path, settings: dict[str, Any]) -> None:
        node = Process(name, self.cluster["n1"].conf.parent, settings)
        node.configure([each.cluster for each in self.cluster.nodes.values()])
        self.cluster.nodes[name] = node
        await self.start(node, code)

    async def leave(self, name: str) -> None:
        """Let a node hand over its files and end."""
        await self.load.drain(name)
        await self.ask(202, name, "POST", "/v1/cluster/leave")
        assert await self.cluster[name].ended() == 0

    async def pause_and_check(self) -> None:
        await self.load.stop()
        await self.check()
        self.load.start()

    async def check(self) -> None:
        """Check that every node returns and lists all files, and no deleted one."""
        for number, node in enumerate(self.cluster.nodes):
            for bucket in BUCKETS:
                base = f"/v1/buckets/{bucket}/objects"
                listed = (await self.ask(200, node, "GET", base)).json()["objects"]
                there = [p for p, body in self.files.items() if body is not None and base in p]
                assert [f"{base}/{entry['key']}" for entry in listed] == sorted(there)
            for path, body in list(self.files.items())[number :: len(self.cluster.nodes)]:
                found = await self.ask(404 if body is None else 200, node, "GET", path)
                assert body is None or found.body == body, path


def fields_of(value: Any, at: str = "") -> list[str]:
    """Return the paths of all fields in JSON. A part whose keys vary counts as one field."""
    if isinstance(value, list):
        return [field for each in value for field in fields_of(each, at)]
    if not isinstance(value, dict) or at.endswith(("clocks", "context", ".gossip", ".change")):
        return [f"{at} {value}" if at in (".code", ".error") else at]
    named = {name: each for name, each in value.items() if name[:2] not in NAMES}
    return [at, *(f for name, each in named.items() for f in fields_of(each, f"{at}.{name}"))]


def settings_of(secret: str | None = None) -> dict[str, Any]:
    return {"cluster": {"partitions": 64, "secret": secret}}


@asynccontextmanager
async def running(
    folder: Path, code: Path, secret: str | None = None, own: dict[str, Any] | None = None
) -> AsyncIterator[Upgrade]:
    """Yield a cluster with files and under load. At the end, check all files and the logs."""
    cluster = Cluster(folder, NAMES, settings_of(secret), own)
    for node in cluster.nodes.values():
        node.code = code
    upgrade = Upgrade(cluster)
    try:
        await cluster.start()
        await cluster.steady()
        for name, properties in BUCKETS.items():
            await upgrade.ask(
                201, "n1", "PUT", f"/v1/buckets/{name}", json.dumps(properties).encode()
            )
        await upgrade.store("before")
        upgrade.load.start()
        try:
            yield upgrade
        finally:
            await upgrade.load.stop()
        await upgrade.check()
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


async def upgrade_all(upgrade: Upgrade, upgrade_node: Callable[[str], Awaitable[None]]) -> None:
    """Call `upgrade_node` for each node, and check the responses before, halfway and after."""
    before = await upgrade.describe_answers("n1")
    await upgrade.use_conditions(LAST)
    for name in NAMES[:2]:
        await upgrade_node(name)
    await upgrade.store("between")
    await upgrade.change_buckets()
    await upgrade.use_conditions(LAST)
    assert before - await upgrade.describe_answers("n1") == set()
    for name in NAMES[2:]:
        await upgrade_node(name)
    await upgrade.use_contexts()
    await upgrade.use_conditions(LAST)
    assert before - await upgrade.describe_answers("n1") == set()


@each_release()
@pytest_twisted.ensureDeferred
async def test_files_tokens_and_responses_survive_an_upgrade_of_all_nodes_at_once(
    tmp_path: Path, release: Release
) -> None:
    async with running(tmp_path, release.code) as upgrade:
        cluster = upgrade.cluster
        before = await upgrade.describe_answers("n1", release)
        await upgrade.use_conditions(release)
        await upgrade.load.stop()
        for node in cluster.nodes.values():
            node.send(signal.SIGTERM)
        for node in cluster.nodes.values():
            assert await node.ended() in (0, -signal.SIGTERM)
            node.code = ROOT
        await cluster.start()
        await cluster.no_hints()
        await upgrade.check()
        await upgrade.use_contexts()
        await upgrade.use_conditions(release)
        assert before - await upgrade.describe_answers("n1") == set()


@pytest_twisted.ensureDeferred
async def test_clients_notice_neither_an_upgrade_nor_a_downgrade(tmp_path: Path) -> None:
    """The downgrade also keeps the files that have one replica."""
    async with running(tmp_path, LAST.code) as upgrade:
        await upgrade_all(upgrade, partial(upgrade.restart, code=ROOT))
        await upgrade.pause_and_check()
        await upgrade.store("new")
        for name in NAMES:
            await upgrade.restart(name, LAST.code)


@pytest_twisted.ensureDeferred
async def test_clients_and_s3_uploads_do_not_notice_an_upgrade_with_a_secret(
    tmp_path: Path,
) -> None:
    """Each multipart upload begins before a node's upgrade, and ends after it.

    Before its own upgrade, the last old member restarts, and another member is downgraded.
    """
    ports = dict(zip(NAMES, free_ports(len(NAMES)), strict=True))
    own = {name: {"listen": {"s3": f"127.0.0.1:{port}"}} for name, port in ports.items()}
    versions: dict[str, bytes] = {}

    async with running(tmp_path, LAST.code, SECRET, own) as upgrade:

        async def s3(node: str, method: str, path: str, body: bytes = b"") -> Answer:
            url = f"http://127.0.0.1:{ports[node]}/kept{path}"
            answer = await upgrade.cluster.client.ask(method, url, body or None)
            assert answer.status == 200, (node, method, path, answer.body)
            return answer

        async def upgrade_during_upload(name: str) -> None:
            begun = (await s3(name, "POST", "/k?uploads")).body.decode()
            upload = f"/k?uploadId={re.findall('<UploadId>(.*)</UploadId>', begun)[0]}"
            body = random.Random(name).randbytes(1_500_000)
            etag = (await s3("n4", "PUT", f"{upload}&partNumber=1", body)).headers["etag"]
            await upgrade.restart(name, ROOT)
            part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
            parts = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
            versions[(await s3(name, "POST", upload, parts)).headers["x-amz-version-id"]] = body
            for node in NAMES:
                assert (await s3(node, "GET", "/k")).body == body
                for version, kept in versions.items():
                    assert (await s3(node, "GET", f"/k?versionId={version}")).body == kept

        async def upgrade_node(name: str) -> None:
            if name == NAMES[-1]:
                await upgrade.restart(name, LAST.code)
                await upgrade.restart("n1", LAST.code)
                await upgrade.use_contexts("downgraded")
                await upgrade.pause_and_check()
                await upgrade.restart("n1", ROOT)
            await upgrade_during_upload(name)

        await s3("n1", "PUT", "")
        await s3("n2", "PUT", "?versioning", VERSIONING)
        await upgrade.store("downgraded")
        await upgrade_all(upgrade, upgrade_node)


@pytest_twisted.ensureDeferred
async def test_the_ring_changes_while_releases_are_mixed(tmp_path: Path) -> None:
    old = LAST.code
    async with running(tmp_path, old) as upgrade:
        cluster = upgrade.cluster
        await upgrade.restart("n1", ROOT)
        await upgrade.add("n5", ROOT, settings_of())
        await upgrade.add("n6", old, settings_of())
        for name in ("n2", "n5"):
            await upgrade.leave(name)
            del cluster.nodes[name]
            await cluster.steady()
        await upgrade.store("between")
        await upgrade.use_contexts()


@pytest.mark.needs("linux")
@pytest_twisted.ensureDeferred
async def test_erasure_coding_and_several_processes_continue_under_writes(tmp_path: Path) -> None:
    """A file is stored before each restart of the upgrade and of the rollback."""
    bucket, size, paths = "/v1/buckets/coded", 1_100_000, []

    async with running(tmp_path, LAST.code, own={"n1": {"node": {"processes": 2}}}) as upgrade:

        async def is_coded() -> bool:
            status = (await upgrade.ask(200, "n2", "GET", f"{bucket}/code")).json()
            return (status["coded_bytes"], status["waiting_bytes"]) == (size * len(paths), 0)

        await upgrade.ask(201, "n2", "PUT", bucket)
        scheme = b'{"code": "2+1", "after_s": 0, "force": true}'
        await upgrade.ask(200, "n2", "PUT", f"{bucket}/code", scheme)
        for code, name in product((ROOT, LAST.code), NAMES):
            path = f"{bucket}/objects/{len(paths)}"
            body = random.Random(path).randbytes(size)
            await upgrade.ask(200, name, "PUT", path, body)
            upgrade.files[path] = body
            paths.append(path)
            await upgrade.restart(name, code)
            if name in ("n2", "n4"):
                await until(is_coded, "all files are erasure-coded")
                await upgrade.pause_and_check()
