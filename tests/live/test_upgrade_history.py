"""Upgrades of clusters that were restored, have merged or have set-aside files.

The last release is upgraded node by node, and rolled back. The others are upgraded at once.
"""

import shutil
from itertools import product
from random import Random

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.live.test_upgrade_features import stop
from tests.live.test_upgrade_recovery import BUCKET, delete_and_purge, list_set_aside
from tests.live.test_upgrade_rollback import require, switch, upgrade_at_once
from tests.live.test_upgrade_storage import check, running
from tests.support.processes import ASK_S, ROOT, Cluster, gather, until
from tests.support.releases import BY_NAME, LAST, each_release, old_nodes
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long, each_release(since="0.8.0")]

SETTINGS = {"cluster": {"partitions": 8}, "limits": {"request_timeout": ASK_S}}
STRICT = b'{"conflicts": "latest", "quorum": "strict"}'
SIZES = (10, 1_100_000)


async def store(cluster, name, label):
    """Store a small and a large file through a node. Return the bodies by path."""
    files = {f"{BUCKET}/objects/{label}-{size}": Random(label).randbytes(size) for size in SIZES}
    for path, body in files.items():
        answer = await cluster.ask(name, "PUT", path, body)
        assert answer.status == 200, answer
    return files


async def encode(cluster):
    await require(cluster, "PUT", f"{BUCKET}/code", b'{"code": "2+1", "after_s": 0, "force": true}')

    async def is_coded():
        status = (await cluster.ask("n1", "GET", f"{BUCKET}/code")).json()
        return status.get("coded_bytes") and status.get("waiting_bytes") == 0

    await until(is_coded, "the large files are erasure-coded")


async def wait_for_recovery(cluster):
    async def is_recovered():
        members = [(await cluster.members(name))[name] for name in cluster.nodes]
        return not any(member["refill"] for member in members)

    await cluster.together()
    await cluster.steady()
    await until(is_recovered, "no node is recovering")


async def take_snapshot(cluster, name):
    node = cluster[name]
    await stop(node)
    shutil.copytree(node.data_dir, node.data_dir.with_suffix(".snapshot"))
    node.start()
    await cluster.together()


async def restore_snapshots(cluster, code, *names):
    """Return these nodes to their snapshots, and start them with `code`."""
    nodes = [cluster[name] for name in names]
    await gather(map(stop, nodes))
    for node in nodes:
        shutil.rmtree(node.data_dir)
        node.data_dir.with_suffix(".snapshot").rename(node.data_dir)
        await switch(node, code)
    await wait_for_recovery(cluster)


def list_targets(release):
    return (ROOT, release.code) if release == LAST else (ROOT,)


async def switch_nodes(cluster, release, code, files):
    """Restart the nodes with `code`, and read `files` through each. Then add to them."""
    if release != LAST:
        await upgrade_at_once(cluster)
    for name, node in cluster.nodes.items():
        if release == LAST:
            await switch(node, code)
        await wait_for_recovery(cluster)
        await check(cluster, name, files)
    files |= await store(cluster, "n1", f"added-{len(files)}")
    for name in cluster.nodes:
        await check(cluster, name, files)


@pytest_twisted.ensureDeferred
async def test_a_restored_cluster_keeps_its_erasure_coded_files(tmp_path, release):
    async with running(Cluster(tmp_path, settings=SETTINGS), release.code) as cluster:
        await require(cluster, "PUT", BUCKET, STRICT)
        files = await store(cluster, "n1", "kept")
        deleted_files = await store(cluster, "n1", "deleted")
        await encode(cluster)
        await require(cluster, "PUT", "/v1/snapshot/hold", b'{"seconds": 3600}')
        for path in deleted_files:
            await require(cluster, "DELETE", f"{path}?w=3")
        for name in cluster.nodes:
            await take_snapshot(cluster, name)
            await store(cluster, name, f"after-{name}")
        await restore_snapshots(cluster, release.code, *cluster.nodes)
        await require(cluster, "DELETE", "/v1/snapshot/hold")

        for code in list_targets(release):
            await switch_nodes(cluster, release, code, files)
            for name, path in product(cluster.nodes, deleted_files):
                assert (await cluster.ask(name, "GET", path)).status == 404


@pytest_twisted.ensureDeferred
async def test_a_merged_cluster_keeps_the_files_of_both_sides(tmp_path, release):
    cluster = Cluster(tmp_path, settings=SETTINGS)
    newcomer = cluster.nodes.pop("n3")
    seeds = [node.cluster for node in cluster.nodes.values()]
    for node in cluster.nodes.values():
        node.configure(seeds)
    files = {}

    async def has_all_files():
        answers = [await cluster.ask("n1", "HEAD", f"{path}?r=3") for path in files]
        return all(answer.status == 200 for answer in answers)

    async def consent():
        answer = await cluster.ask("n1", "POST", "/v1/cluster/merge", b'{"keep": "n1"}')
        return answer.status == 202

    async with running(cluster, release.code):
        cluster.nodes["n3"] = newcomer
        newcomer.configure([])
        await switch(newcomer, release.code)
        await cluster.ready("n3")
        for name in ("n1", "n3"):
            assert (await cluster.ask(name, "PUT", BUCKET, STRICT)).status == 201
            files |= await store(cluster, name, name)
        newcomer.configure(seeds)
        await switch(newcomer, release.code)
        if release.is_at_least("0.10.0"):
            await until(consent, "the stores have met, and the operator has merged them")
        await wait_for_recovery(cluster)
        await until(has_all_files, "the buckets have merged")
        await encode(cluster)

        for code in list_targets(release):
            await switch_nodes(cluster, release, code, files)


@old_nodes
@pytest_twisted.ensureDeferred
async def test_set_aside_files_are_restored_after_the_upgrade_or_the_rollback(tmp_path, release):
    """Release 0.7.0 keeps no journal of its deletes, so a restored node sets those files aside."""
    async with running(Cluster(tmp_path, settings=SETTINGS), BY_NAME["0.7.0"].code) as cluster:
        await require(cluster, "PUT", BUCKET, STRICT)
        files = await store(cluster, "n1", "kept")
        groups = {label: await store(cluster, "n1", label) for label in ("upgrade", "rollback")}
        set_aside_paths = {path for group in groups.values() for path in group}

        async def is_replicated():
            return (await cluster.members("n3"))["n3"]["objects"] == len({*files, *set_aside_paths})

        async def is_set_aside():
            return await list_set_aside(cluster, "n3") == set_aside_paths

        await until(is_replicated, "n3 has all files")
        await take_snapshot(cluster, "n3")
        await delete_and_purge(cluster, set_aside_paths)
        for name in ("n1", "n2"):
            await switch(cluster[name], release.code)
            await cluster.together()
        await restore_snapshots(cluster, release.code, "n3")
        await until(is_set_aside, "n3 has set the deleted files aside")
        await wait_for_recovery(cluster)

        for label, code in zip(groups, list_targets(release), strict=False):
            await switch_nodes(cluster, release, code, files)
            assert await list_set_aside(cluster, "n3") == set_aside_paths
            arguments = ("aside", "restore", "n3", "--prefix", f"photos/{label}")
            result = await deferToThread(run_command, *arguments, url=cluster["n1"].url)
            assert result.exit_code == 0, result.output
            files |= groups[label]
            set_aside_paths -= set(groups[label])
            await check(cluster, "n2", files)
