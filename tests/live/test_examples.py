"""Test that the programs in `examples/` work with a real node."""

import os
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.defer import gatherResults
from twisted.internet.threads import deferToThread

from tests.support.processes import ROOT, Cluster

pytestmark = [pytest.mark.live, pytest.mark.long]

CART = "/v1/buckets/carts/objects/alice"


def run_example(name: str, url: str, *arguments: str) -> str:
    """Run an example against a node, and return what it prints."""
    done = subprocess.run(
        [sys.executable, str(ROOT / "examples" / name), *arguments],
        env={**os.environ, "NODE": url},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    return done.stdout.strip() or done.stderr


@pytest_twisted.ensureDeferred
async def test_the_shopping_cart_merges_siblings(tmp_path: Path) -> None:
    """Two clients wrote at the same time, and both items are in the cart."""

    def cart(*arguments: str) -> str:
        return run_example("shopping_cart.py", cluster["n1"].url, *arguments)

    cluster = Cluster(tmp_path, ["n1"], seeds=[])
    try:
        await cluster.start()
        assert await deferToThread(cart, "show") == "The cart is empty."
        read = await cluster.ask("n1", "GET", CART)
        context = {"X-Dynamo-Context": read.headers["x-dynamo-context"]}
        for item in (b'["milk"]', b'["eggs"]'):
            written = await cluster.ask("n1", "PUT", CART, item, headers=context)
            assert written.status == 200
        assert (await cluster.ask("n1", "GET", CART)).status == 409
        assert await deferToThread(cart, "add", "bread") == "bread, eggs, milk"
        assert (await cluster.ask("n1", "GET", CART)).json() == ["bread", "eggs", "milk"]
    finally:
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_follower_resumes_from_its_position(tmp_path, monkeypatch):
    async def follow(bucket):
        return await deferToThread(run_example, "follow.py", cluster["n1"].url, bucket, "0")

    monkeypatch.chdir(tmp_path)
    cluster = Cluster(tmp_path, ["n1"], seeds=[])
    try:
        await cluster.start()
        assert "no bucket named 'carts'" in await follow("carts")
        await cluster.ask("n1", "PUT", "/v1/buckets/carts")
        await cluster.ask("n1", "PUT", CART, b"[]")
        assert await follow("carts") == 'stored "alice"'
        await cluster.ask("n1", "DELETE", CART)
        assert await follow("carts") == 'deleted "alice"'
    finally:
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_the_log_and_the_lock_serve_several_programs_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, names = Cluster(tmp_path, ["n1"], seeds=[]), ("a", "b", "c")
    try:
        await cluster.start()
        url = cluster["n1"].url
        await gatherResults(
            [deferToThread(run_example, "commit_log.py", url, f"{n}1", f"{n}2") for n in names]
        )
        lines = (await deferToThread(run_example, "commit_log.py", url)).splitlines()
        assert sorted(line.split()[1] for line in lines) == ["a1", "a2", "b1", "b2", "c1", "c2"]

        told = await gatherResults([deferToThread(run_example, "lock.py", url, n) for n in names])
        assert sorted(line.split()[-1] for line in told) == ["1.", "2.", "3."]

        monkeypatch.setenv("NODE", url)
        monkeypatch.setenv("LEASE_S", "0")
        lock = runpy.run_path(str(ROOT / "examples/lock.py"))
        slow = await deferToThread(lock["acquire"], "slow")
        assert "token 5" in await deferToThread(run_example, "lock.py", url, "next")
        assert not await deferToThread(lock["write_report"], slow, "outdated")
    finally:
        await cluster.close()
