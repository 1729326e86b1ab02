"""No change of versioning makes a mirror erase history, or report it as a missed delete."""

import pytest

from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors import replicator
from dynamo.features.mirrors.rules.null_versions import make_alias
from dynamo.features.mirrors.stored_state import MirrorStateStore
from dynamo.features.versioning import version_changes
from tests.features.backup.conftest import Operator
from tests.features.mirrors.test_delete_order import pass_days, protocol  # noqa: F401
from tests.features.mirrors.test_mirrors import offer
from tests.features.write_table.conftest import backup_folder  # noqa: F401
from tests.support.sites import VERSIONING, make_sites, settle

# ruff: noqa: F811


def set_versioning(site, status):
    document = VERSIONING.replace(b"Enabled", status.encode())
    assert site.ask("PUT", "/box?versioning", document).status == 200


def read_bodies(site):
    return {version[2] for version in site.everything() if len(version) > 2}


def write(site, *bodies, key="log"):
    """Let the mirror send each of these contents. None deletes the file."""
    for body in bodies:
        answer = site.ask("DELETE", f"/box/{key}") if body is None else site.put(key, body)
        assert answer.status < 300
        settle(site)


def require_calm(here, there, mirror, bodies):
    """Check that neither an audit nor a repair finds a fault, or erases anything."""
    here.resume(mirror)
    settle(here)
    assert here.verify(mirror, depth="content") == here.verify(mirror, repair=True) == {}
    (status,) = here.deliveries()
    assert (status["gap_ms"], status["missed_ms"]) == (0, 0)
    assert (there.contents(), read_bodies(there)) == (here.contents(), bodies)


@pytest.fixture
def outage(monkeypatch):
    """Return a list. No mirror reaches its target while it has an element."""
    is_down = []
    find_capabilities = replicator.Replicator.find_capabilities

    async def fail_if_down(self, **options):
        if is_down:
            raise DeliveryFailed("The target is down.", is_down=True)
        return await find_capabilities(self, **options)

    monkeypatch.setattr(replicator.Replicator, "find_capabilities", fail_if_down)
    return is_down


def mirror_to_versioned_target(*, is_versioned_later=False):
    """Return two sites and their mirror. Only the target has the bodies 1 and 3."""
    here, there = make_sites(1, 1)
    there.make_bucket()
    if not is_versioned_later:
        there.keep_versions()
    here.put("log", b"1")
    here.put("report", b"3")
    mirror = here.mirror_to(there)
    settle(here)
    if is_versioned_later:
        there.keep_versions()
        here.cluster.pass_time(replicator.RECHECK_S)
    write(here, b"2")
    here.call("POST", "/v1/buckets/box/move/moved", {"bucket": "box", "key": "report"})
    settle(here)
    write(here, None, key="moved")
    return here, there, mirror


@pytest.mark.parametrize("is_versioned_later", [False, True])
def test_versioning_the_source_keeps_the_history_of_the_target(protocol, is_versioned_later):
    here, there, mirror = mirror_to_versioned_target(is_versioned_later=is_versioned_later)
    history = set(there.history())
    here.keep_versions()
    require_calm(here, there, mirror, {b"1", b"2", b"3"})
    assert set(there.history()) == history
    write(here, b"4")
    require_calm(here, there, mirror, {b"1", b"2", b"3", b"4"})
    assert set(there.history()) > history


def test_history_is_no_missed_delete_after_its_tombstones_are_gone(protocol, outage):
    here, there, mirror = mirror_to_versioned_target()
    pass_days(here, 9)
    here.keep_versions()
    require_calm(here, there, mirror, {b"1", b"2", b"3"})
    write(here, b"4", key="other")
    outage.append(True)
    here.ask("DELETE", "/box/other")
    pass_days(here, 6)
    outage.clear()
    here.cluster.pass_time(30)
    require_calm(here, there, mirror, {b"1", b"2", b"3", b"4"})


def test_a_stored_gap_about_history_ends(protocol, monkeypatch):
    here, there, _ = mirror_to_versioned_target()
    pass_days(here, 9)
    here.keep_versions()
    load_findings = MirrorStateStore.load_findings

    async def load_with_gap(store):
        findings = await load_findings(store)
        findings.gap_keys = ("report",)
        return findings

    monkeypatch.setattr(MirrorStateStore, "load_findings", load_with_gap)
    here.restart()
    settle(here)
    assert read_bodies(there) == {b"1", b"2", b"3"}


