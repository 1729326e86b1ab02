"""Tests that feeds, webhooks, mirrors, conditions and processes go on through an upgrade."""

import json
import random
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.web.server import Site

from tests.support.live_webhook import Webhook
from tests.support.processes import (
    ROOT,
    Answer,
    Cluster,
    Process,
    free_ports,
    gather,
    reactor,
    until,
)
from tests.support.receiver import notification, rule
from tests.support.releases import LAST, Release, each_release

pytestmark = [pytest.mark.live, pytest.mark.needs("linux")]

NAMES = ("n1", "n2", "n3")
BUCKET = "/v1/buckets/photos"
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
JSON = {"Content-Type": "application/json"}


class Sites:
    """A cluster with a feed, a webhook and a mirror, and the one node that has the copies."""

    def __init__(self, folder: Path, webhook_port: int) -> None:
        self._s3, self._s3_there = (f"127.0.0.1:{port}" for port in free_ports(2))
        webhooks = {"hook": {"url": f"http://127.0.0.1:{webhook_port}/"}}
        settings = {"cluster": {"partitions": 32}, "events": {"webhooks": webhooks}}
        own = {"n1": {"node": {"processes": 2}}, "n2": {"listen": {"s3": self._s3}}}
        self.here = Cluster(folder, NAMES, settings, own)
        settings = {"cluster": {"name": "far", "partitions": 8}, "listen": {"s3": self._s3_there}}
        self.there = Cluster(folder, ["far"], settings, seeds=[])
        self.files: dict[str, bytes | None] = {}
        """The content of each file, or None if it was deleted."""
        self._etags: list[str] = []
        """All ETags that the file "counter" has had."""

    async def ask(self, status: int, node: str, method: str, path: str, *more: Any) -> Answer:
        answer = await self.here.ask(node, method, path, *more)
        assert answer.status == status, (node, method, path, answer.body[:300])
        return answer

    async def set_up(self, has_versions: bool) -> None:
        for query, body in (
            ("", None),
            *([("versioning", VERSIONING)] if has_versions else []),
            ("notification", notification(rule())),
        ):
            answer = await self.here.client.ask("PUT", f"http://{self._s3}/photos?{query}", body)
            assert answer.status == 200, answer.body
        remote = json.dumps({"url": f"http://{self._s3_there}"}).encode()
        await self.ask(200, "n1", "PUT", "/v1/remotes/far", remote, JSON)
        await self.ask(200, "n1", "POST", f"{BUCKET}/mirrors", b'{"remote": "far"}', JSON)

    async def restart(self, name: str, code: Path) -> None:
        await stop(self.here[name])
        self.here[name].code = code
        self.here[name].start()
        await self.here.together()

    async def change(self, label: str) -> dict[str, bool]:
        """Store and delete files through each node. Return which of them are there."""
        changed = {"counter": True}
        for node, size in zip(NAMES, (10, 4_000, 1_100_000), strict=True):
            kept, gone = f"{label}/{node}", f"{label}/{node}-gone"
            self.files[kept], self.files[gone] = random.Random(kept).randbytes(size), None
            await self.ask(200, node, "PUT", f"{BUCKET}/objects/{kept}", self.files[kept])
            await self.ask(200, node, "PUT", f"{BUCKET}/objects/{gone}", b"short-lived")
            await self.ask(204, node, "DELETE", f"{BUCKET}/objects/{gone}")
            await self._count(node)
            changed |= {kept: True, gone: False}
        return changed

    async def change_delivered_files(self) -> None:
        """The mirror must take the copies of the earlier release for its own."""
        self.files |= {"delivered/n1": None, "delivered/n3": b"new"}
        await self.ask(204, "n2", "DELETE", f"{BUCKET}/objects/delivered/n1")
        await self.ask(200, "n2", "PUT", f"{BUCKET}/objects/delivered/n3", b"new")
        await self.wait_for_copies()

    async def _count(self, node: str) -> None:
        """Replace the file "counter" under a condition. Those that were true before must fail."""
        path, body = f"{BUCKET}/objects/counter", b"%d" % len(self._etags)
        *past, now = [{"If-None-Match": "*"}, *({"If-Match": etag} for etag in self._etags)]
        for condition in (*past[:1], *past[-1:]):
            await self.ask(412, node, "PUT", path, b"too late", condition)
        self._etags.append((await self.ask(200, node, "PUT", path, body, now)).headers["etag"])
        self.files["counter"] = body

    async def read_feed(self, node: str, position: str) -> tuple[dict[str, bool], str]:
        """Return which of the files that have changed are there, and the next position."""
        changes, page = [], {"more": True, "next": position}
        while page["more"]:
            page = (
                await self.ask(200, node, "GET", f"{BUCKET}/changes?after={page['next']}")
            ).json()
            changes += page["changes"]
        changes.sort(key=lambda change: change["order"])
        return {change["key"]: change["event"] == "stored" for change in changes}, page["next"]

    async def wait_for_copies(self) -> None:
        async def is_equal() -> bool:
            for key, body in self.files.items():
                found = await self.there.ask("far", "GET", f"{BUCKET}/objects/{key}")
                if (found.body if found.status == 200 else None) != body:
                    return False
            return True

        async def is_current() -> bool:
            told = (await self.ask(200, "n1", "GET", "/v1/deliveries")).json()["deliveries"]
            return [each["state"] for each in told] == ["current", "current"]

        await until(is_equal, "the mirror has copied all files", pause=0.25)
        await until(is_current, "the mirror and the webhook are up to date", pause=0.25)


