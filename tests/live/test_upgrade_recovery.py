"""Upgrades with an evicted node, set-aside files and a backup of format 2."""

import json
from datetime import UTC, datetime
from random import Random

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from dynamo.features.backup.table_reader import SEGMENT_STATES_MAX
from tests.live.test_upgrade_features import stop
from tests.live.test_upgrade_rollback import TOKEN, command, require, switch, upgrade_at_once
from tests.live.test_upgrade_storage import backup, check, running
from tests.support.processes import ROOT, Cluster, until
from tests.support.releases import LAST, each_release
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKET = "/v1/buckets/photos"
SIZES = (10, 1_100_000)
METADATA = {"content-type": "image/png", "x-dynamo-meta-owner": "ada"}


async def store_on(cluster, owner, label):
    """Store a small and a large file of which `owner` has a replica. Return the bodies by path."""
    files = {}
    for number in range(100):
        key = f"{label}-{number}"
        if owner in await cluster.replicas("n1", "photos", key):
            path = f"{BUCKET}/objects/{key}"
            files[path] = Random(key).randbytes(SIZES[len(files)])
            await require(cluster, "PUT", f"{path}?w=3", files[path], METADATA)
            if len(files) == len(SIZES):
                return files
    raise AssertionError(f"{owner} owns no keys.")


async def wait_for_evicted(cluster, names):
    async def is_reached():
        views = [(await cluster.ask(name, "GET", "/v1/cluster")).json() for name in cluster.nodes]
        return all((view["evicted"], view["change"]) == (names, None) for view in views)

    await until(is_reached, f"the evicted nodes are {names}")


async def evict_and_delete(cluster, name, paths):
    """Let a node miss deletes and the purge of their tombstones. Return its stopped process."""
    node = cluster.nodes.pop(name)
    await stop(node)
    await wait_for_evicted(cluster, [name])
    await delete_and_purge(cluster, paths)
    return node


async def delete_and_purge(cluster, paths):
    for path in paths:
        await require(cluster, "DELETE", f"{path}?w=3")

    async def is_purged():
        pages = [(await cluster.ask(each, "GET", "/metrics")).body for each in cluster.nodes]
        return all(b"\ndynamo_tombstones 0.0" in page for page in pages)

    await until(is_purged, "the tombstones are purged")


async def readmit(cluster, node, code):
    cluster.nodes[node.name] = node
    await switch(node, code)
    await cluster.together()
    await wait_for_evicted(cluster, [])


async def list_set_aside(cluster, name):
    page = (await require(cluster, "GET", f"/v1/aside?member={name}")).json()
    return {f"{BUCKET}/objects/{file['key']}" for file in page["files"]}


@each_release(since="0.7.0", before="0.8.0")
@pytest_twisted.ensureDeferred
async def test_an_evicted_node_returns_and_set_aside_files_are_restored(tmp_path, release):
    """Release 0.7.0 sets aside all files that were deleted during an eviction."""
    settings = {"cluster": {"partitions": 16}, "repair": {"rebuild_after": "8s"}}
    cluster = Cluster(tmp_path, ("n1", "n2", "n3", "n4"), settings)

    async def is_reported():
        return "dynamo aside restore n4" in await command(cluster, "doctor")

    async with running(cluster, release.code):
        await require(cluster, "PUT", BUCKET, b'{"quorum": "strict"}')
        files = await store_on(cluster, "n3", "kept")
        set_aside_files = await store_on(cluster, "n4", "aside")
        await readmit(cluster, await evict_and_delete(cluster, "n4", set_aside_files), release.code)
        assert await list_set_aside(cluster, "n4") == set(set_aside_files)
        deleted_files = await store_on(cluster, "n3", "deleted")
        evicted_node = await evict_and_delete(cluster, "n3", deleted_files)

        await upgrade_at_once(cluster)
        await wait_for_evicted(cluster, ["n3"])
        assert await list_set_aside(cluster, "n4") == set(set_aside_files)
        for name in cluster.nodes:
            files |= await store_on(cluster, name, f"after-{name}")
        await until(is_reported, "the set-aside files are reported")
        assert "set aside" in await command(cluster, "status")

        await readmit(cluster, evicted_node, ROOT)
        for path in (*set_aside_files, *deleted_files):
            assert (await cluster.ask("n3", "GET", f"{path}?r=3")).status == 404

        result = await deferToThread(run_command, "aside", "restore", "n4", url=cluster["n1"].url)
        assert result.exit_code == 0, result.output
        assert await list_set_aside(cluster, "n4") == set()
        for name in cluster.nodes:
            await check(cluster, name, files | set_aside_files)
        for path in set_aside_files:
            assert METADATA.items() <= (await require(cluster, "GET", path)).headers.items()


@each_release(since="0.7.0")
@pytest_twisted.ensureDeferred
async def test_a_backup_of_format_2_is_continued_and_keeps_its_revocations(tmp_path, release):
    settings = {"access": "keys", "cluster": {"partitions": 8, "admin_token": TOKEN}}
    folder = tmp_path / "backup"
    path = f"{BUCKET}/objects/key"

    async def run_backup(code, cluster, subcommand, *options):
        url = cluster["n1"].url
        await backup(code, subcommand, folder, url, *options, DYNAMO_ADMIN_TOKEN=TOKEN)

    async def make_key(cluster, key_id):
        fields = {"id": key_id, "secret": "a-long-secret", "create_buckets": True}
        await require(cluster, "POST", "/v1/keys", json.dumps(fields).encode())
        return {"Authorization": f"Bearer {key_id}.a-long-secret"}

    async with running(Cluster(tmp_path, ["n1"], settings, token=TOKEN), release.code) as cluster:
        owner = await make_key(cluster, "owner")
        revoked_key = await make_key(cluster, "revoked")
        await require(cluster, "PUT", BUCKET, None, owner)
        await require(cluster, "PUT", path, b"content", owner)
        await require(cluster, "GET", "/v1/buckets", None, revoked_key)
        await run_backup(release.code, cluster, "make")
        before_revocation = datetime.now(UTC).isoformat(timespec="milliseconds")
        await require(cluster, "DELETE", "/v1/keys/revoked")
        for number in range(SEGMENT_STATES_MAX):  # With fewer revocations, the format stays 1.
            await make_key(cluster, f"job{number}")
            await require(cluster, "DELETE", f"/v1/keys/job{number}")
        await run_backup(release.code, cluster, "make")
        assert json.loads((folder / "backup.json").read_text())["format"] == 2

        (tmp_path / "new").mkdir()
        async with running(Cluster(tmp_path / "new", ["n1"], settings, token=TOKEN), ROOT) as new:
            await run_backup(ROOT, new, "restore", "--as-of", before_revocation)
            assert (await require(new, "GET", path, None, owner)).body == b"content"
            assert (await new.ask("n1", "GET", "/v1/buckets", None, revoked_key)).status == 403

        await switch(cluster["n1"], ROOT)
        await cluster.together()
        await run_backup(ROOT, cluster, "make")
        await run_backup(ROOT, cluster, "check")
        if release == LAST:
            await run_backup(LAST.code, cluster, "check")