def test_suspending_the_source_keeps_what_it_overwrites(protocol):
    here, there = make_sites(1, 1)
    here.put("log", b"1")
    here.keep_versions()
    mirror = here.mirror_to(there)
    write(here, b"2")
    set_versioning(here, "Suspended")
    write(here, b"3", None)
    assert there.contents() == {}
    write(here, b"4")
    require_calm(here, there, mirror, {b"1", b"2", b"3", b"4"})
    here.keep_versions()
    write(here, b"5")
    require_calm(here, there, mirror, {b"1", b"2", b"3", b"4", b"5"})


def test_suspending_the_target_erases_nothing(protocol):
    here, there, mirror = mirror_to_versioned_target(is_versioned_later=True)
    here.keep_versions()
    for status in ("Suspended", "Enabled"):
        set_versioning(there, status)
        here.restart()
        require_calm(here, there, mirror, {b"1", b"2", b"3"})


def test_a_target_that_is_suspended_too_keeps_one_null_version(protocol):
    here, there = make_sites(1, 1)
    there.make_bucket()
    for site in (here, there):
        set_versioning(site, "Suspended")
    mirror = here.mirror_to(there)
    write(here, b"1", b"2")
    require_calm(here, there, mirror, {b"2"})


@pytest.mark.parametrize("status", ["Enabled", "Suspended"])
def test_deleting_null_by_its_id_erases_only_its_own_copy(protocol, status):
    here, there, mirror = mirror_to_versioned_target()
    set_versioning(here, status)
    here.ask("DELETE", "/box/log?versionId=null")
    settle(here)
    assert (there.contents(), read_bodies(there)) == ({}, {b"1", b"3"})
    require_calm(here, there, mirror, {b"1", b"3"})


def test_an_overwritten_null_is_erased_by_its_id_although_versioning_changes(protocol, outage):
    here, there = make_sites(1, 1)
    set_versioning(here, "Suspended")
    mirror = here.mirror_to(there)
    write(here, b"1", b"2")
    outage.append(True)
    here.ask("DELETE", "/box/log?versionId=null")
    here.keep_versions()
    outage.clear()
    settle(here)
    require_calm(here, there, mirror, {b"1"})


def test_a_removal_from_a_versioned_bucket_proves_a_delete_by_id(protocol, monkeypatch):
    monkeypatch.setattr(version_changes, "name_erased_version", lambda tombstone, _: tombstone)
    here, there, mirror = mirror_to_versioned_target()
    here.keep_versions()
    here.ask("DELETE", "/box/log?versionId=null")
    settle(here)
    require_calm(here, there, mirror, {b"1", b"3"})


@pytest.mark.parametrize("body", [None, b"4"])
def test_a_change_that_waits_while_the_source_is_versioned_arrives(protocol, outage, body):
    here, there, mirror = mirror_to_versioned_target(is_versioned_later=True)
    outage.append(True)
    here.ask("PUT" if body else "DELETE", "/box/log", body or b"")
    here.keep_versions()
    outage.clear()
    settle(here)
    assert there.contents() == here.contents()
    require_calm(here, there, mirror, {b"1", b"2", b"3", body} - {None})


def test_a_repair_hides_a_file_whose_plain_delete_was_missed(protocol, outage):
    here, there, mirror = mirror_to_versioned_target()
    outage.append(True)
    here.ask("DELETE", "/box/log")
    pass_days(here, 9)
    here.keep_versions()
    outage.clear()
    here.cluster.pass_time(40)
    assert here.deliveries()[0]["gap_keys"] == ["log"]
    here.verify(mirror, repair=True)
    require_calm(here, there, mirror, {b"1", b"2", b"3"})


@pytest.mark.parametrize("days", [6, 9])
@pytest.mark.parametrize("erases", [False, True])
def test_a_versioned_two_way_mirror_warns_only_after_a_late_delete(outage, days, erases):
    here, there = make_sites(1, 1)
    here.keep_versions()
    old_id = here.put("log", b"1").headers["x-amz-version-id"]
    here.put("log", b"2")
    here.mirror_to(there)
    settle(here)
    there.mirror_to(here)
    settle(here, there)
    outage.append(True)
    if erases:
        here.ask("DELETE", f"/box/log?versionId={old_id}")
    here.put("log", b"3")
    here.cluster.pass_time(3)
    pass_days(here, days)
    outage.clear()
    here.cluster.pass_time(40)
    assert there.contents() == {"log": b"3"}
    assert here.deliveries()[0]["state"] == ("failing" if erases else "current")
    assert there.deliveries()[0]["gap_ms"] == 0


def test_an_upload_after_a_long_pause_raises_no_alarm_in_a_versioned_two_way_mirror():
    here, there = make_sites(1, 1)
    here.keep_versions()
    here.mirror_to(there)
    settle(here)
    there.mirror_to(here)
    settle(here, there)
    here.cluster.wall.jump(6 * 86400)
    here.put("log")
    settle(here, there)
    assert there.contents() == here.contents()


