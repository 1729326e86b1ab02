"""This release opens the data directories and the backup that each earlier release has written.

The clocks continue from the time of the archive, so nothing in it expires. The node n3, which has
missed writes and a delete, starts late.
"""

import hashlib
import re
import time
from functools import cache
from types import SimpleNamespace

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from dynamo.cli.support.session import Timing
from tests.live.archives.contents import (
    CART,
    CODED,
    COUNTER,
    HUGE,
    INTERRUPTED,
    MIB,
    MIGRATING,
    SET_ASIDE,
    SIZES,
    UNDELIVERED,
    make_body,
)
from tests.live.archives.deployment import ADMIN, PASSPHRASE, Deployment, continue_clocks
from tests.live.archives.packing import unpack
from tests.live.archives.responses import list_facts
from tests.support.processes import ROOT, until
from tests.support.releases import RELEASES, each_release
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

UNSTABLE = r"/(context|exact):|/(objects|bytes): \w+$"
"""A context is opaque, and the size of a bucket is an estimate."""
UNSTABLE_IN_RESTORE = rf"{UNSTABLE}|/versions/\d+/(id|node|clock)\b"
"""A restore writes each sibling anew."""
FEW_REPLICAS = r"/v1/buckets/(one|huge|pairs)/objects"
"""The files of these buckets may have no quorum without n3."""


async def check_responses(store, exchanges, changing=UNSTABLE):
    assert exchanges
    for each in exchanges:
        facts = list_facts(await store.send("GET", each.path, None, each.headers, each.user))
        expected = {fact for fact in each.facts if not re.match(changing, fact)}
        assert expected - set(facts) == set(), f"{each.user} gets {facts} for {each.path}"


async def serve_without_n3(store, exchanges):
    """Each response is the recorded one, unless the request lacks its quorum and is refused."""
    for name in ("n1", "n2"):
        store.cluster[name].start()
    await store.cluster.together("n1", "n2")
    await store.wait_for_disks("n1")
    for each in exchanges:
        if re.match(FEW_REPLICAS, each.path):
            answer = await store.send("GET", each.path, None, each.headers, each.user)
            if answer.status == 503:
                continue
        await check_responses(store, [each])


async def run(store, *arguments):
    home = str(store.entry.conf.parent / "home")
    variables = {
        "DYNAMO_ADMIN_TOKEN": ADMIN,
        "DYNAMO_BACKUP_PASSPHRASE": PASSPHRASE,
        "XDG_CONFIG_HOME": home,
        "XDG_STATE_HOME": home,
    }
    clock = SimpleNamespace(
        timing=Timing(time.monotonic, time.sleep, lambda: store.wall_ms() / 1000)
    )
    result = await deferToThread(
        run_command, *arguments, url=store.entry.url, time=clock, env=variables
    )
    assert result.exit_code == 0, result.output


async def wait_for_redundancy(store):
    async def is_settled():
        return (await store.administer("GET", "/v1/redundancy"))["settled"]

    await until(is_settled, "all replicas and fragments are accounted for")


async def check_file(store, path, body):
    assert (await store.require("GET", path)).body == body


async def check_logins(store):
    assert await store.log_in("ann")
    assert not await store.log_in("eve")


async def resolve_siblings(deployment):
    context = {"X-Dynamo-Context": deployment.manifest.tokens["context"]}
    await deployment.main.require("PUT", CART, b"milk and eggs", context)
    await check_file(deployment.main, CART, b"milk and eggs")


async def complete_upload(deployment):
    tokens = deployment.manifest.tokens
    await deployment.main.require("POST", tokens["upload"], tokens["completion"].encode())
    await check_file(deployment.main, "/site/upload", make_body(SIZES["chunk"]))


