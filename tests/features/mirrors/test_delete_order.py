"""A mirror applies no delete before an earlier write, so a renamed file is always on the target."""

import re

import msgspec
import pytest
from blake3 import blake3

from dynamo.api.deliveries import DeliveryStatus
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors import replicator
from dynamo.features.mirrors.rules.audit_findings import AuditFindings
from dynamo.features.mirrors.rules.configuration import MirrorRule, mirrors_of, replace_mirrors
from dynamo.features.mirrors.rules.problems import describe_gap, mirror_problems
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient
from dynamo.features.mirrors.sender import MirrorSender
from dynamo.features.mirrors.stored_state import MirrorStateStore
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import VERSIONING
from tests.support.cluster import API_PORT, body_of
from tests.support.s3 import BUCKET
from tests.support.sites import make_sites, settle

SIZE = 20_000
NAMES = "012"


@pytest.fixture(params=["native", "s3"])
def protocol(request, monkeypatch):
    if request.param == "s3":
        monkeypatch.setattr(replicator, "RESOURCE", "unknown")


def mirror_files(*sizes, has_versions=False):
    """Return two sites that have the folder `a`, and the id of their slow mirror."""
    here, there = make_sites(*sizes or (1, 1))
    if has_versions:
        here.keep_versions()
    for name in NAMES:
        here.put(f"a/{name}", name.encode() * SIZE)
    mirror = here.mirror_to(there, limit=SIZE)
    settle(here)
    return here, there, mirror


def rename(site, old, new):
    for name in NAMES:
        source = {"bucket": BUCKET, "key": f"{old}/{name}"}
        site.call("POST", f"/v1/buckets/{BUCKET}/move/{new}/{name}", source)


def list_keys(site):
    return site.ask("GET", f"/{BUCKET}").texts("Contents/Key")


def watch(there, folder, each_step=lambda: None):
    """Let time pass until the files are only in `folder`. None may be missing meanwhile."""
    for _ in range(300):
        keys = [key for key in list_keys(there) if "/" in key]
        assert {key[-1] for key in keys} == set(NAMES)
        if keys == [f"{folder}/{name}" for name in NAMES]:
            return
        each_step()
        there.cluster.pass_time(0.3)
    raise AssertionError(keys)


@pytest.mark.parametrize("has_versions", [False, True])
def test_files_that_are_renamed_twice_are_never_missing(protocol, has_versions):
    here, there, _ = mirror_files(has_versions=has_versions)
    rename(here, "a", "b")
    here.cluster.pass_time(0.7)
    rename(here, "b", "c")
    watch(there, "c")
    settle(here)


@pytest.mark.long
def test_the_order_survives_the_loss_of_each_sender():
    here, there, _ = mirror_files(3, 1)
    rename(here, "a", "b")
    here.cluster.pass_time(1.8)
    here.cluster.nodes[here.deliveries()[0]["member"]].kill()
    watch(there, "b")


@pytest.mark.long
def test_a_change_that_was_queued_before_the_rename_deletes_nothing(protocol):
    here, there, _ = mirror_files()
    there.cluster.up[0].kill()
    for name in NAMES:
        here.put(f"a/{name}", name.encode() * (SIZE + 1))
    here.cluster.pass_time(2)
    rename(here, "a", "b")
    here.cluster.pass_time(90)
    there.restart()
    watch(there, "b")


@pytest.mark.long
def test_a_target_without_a_quorum_gets_the_writes_first_when_it_returns(protocol):
    here, there, _ = mirror_files(1, 3)
    for name in there.names[1:]:
        there.cluster.nodes[name].kill()
    rename(here, "a", "b")
    here.cluster.pass_time(100)
    for name in there.names[1:]:
        there.cluster.start(name, there.names[0])
    there.cluster.until(there.cluster.whole, "the nodes are back")
    watch(there, "b")


