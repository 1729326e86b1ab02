"""Real nodes of a release that is too old to share a cluster with this one."""

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from dynamo.kernel.wire.protocol import UPGRADE_ADVICE
from tests.support.processes import ROOT, Cluster, Process, until
from tests.support.releases import BY_NAME, LAST, RELEASES, Release, old_nodes
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long]

TOO_OLD = RELEASES[-2]
FILES = "/v1/buckets/files/objects"
SOLE_REPLICAS = [f"sole-{number}" for number in range(48)]


class MixedCluster(Cluster):
    """A cluster, and the files that it has acknowledged. None stands for a delete."""

    files: dict[str, bytes | None]

    async def stop(self, *names: str) -> None:
        running = [self[name] for name in names if self[name].running]
        for node in running:
            node.send(signal.SIGTERM)
        for node in running:
            await node.ended()

    async def restart(self, release: Release | None, *names: str) -> None:
        """Stop these nodes, and start them with a release. None stands for this one."""
        await self.stop(*names)
        for name in names:
            self[name].code = ROOT if release is None else release.code
            self[name].start()

    async def write(self, name: str, label: str) -> None:
        """Store some files through a node, and delete one of the first."""
        for key in (f"{label}-{number}" for number in range(8)):
            self.files[key] = key.encode() * (20_000 if key.endswith("0") else 1)
            answer = await self.ask(name, "PUT", f"{FILES}/{key}", self.files[key])
            assert answer.status == 200, answer
        key = next(key for key, body in self.files.items() if body)
        assert (await self.ask(name, "DELETE", f"{FILES}/{key}")).status == 204
        self.files[key] = None

    async def check(self, *names: str) -> None:
        for name in names:
            for key, body in self.files.items():
                answer = await self.ask(name, "GET", f"{FILES}/{key}")
                assert answer.status == (200 if body else 404), (name, key, answer)
                assert body in (None, answer.body)
            assert (await self.ask(name, "GET", FILES)).status == 200

    async def write_sole_replicas(self) -> None:
        """Store files with one replica. The last node gets some of them."""
        properties = b'{"n": 1, "quorum": "strict"}'
        assert (await self.ask("n1", "PUT", "/v1/buckets/one", properties)).status == 201
        for key in SOLE_REPLICAS:
            answer = await self.ask("n1", "PUT", f"/v1/buckets/one/objects/{key}", key.encode())
            assert answer.status == 200, answer
        assert _holds(self["n4"], b"sole-")

    async def check_sole_replicas(self) -> None:
        for key in SOLE_REPLICAS:
            answer = await self.ask("n1", "GET", f"/v1/buckets/one/objects/{key}")
            assert answer.body == key.encode(), answer

    async def reports(self, name: str, path: str, text: str) -> None:
        async def look() -> bool:
            return text in (await self.ask(name, "GET", path)).body.decode()

        await until(look, f"{name} says {text!r} at {path}")

    async def wait_until_unready(self, name: str) -> None:
        async def look() -> bool:
            return (await self.ask(name, "GET", "/readyz")).status == 503

        await until(look, f"{name} is not ready")


@asynccontextmanager
async def old_cluster(folder: Path, release: Release) -> AsyncIterator[MixedCluster]:
    names = [f"n{number}" for number in range(1, 5)]
    cluster = MixedCluster(folder, names, {"cluster": {"partitions": 8}})
    cluster.files = {}
    try:
        await cluster.restart(release, *names)
        await cluster.together()
        await cluster.steady()
        assert (await cluster.ask("n1", "PUT", "/v1/buckets/files")).status == 201
        await cluster.write("n1", "old")
        yield cluster
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


@pytest.mark.parametrize(
    "release",
    [TOO_OLD, *(pytest.param(BY_NAME[n], marks=old_nodes) for n in ("first", "0.1.0", "0.5.0"))],
    ids=lambda release: release.name,
)
@pytest_twisted.ensureDeferred
async def test_a_forgotten_node_keeps_no_other_from_serving_and_joins_once_upgraded(
    tmp_path: Path, release: Release
) -> None:
    upgraded = ("n1", "n2", "n3")
    async with old_cluster(tmp_path, release) as cluster:
        await cluster.write_sole_replicas()
        await cluster.stop("n1")
        await cluster.sees("n4", "n1", "left", "dead")
        await cluster.write("n4", "missed")
        for node in map(cluster.nodes.get, upgraded):
            node.settings = {**node.settings, "repair": {"rebuild_after": "3s"}}
            node.configure([each.cluster for each in cluster.nodes.values()])
        for label in ("upgraded", "restarted"):
            await cluster.restart(None, *upgraded)
            await cluster.together(*upgraded)
            await cluster.reports("n1", "/v1/problems", "which is too old for release")
            await cluster.reports("n1", "/v1/problems", UPGRADE_ADVICE)
            await cluster.check(*upgraded)
            await cluster.write("n2", label)
        if release == TOO_OLD:
            await cluster.wait_until_unready("n4")
        assert (_holds(cluster["n2"], b"upgraded-"), _holds(cluster["n4"], b"upgraded-")) == (
            True,
            False,
        )

        await cluster.stop("n4")
        await cluster.reports("n1", "/v1/problems", "The release on n4 is too old.")
        assert (await cluster.members("n1"))["n4"]["role"] == "active"

        await cluster.restart(None, "n4")
        await cluster.together()
        await cluster.no_hints()
        await cluster.check_sole_replicas()
        await cluster.check(*cluster.nodes)


def _holds(node: Process, text: bytes) -> bool:
    return text in (node.data_dir / "store/data.mdb").read_bytes()


@pytest_twisted.ensureDeferred
async def test_a_node_that_skips_a_release_harms_no_other(tmp_path: Path) -> None:
    async with old_cluster(tmp_path, TOO_OLD) as cluster:
        await cluster.restart(None, "n1")
        await cluster.reports("n1", "/readyz", f"runs release {TOO_OLD.name}, which is too old")
        await cluster.sees("n2", "n1", "left")
        status = await deferToThread(run_command, "status", url=cluster["n1"].url)
        assert status.exit_code != 0
        assert "Then restart n1." in " ".join(status.output.split())
        assert "cluster.partitions" not in status.output
        await cluster.check("n2", "n3", "n4")
        await cluster.write("n2", "alone")

        # The node takes the other way, but n4 is forgotten on it.
        for name in ("n1", "n2", "n3"):
            await cluster.restart(LAST, name)
            await cluster.together()
        await cluster.restart(None, "n1")
        await cluster.together("n1", "n2", "n3")
        await cluster.reports("n1", "/v1/problems", f"n4 runs release {TOO_OLD.name}")
        await cluster.check("n1", "n2", "n3")
        await cluster.write("n1", "beside")

        await cluster.restart(LAST, "n1")
        await cluster.together()
        await cluster.no_hints()
        await cluster.check(*cluster.nodes)