async def write_conditionally(deployment):
    unchanged = {"If-Match": deployment.manifest.tokens["etag"]}
    for condition, status in (({"If-None-Match": "*"}, 412), (unchanged, 200), (unchanged, 412)):
        assert (await deployment.main.send("PUT", COUNTER, b"2", condition)).status == status
    for path in INTERRUPTED:
        answer = await deployment.main.send("PUT", path, b"again", {"If-None-Match": "*"})
        await check_file(deployment.main, path, {200: b"again", 412: b"interrupted"}[answer.status])


async def continue_feed(deployment):
    keys, page = set(), {"more": True, "next": deployment.manifest.tokens["position"]}
    while page["more"]:
        path = f"/v1/buckets/events/changes?after={page['next']}"
        page = (await deployment.main.require("GET", path)).json()
        keys |= {change["key"] for change in page["changes"]}
    assert keys == set(UNDELIVERED)
    await deployment.wait_for_deliveries(UNDELIVERED)


async def undelete_bucket(deployment):
    await deployment.main.administer("POST", "/v1/deleted-buckets/retained/undelete")
    await check_file(deployment.main, "/retained/file", b"content")


async def restore_set_aside_file(deployment):
    await run(deployment.main, "aside", "restore", "n3", "--yes")
    await check_file(deployment.main, SET_ASIDE, make_body(SIZES["chunk"]))


async def finish_migration(deployment):
    assert (
        await deployment.main.send("DELETE", MIGRATING, user="writer")
    ).code == "bucket_migrating"
    assert (await deployment.mirror.ask("far", "PUT", f"{MIGRATING}-last", b"last")).status == 200
    await deployment.migrate(ROOT, "migrating", "--finish", "--yes")
    assert (
        await deployment.main.require("GET", f"{MIGRATING}-last", user="writer")
    ).body == b"last"
    await deployment.main.require("DELETE", MIGRATING, user="writer")


async def restore_and_continue_backup(deployment):
    folder, spare = str(deployment.folder / "backup"), deployment.spare
    await spare.cluster.start()
    await run(spare, "backup", "restore", folder, "--active")
    await check_responses(spare, deployment.manifest.backed_up, UNSTABLE_IN_RESTORE)
    if deployment.has("0.6.0"):
        await check_logins(spare)
        await check_logins(deployment.main)
    spare.entry.kill()
    for subcommand in ("make", "check"):
        await run(deployment.main, "backup", subcommand, folder)


async def read_without_a_fragment(deployment):
    deployment.main.cluster["n3"].kill()
    await check_file(deployment.main, CODED, make_body(3 * MIB))


STEPS = (
    ("first", resolve_siblings),
    ("0.1.0", complete_upload),
    ("0.2.0", write_conditionally),
    ("0.3.0", continue_feed),
    ("0.5.0", undelete_bucket),
    ("0.7.0", restore_set_aside_file),
    ("0.13.0", finish_migration),
    ("0.4.0", restore_and_continue_backup),
    ("0.4.0", read_without_a_fragment),
)


@each_release(in_ci=RELEASES)
@pytest_twisted.ensureDeferred
async def test_all_stored_data_is_read_and_unfinished_work_continues(
    tmp_path, monkeypatch, release
):
    monkeypatch.setattr(hashlib, "scrypt", cache(hashlib.scrypt))  # For three backup commands.
    manifest = unpack(release.name, tmp_path)
    deployment = Deployment(release, tmp_path, manifest)
    store = deployment.main

    async with deployment.reserved():
        continue_clocks(deployment.nodes, manifest)
        if deployment.has("0.3.0"):
            await deployment.mirror.start()
        await serve_without_n3(store, manifest.stored)
        store.cluster["n3"].start()
        await store.wait_for_members()
        await store.cluster.no_hints()
        await wait_for_redundancy(store)
        await check_responses(store, manifest.stored)
        await store.require("DELETE", HUGE)  # The scrub and the backup would take seconds for it.
        for name in store.cluster.nodes:
            await run(store, "scrub", name)
        for since, step in STEPS:
            if deployment.has(since):
                await step(deployment)
