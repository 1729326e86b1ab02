"""Tests of a copied data directory, beside its original and in its place."""

import shutil
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.kernel.membership.duplicate_node import TIED_S
from tests.support.processes import Cluster, Process, until

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest_twisted.async_yield_fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """Three nodes. n3 was stopped, copied to `copy`, and started again."""
    made = Cluster(tmp_path)
    try:
        await made.start()
        assert (await made.ask("n1", "PUT", "/v1/buckets/b")).status == 201
        assert (await made.ask("n3", "PUT", "/v1/buckets/b/objects/k", b"1")).status == 200
        made["n3"].kill()
        shutil.copytree(made["n3"].data_dir, tmp_path / "copy")
        made["n3"].start()
        await made.together()
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


def copy_of(cluster: Cluster, folder: Path, name: str) -> Process:
    """Return a node on the copied directory, with the others as its seeds."""
    (folder / "other").mkdir()
    node = Process(name, folder / "other", {"node": {"data_dir": str(folder / "copy")}})
    node.configure([other.cluster for other in cluster.nodes.values()])
    return node


@pytest_twisted.ensureDeferred
async def test_a_node_of_another_name_rejects_a_copied_directory(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Both nodes would issue dots under the same actor name, and writes would be lost."""
    node = copy_of(cluster, tmp_path, "n4")
    node.start()
    try:
        assert await node.ended() == 1
    finally:
        node.kill()
    assert "were swapped, mount that of" in node.log_text()
    assert "set node.name to n3" in node.log_text()
    assert "Traceback" not in node.log_text()


@pytest_twisted.ensureDeferred
async def test_a_copy_under_the_same_name_stops_serving_and_the_original_continues(
    cluster: Cluster, tmp_path: Path
) -> None:
    """The copy has another address."""

    async def is_older() -> bool:
        started = (await cluster.members("n3"))["n3"]["started"]
        age = datetime.now(UTC) - datetime.fromisoformat(started)
        return age > timedelta(seconds=2 * TIED_S)

    # Of two processes that start at nearly the same time, either may be the one that stops.
    await until(is_older, "the original is older than the copy")
    copy = copy_of(cluster, tmp_path, "n3")
    cluster.nodes["copy"] = copy
    copy.start()
    try:

        async def refuses() -> bool:
            return "This node serves no more" in copy.log_text()

        await until(refuses, "the copy gives way", 30.0)
        assert (await cluster.ask("copy", "GET", "/readyz")).status == 503
        assert (await cluster.ask("copy", "GET", "/v1/buckets/b/objects/k")).status == 503
        assert "now uses a new vector clock actor" in copy.log_text()
    finally:
        copy.kill()
        del cluster.nodes["copy"]
    await cluster.together()
    assert "This node serves no more" not in cluster["n3"].log_text()
    assert (await cluster.ask("n3", "PUT", "/v1/buckets/b/objects/k", b"2")).status == 200


@pytest_twisted.ensureDeferred
async def test_a_restored_copy_serves_its_only_copies_once_the_operator_decides(
    cluster: Cluster, tmp_path: Path
) -> None:
    node = cluster["n3"]
    paths = [f"/v1/buckets/single/objects/{number}" for number in range(30)]
    assert (await cluster.ask("n1", "PUT", "/v1/buckets/single", b'{"n": 1}')).status == 201
    for path in paths:
        assert (await cluster.ask("n1", "PUT", path, b"only copy")).status == 200
    node.kill()
    shutil.copytree(node.data_dir, tmp_path / "snapshot")
    node.start()
    await cluster.together()
    assert (await cluster.ask("n3", "DELETE", "/v1/buckets/b/objects/k?w=3")).status == 204

    async def is_purged() -> bool:
        pages = [(await cluster.ask(name, "GET", "/metrics")).body for name in cluster.nodes]
        return all(b"\ndynamo_tombstones 0.0" in page for page in pages)

    await until(is_purged, "the tombstone is purged", 30.0)
    # The restore will lose these tombstones, which have no second replica.
    assert (await cluster.ask("n3", "POST", "/v1/background/tombstones/pause")).status == 200
    for path in paths:
        assert (await cluster.ask("n1", "PUT", f"{path}.tmp", b"")).status == 200
        assert (await cluster.ask("n1", "DELETE", f"{path}.tmp")).status == 204
    node.kill()
    shutil.rmtree(node.data_dir)
    (tmp_path / "snapshot").rename(node.data_dir)
    node.start()
    marker = node.data_dir / "keep_records"

    async def waits() -> bool:
        return f"touch {marker}" in node.log_text()

    await until(waits, "n3 asks the operator", 30.0)
    assert (await cluster.ask("n3", "GET", "/readyz")).status == 503
    marker.touch()

    async def serves() -> bool:
        statuses = [(await cluster.ask("n3", "GET", path)).status for path in paths]
        return set(statuses) == {200}

    await until(serves, "n3 serves all files", 30.0)
    assert (await cluster.ask("n3", "GET", "/v1/buckets/b/objects/k")).status == 404
    assert not marker.exists()