@pytest.mark.long
def test_steady_writes_and_deletes_starve_no_delete(protocol):
    here, there, _ = mirror_files()
    numbers = iter(range(1000))

    def change():
        number = next(numbers)
        here.put(f"other{number}", bytes(SIZE // 2))
        here.ask("DELETE", f"/{BUCKET}/other{number - 3}")

    rename(here, "a", "b")
    watch(there, "b", change)


@pytest.mark.parametrize("is_down", [False, True], ids=["refused", "full"])
def test_a_write_that_always_fails_is_reported_and_blocks_no_delete(monkeypatch, is_down):
    monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    here, there, _ = mirror_files()
    request = RemoteBucketClient.request

    async def refuse(client, method, key="", *args, **more):
        if key == "bad":
            raise DeliveryFailed("The target returned an error.", is_down=is_down)
        return await request(client, method, key, *args, **more)

    monkeypatch.setattr(RemoteBucketClient, "request", refuse)
    here.put("bad")
    here.ask("DELETE", f"/{BUCKET}/a/0")
    here.cluster.pass_time(40 if is_down else 5)
    (status,) = here.deliveries()
    assert list_keys(there) == ["a/1", "a/2"]
    assert (status["state"], status["refused_keys"]) == (
        ("failing", []) if is_down else ("sending", ["bad"])
    )


def test_a_refused_version_does_not_keep_its_deleted_file_visible(monkeypatch):
    monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    here, there, _ = mirror_files(has_versions=True)
    request = RemoteBucketClient.request

    async def refuse(client, method, *args, **more):
        if method == "PUT":
            raise DeliveryFailed("The target is full.")
        return await request(client, method, *args, **more)

    with monkeypatch.context() as patch:
        patch.setattr(RemoteBucketClient, "request", refuse)
        here.put("a/0", b"second")
        here.ask("DELETE", f"/{BUCKET}/a/0")
        here.cluster.pass_time(30)
        assert list_keys(there) == ["a/1", "a/2"]
        assert len(there.history()) == len(NAMES) + 1
        assert here.deliveries()[0]["refused_keys"] == ["a/0"]
    here.cluster.pass_time(120)
    settle(here)
    assert (list_keys(there), len(there.history())) == (["a/1", "a/2"], len(here.history()))


@pytest.mark.parametrize("has_versions", [False, True])
def test_renaming_a_corrupt_file_does_not_erase_its_last_intact_copy(protocol, has_versions):
    here, there = make_sites(1, 1)
    if has_versions:
        here.keep_versions()
    content = body_of(300_000)
    here.put("a/0", content)
    here.mirror_to(there)
    settle(here)
    here.cluster.up[0].rot(blake3(content).digest())
    here.call("POST", f"/v1/buckets/{BUCKET}/move/b/0", {"bucket": BUCKET, "key": "a/0"})
    here.cluster.pass_time(60)
    (status,) = here.deliveries()
    assert there.get("a/0").body == content
    assert "The source cannot read this file" in status["last_error"]
    if has_versions:
        here.ask("DELETE", f"/{BUCKET}/b/0")
    else:
        here.put("b/0", content)
    here.cluster.pass_time(30)
    assert list_keys(there) == list_keys(here)


def damage_unsent_version(here):
    """Store a version of `b` that the source cannot read, delete `a`, and return the version id."""
    content = body_of(300_000)
    here.put("b", content)
    here.cluster.up[0].rot(blake3(content).digest())
    here.ask("DELETE", f"/{BUCKET}/a")
    here.cluster.pass_time(30)
    return dict(here.history())["b"]


def test_only_a_damaged_current_version_holds_deletes_back(protocol):
    here, there = make_sites(1, 1)
    here.keep_versions()
    here.put("a")
    mirror = here.mirror_to(there)
    settle(here)
    version_id = damage_unsent_version(here)
    (status,) = here.deliveries()
    assert (list_keys(there), status["waiting_deletes"]) == (["a"], 1)
    assert status["deletes_wait_for"] == [f"b (version {version_id})"]

    here.put("b", b"intact")
    here.cluster.pass_time(10)
    copied_versions = there.history()
    here.cluster.pass_time(40)
    (status,) = here.deliveries()
    assert (there.contents(), there.history()) == ({"b": b"intact"}, copied_versions)
    assert (status["waiting_deletes"], status["deletes_wait_for"]) == (0, [])
    assert f"dynamo rm --version {version_id}" in status["last_error"]

    assert here.verify(mirror, repair=True)["b"] == "failed"
    here.ask("DELETE", f"/{BUCKET}/b?versionId={version_id}")
    assert "b" not in here.verify(mirror, repair=True)
    settle(here)


def pass_days(site, days):
    for _ in range(days // 3):
        site.cluster.wall.jump(3 * 86400)
        site.cluster.pass_time(8)


def test_a_gap_is_reported_until_a_repair_closes_it(protocol):
    here, there = make_sites(1, 1)
    here.put("a")
    mirror = here.mirror_to(there)
    settle(here)
    damage_unsent_version(here)
    pass_days(here, 9)
    here.put("b", b"intact")
    here.cluster.pass_time(10)
    here.resume(mirror)
    here.restart()
    pass_days(here, 3)
    (status,) = here.deliveries()
    assert (status["state"], status["gap_keys"], list_keys(there)) == ("failing", ["a"], ["a", "b"])
    metrics = here.ask("GET", "/metrics", port=API_PORT).body.decode()
    assert re.search(r"^dynamo_delivery_gaps\{.*\} 1", metrics, re.MULTILINE)
    here.verify(mirror, repair=True)
    here.resume(mirror)
    settle(here)
    assert (here.deliveries()[0]["gap_ms"], list_keys(there)) == (0, ["b"])


def test_copies_that_were_kept_on_purpose_are_no_gap(protocol):
    here, there = make_sites(1, 1)
    here.put("a")
    here.mirror_to(there, deletes=False)
    settle(here)
    here.ask("DELETE", f"/{BUCKET}/a")
    here.cluster.pass_time(3)
    here.mirror_to(there, deletes=True)
    settle(here)
    pass_days(here, 12)
    here.restart()
    settle(here)
    assert (here.deliveries()[0]["gap_ms"], list_keys(there)) == (0, ["a"])


@pytest.mark.parametrize("has_write", [False, True])
def test_kept_copies_are_no_gap_after_a_long_outage_without_deletes(protocol, has_write):
    here, there = make_sites(1, 1)
    here.put("a")
    here.mirror_to(there, deletes=False)
    settle(here)
    here.ask("DELETE", f"/{BUCKET}/a")
    here.cluster.pass_time(3)
    here.mirror_to(there, deletes=True)
    settle(here)
    here.cluster.wall.jump(9 * 86400)
    if has_write:
        here.put("b")
    here.cluster.pass_time(20)
    here.restart()
    settle(here)
    assert (here.deliveries()[0]["gap_ms"], list_keys(there)[0]) == (0, "a")


def test_a_late_delete_of_a_copy_from_before_the_rule_is_a_gap(protocol):
    here, there = make_sites(1, 1)
    here.put("a")
    here.mirror_to(there, deletes=False)
    settle(here)
    here.cluster.pass_time(3)
    here.mirror_to(there, deletes=True)
    settle(here)
    damage_unsent_version(here)
    pass_days(here, 9)
    here.put("b", b"intact")
    here.cluster.pass_time(20)
    assert (here.deliveries()[0]["gap_keys"], list_keys(there)) == (["a"], ["a", "b"])


@pytest.mark.parametrize("is_late", [False, True])
def test_a_lag_from_before_the_upgrade_is_a_gap(protocol, monkeypatch, is_late):
    save = MirrorStateStore.save_findings

    async def save_as_release_0_12(store, findings: AuditFindings):
        old_fields = {"on_time_ms": 0, "late_delete_ms": 0, "gap_keys": ()}
        await save(store, msgspec.structs.replace(findings, **old_fields))

    here, there = make_sites(1, 1)
    with monkeypatch.context() as patch:
        patch.setattr(MirrorStateStore, "save_findings", save_as_release_0_12)
        here.put("a")
        here.mirror_to(there, deletes=False)
        settle(here)
        if not is_late:
            here.ask("DELETE", f"/{BUCKET}/a")
        here.cluster.pass_time(3)
        here.mirror_to(there, deletes=True)
        settle(here)
        if is_late:
            damage_unsent_version(here)
        pass_days(here, 9)
    here.restart()
    here.cluster.pass_time(10)
    here.put("b", b"intact")
    here.cluster.pass_time(30)
    assert (here.deliveries()[0]["gap_keys"], list_keys(there)) == (["a"] * is_late, ["a", "b"])


@pytest.mark.parametrize(("age_hours", "gap_keys"), [(1, ["a"]), (48, [])])
def test_only_a_recent_gap_from_before_the_upgrade_counts(monkeypatch, age_hours, gap_keys):
    save, track_lag = MirrorStateStore.save_findings, MirrorSender.track_lag

    async def save_as_release_0_12(store, findings: AuditFindings):
        await save(store, msgspec.structs.replace(findings, on_time_ms=0))

    here, there = make_sites(1, 1)
    with monkeypatch.context() as patch:
        patch.setattr(MirrorStateStore, "save_findings", save_as_release_0_12)
        here.put("a")
        here.mirror_to(there, deletes=False)
        settle(here)
        here.ask("DELETE", f"/{BUCKET}/a")
        here.cluster.pass_time(3)
        here.mirror_to(there, deletes=True)
        settle(here)
        pass_days(here, 9)
    gap_ms = here.cluster.wall_ms() - age_hours * 3_600_000

    async def track_with_stored_gap(sender, status):
        await track_lag(sender, msgspec.structs.replace(status, gap_ms=gap_ms))

    monkeypatch.setattr(MirrorSender, "track_lag", track_with_stored_gap)
    here.restart()
    here.cluster.pass_time(40)
    assert (here.deliveries()[0]["gap_keys"], list_keys(there)) == (gap_keys, ["a"])


def test_the_advice_for_a_gap_without_surplus_copies_names_both_sides():
    status = DeliveryStatus(bucket="b", kind="copy", target="t", id="d", state="failing", gap_ms=1)
    (problem,) = mirror_problems([status], 1.0)
    assert "back on both sides" in describe_gap(status)
    assert "back on both sides" in str(problem)
    assert "both sides" not in describe_gap(msgspec.structs.replace(status, gap_keys=("a",)))


def test_a_late_write_is_no_gap_if_the_target_has_a_mirror():
    here, there = make_sites(1, 1)
    here.mirror_to(there)
    there.mirror_to(here)
    settle(here, there)
    here.cluster.wall.jump(6 * 86400)
    here.put("a")
    here.cluster.pass_time(8)
    settle(here, there)
    assert (here.deliveries()[0]["gap_ms"], list_keys(there)) == (0, ["a"])


def test_a_late_delete_is_reported_although_its_file_is_back_before_it_is_sent(monkeypatch):
    here, there = make_sites(1, 1)
    here.mirror_to(there)
    there.mirror_to(here)
    there.put("a")
    settle(here, there)

    async def fail(*_, **__):
        raise DeliveryFailed("The target is down.", is_down=True)

    with monkeypatch.context() as patch:
        patch.setattr(replicator.Replicator, "find_capabilities", fail)
        here.ask("DELETE", f"/{BUCKET}/a")
        here.cluster.pass_time(3)
        pass_days(here, 9)
        here.restart()
        here.cluster.pass_time(20)
        here.put("a")
        here.cluster.pass_time(3)
    here.cluster.pass_time(90)
    (status,) = here.deliveries()
    assert (status["state"], "both sides" in status["last_error"]) == ("failing", True)


def test_a_two_way_mirror_with_nothing_to_send_has_no_gap_after_a_long_pause():
    here, there = make_sites(1, 1)
    here.put("a")
    here.mirror_to(there)
    there.mirror_to(here)
    settle(here, there)
    here.cluster.wall.jump(9 * 86400)
    here.cluster.pass_time(8)
    settle(here, there)
    assert [site.deliveries()[0]["gap_ms"] for site in (here, there)] == [0, 0]


@pytest.fixture
def small_pages(monkeypatch):
    for module in ("s3_client.listing", "mirrors.paired_listing"):
        monkeypatch.setattr(f"dynamo.features.{module}.PAGE_SIZE", 2)


@pytest.mark.long
def test_the_audit_of_a_rolled_back_target_copies_first(protocol, small_pages):
    here, there, _ = mirror_files()
    snapshot = there.take_snapshot()
    rename(here, "a", "b")
    settle(here)
    there.put_back(snapshot)
    watch(there, "b")


def test_a_repair_copies_all_pages_before_it_deletes(protocol, small_pages):
    here, there, mirror = mirror_files()
    there.ask("DELETE", f"/{BUCKET}/a/0")
    for name in NAMES:
        there.put(f"0/{name}")
    path = f"/v1/buckets/{BUCKET}/mirrors/{mirror}/verify"
    after, file_count, repaired = "", 0, []
    while after is not None:
        page = here.call("POST", path, {"after": after, "repair": True})
        after, file_count = page["next"], file_count + page["files"]
        repaired += [each["key"] for each in page["differences"] if each["mended"]]
        assert {key[-1] for key in list_keys(there)} == set(NAMES)
    assert (file_count, sorted(repaired)) == (6, ["0/0", "0/1", "0/2", "a/0"])


@pytest.mark.parametrize("new_name", ["0/9", "z/9"])
def test_a_repair_keeps_the_last_intact_copy_of_a_renamed_file(protocol, small_pages, new_name):
    here, there, mirror = mirror_files()
    content = body_of(300_000)
    here.put("a/9", content)
    settle(here)
    here.cluster.up[0].rot(blake3(content).digest())
    here.call("POST", f"/v1/buckets/{BUCKET}/move/{new_name}", {"bucket": BUCKET, "key": "a/9"})
    path = f"/v1/buckets/{BUCKET}/mirrors/{mirror}/verify"
    after, differences = "", []
    while after is not None:
        page = here.call("POST", path, {"after": after, "repair": True})
        after = page["next"]
        differences += [(each["key"], each["difference"]) for each in page["differences"]]
    assert differences == [(new_name, "failed")]
    assert there.get("a/9").body == content


@pytest.mark.parametrize(("versioning", "since_ms"), [("", 1000), ("Enabled", 2000)])
def test_markers_and_all_are_the_same_rule_for_deletes_without_versioning(versioning, since_ms):
    properties = BucketProperties().with_documents(1, {VERSIONING: versioning})
    rule = MirrorRule(id="rule", remote="far", bucket=BUCKET)
    for now_ms, deletes in ((1000, "all"), (2000, "markers")):
        documents = replace_mirrors(properties, [rule.with_deletes(deletes)], now_ms)
        properties = properties.with_documents(now_ms, documents)
    assert mirrors_of(properties)[0].deletes_since_ms == since_ms