def write_above_a_version(first_body, *, is_deleted=False):
    """Return two sites and their mirror. The source has suspended versioning after one version."""
    here, there = make_sites(1, 1)
    here.keep_versions()
    mirror = here.mirror_to(there)
    write(here, first_body, *[None] * is_deleted)
    set_versioning(here, "Suspended")
    write(here, b"2", b"3")
    return here, there, mirror


def test_history_is_hidden_if_a_delete_by_id_uncovers_a_marker(protocol):
    here, there, mirror = write_above_a_version(b"1", is_deleted=True)
    here.ask("DELETE", "/box/log?versionId=null")
    settle(here)
    assert there.contents() == {}
    require_calm(here, there, mirror, {b"1", b"2"})


@pytest.mark.parametrize("days", [0, 9])
def test_history_that_hides_the_current_version_is_reported(outage, days):
    here, there, mirror = write_above_a_version(b"1")
    outage.append(True)
    here.ask("DELETE", "/box/log?versionId=null")
    pass_days(here, days)
    outage.clear()
    here.cluster.pass_time(90)
    (status,) = here.deliveries()
    assert status["refused_keys"] == ["log"]
    assert here.verify(mirror, repair=True) == {"log": "failed"}
    write(here, b"4")
    require_calm(here, there, mirror, {b"1", b"2", b"4", *[b"3"] * bool(days)})


def test_lost_versions_above_the_current_one_stop_the_mirror():
    here, there, _ = write_above_a_version(b"1")
    snapshot = here.take_snapshot()
    write(here, b"4")
    here.put_back(snapshot)
    here.cluster.pass_time(10)
    assert here.deliveries()[0]["is_stopped"]
    assert read_bodies(there) == {b"1", b"2", b"3", b"4"}


def test_a_marker_hides_history_whose_order_differs_from_its_dates():
    here, there, _ = mirror_to_versioned_target()
    set_versioning(here, "Suspended")
    assert here.ask("DELETE", "/box/log?tagging").status == 204
    settle(here)
    write(here, b"4")
    here.ask("DELETE", "/box/log?versionId=null")
    settle(here)
    assert there.contents() == {}


def test_the_marker_that_hides_history_has_the_date_of_the_delete():
    here, there, _ = mirror_to_versioned_target()
    here.keep_versions()
    pass_days(here, 2)
    here.put("other")
    settle(here)
    here.ask("DELETE", "/box/log?versionId=null")
    settle(here)
    (marker_date,) = there.ask("GET", "/box?versions&prefix=log").texts("DeleteMarker/LastModified")
    (other_date,) = there.ask("GET", "/box?versions&prefix=other").texts("Version/LastModified")
    assert marker_date >= other_date


@pytest.mark.parametrize("saved", [(b"1",), (b"1", b"2")])
def test_a_restored_null_is_served_above_the_history(backup_folder, saved):
    here, there = make_sites(1, 1)
    set_versioning(here, "Suspended")
    mirror = here.mirror_to(there)
    write(here, *saved)
    Operator(here).run(f"make {backup_folder}")
    write(here, b"3")
    Operator(here).run(f"restore {backup_folder} box --overwrite --yes")
    settle(here)
    assert there.contents() == {"log": saved[-1]}
    require_calm(here, there, mirror, {*saved, b"3"})
    here.keep_versions()
    write(here, b"4")
    count = len(there.history())
    require_calm(here, there, mirror, {*saved, b"3", b"4"})
    assert count == len(there.history()) == len(saved) + 3


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_a_conditional_write_is_ordered_above_the_null_that_it_follows(method):
    here, there = make_sites(1, 1)
    set_versioning(here, "Suspended")
    mirror = here.mirror_to(there)
    write(here, b"1", b"2")
    here.keep_versions()
    body = b"3" if method == "PUT" else b""
    condition = {"If-Match": here.get("log").headers["etag"]}
    assert here.ask(method, "/box/log", body, condition).status < 300
    settle(here)
    require_calm(here, there, mirror, {b"1", b"2", body} - {b""})


def test_a_listing_does_not_repeat_an_alias_with_the_position_of_null():
    (site,) = make_sites(1)
    site.keep_versions()
    ids = [make_alias("far", 5), "null"]
    for version_id in ids:
        assert offer(site, version_id=version_id, stamp=5, etag="aa").verdict == "stored"
    assert site.history() == [("file", version_id) for version_id in ids]
    next_page = site.ask("GET", "/box?versions&key-marker=file&version-id-marker=null")
    assert (next_page.status, next_page.texts("Version/VersionId")) == (200, [])