async def stop(node: Process) -> None:
    node.send(signal.SIGTERM)
    assert await node.ended() in (0, -signal.SIGTERM)


@asynccontextmanager
async def running(
    folder: Path, code: Path, webhook: Webhook, has_versions: bool = True
) -> AsyncIterator[Sites]:
    (port,) = free_ports(1)
    receiver = reactor.listenTCP(port, Site(webhook), interface="127.0.0.1")
    sites = Sites(folder, port)
    try:
        for cluster in (sites.there, sites.here):
            for node in cluster.nodes.values():
                node.code = code
            await cluster.start()
            await cluster.steady()
        await sites.set_up(has_versions)
        yield sites
        assert sites.here.tracebacks() + sites.there.tracebacks() == ""
    finally:
        await sites.here.close()
        await sites.there.close()
        await receiver.stopListening()


@pytest.mark.long
@pytest.mark.parametrize("has_versions", [True, False])
@pytest_twisted.ensureDeferred
async def test_feeds_deliveries_and_conditions_continue_where_they_were(
    tmp_path: Path, has_versions: bool
) -> None:
    """Both targets are away when the upgrade begins, so the earlier release leaves them work."""
    webhook = Webhook()
    async with running(tmp_path, LAST.code, webhook, has_versions) as sites:
        here, far = sites.here, sites.there["far"]
        first = (await sites.ask(200, "n1", "GET", f"{BUCKET}/changes")).json()["next"]
        delivered = await sites.change("delivered")
        found, position = await sites.read_feed("n2", first)
        assert found == delivered
        await sites.wait_for_copies()

        webhook.is_up = False
        await stop(far)
        later = await sites.change("waiting")
        unread = dict(later)
        # The position goes from an old node to a new one, back to an old one, and to a new one.
        for name, reader in zip(NAMES, ("n1", "n3", "n2"), strict=True):
            await sites.restart(name, ROOT)
            unread |= await sites.change(f"after-{name}")
            found, position = await sites.read_feed(reader, position)
            assert unread.items() <= found.items()
            later, unread = later | unread, {}
            if name == "n2":
                webhook.is_up = True
                far.start()

        await sites.there.together()
        await sites.wait_for_copies()
        everything = delivered | later
        assert (await sites.read_feed("n3", first))[0] == everything
        assert {key: is_there for key, (_, is_there) in webhook.told.items()} == everything

        await stop(far)
        far.code = ROOT
        await sites.there.start()
        await sites.change("both-new")
        await sites.change_delivered_files()
        for number, (key, body) in enumerate(sites.files.items()):
            status, node = 404 if body is None else 200, NAMES[number % len(NAMES)]
            answer = await sites.ask(status, node, "GET", f"{BUCKET}/objects/{key}")
            assert body in (None, answer.body), key
        assert (await here.members("n3"))["n1"]["processes"]


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_downgrade_keeps_feeds_deliveries_and_conditions(tmp_path: Path) -> None:
    webhook, old = Webhook(), LAST.code
    async with running(tmp_path, old, webhook) as sites:
        first = (await sites.ask(200, "n1", "GET", f"{BUCKET}/changes")).json()["next"]
        everything: dict[str, bool] = {}
        for label, code in (("new", ROOT), ("back", old)):
            for name in NAMES:
                await sites.restart(name, code)
            everything |= await sites.change(label)
            await sites.wait_for_copies()
        assert (await sites.read_feed("n3", first))[0] == everything
        assert {key: is_there for key, (_, is_there) in webhook.told.items()} == everything


@pytest.mark.parametrize("has_versions", [True, False])
@each_release(since="0.3.0", before=LAST.name)
@pytest_twisted.ensureDeferred
async def test_deliveries_continue_after_an_upgrade_of_all_nodes_at_once(
    tmp_path: Path, release: Release, has_versions: bool
) -> None:
    webhook = Webhook()
    async with running(tmp_path, release.code, webhook, has_versions) as sites:
        first = (await sites.ask(200, "n1", "GET", f"{BUCKET}/changes")).json()["next"]
        everything = await sites.change("delivered")
        await sites.wait_for_copies()
        webhook.is_up = False
        await stop(sites.there["far"])
        everything |= await sites.change("waiting")
        await gather(map(stop, sites.here.nodes.values()))

        webhook.is_up = True
        for cluster in (sites.there, sites.here):
            for node in cluster.nodes.values():
                node.code = ROOT
            await cluster.start()
        everything |= await sites.change("new")
        await sites.wait_for_copies()
        assert (await sites.read_feed("n3", first))[0] == everything
        assert {key: is_there for key, (_, is_there) in webhook.told.items()} == everything
        await sites.change_delivered_files()
