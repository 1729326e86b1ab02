"""A mirror serves the source's current version, or its verification fails."""

import pytest
from click.testing import CliRunner

from dynamo.api.mirrors import VerifiedPage
from dynamo.cli.mirrors.verify_report import VerificationTotals
from dynamo.cli.root import root
from dynamo.features.mirrors import replicator
from tests.features.backup.conftest import Operator
from tests.support.cluster import API_PORT
from tests.support.replies import build
from tests.support.sites import make_sites, settle

each_protocol = pytest.mark.parametrize("is_native", [True, False])


def make_pair(monkeypatch, is_native):
    if not is_native:
        monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    return make_sites(1, 1)


@pytest.mark.long
@each_protocol
@pytest.mark.parametrize("change", ["none", "conditional write", "move"])
def test_a_retained_version_is_not_served_unnoticed(monkeypatch, is_native, change):
    here, there = make_pair(monkeypatch, is_native)
    here.keep_versions()
    mirror = here.mirror_to(there, deletes="markers")
    etag = here.put("k", b"base").headers["etag"]
    erased_id = here.put("k", b"erased").headers["x-amz-version-id"]
    settle(here)
    here.ask("DELETE", f"/box/k?versionId={erased_id}")
    if change == "conditional write":
        here.put("k", b"later", if_match=etag)
    elif change == "move":
        here.call("POST", "/v1/buckets/box/move/moved", {"bucket": "box", "key": "k"})
    settle(here)
    if is_native:
        for options in ({"depth": "listing"}, {"repair": True}, {}):
            assert here.verify(mirror, **options) == {"k": "different"}
        totals = VerificationTotals()
        page = here.call("POST", f"/v1/buckets/box/mirrors/{mirror}/verify", {})
        totals.add_page(build(VerifiedPage, page))
        advice = totals.format_summary(has_read=False, has_repaired=False)
        assert "Erase that version on the target" in advice
        assert "--repair" not in advice
        here.ask("DELETE" if change == "move" else "PUT", "/box/k")
        settle(here)
        assert ("k", erased_id) in there.history()
    assert there.contents() == here.contents()
    assert here.verify(mirror) == {}


@each_protocol
def test_a_conditional_write_follows_the_null_version(monkeypatch, is_native):
    here, there = make_pair(monkeypatch, is_native)
    etag = here.put("k", b"null").headers["etag"]
    here.keep_versions()
    here.put("k", b"later", if_match=etag)
    here.mirror_to(there)
    settle(here)
    assert there.contents() == {"k": b"later"}


@each_protocol
def test_fetched_versions_do_not_hide_a_later_conditional_write(monkeypatch, is_native):
    here, there = make_pair(monkeypatch, is_native)
    here.keep_versions()
    etag = here.put("k", b"base").headers["etag"]
    mirror = here.mirror_to(there)
    settle(here)
    snapshot = here.take_snapshot()
    here.put("k", b"lost too", if_match=here.put("k", b"lost").headers["etag"])
    settle(here)
    here.put_back(snapshot)
    here.put("k", b"later", if_match=etag)
    here.cluster.pass_time(5)
    here.resume(mirror, "fetch")
    settle(here)
    assert here.get("k").body == there.get("k").body == b"later"
    bodies = [body for _, _, body, _ in here.everything()]
    assert sorted(bodies) == [b"base", b"later", b"lost", b"lost too"]


@each_protocol
@pytest.mark.parametrize("has_versions", [False, True])
def test_a_file_that_was_stored_through_rest_is_fetched(monkeypatch, is_native, has_versions):
    here, there = make_pair(monkeypatch, is_native)
    if has_versions:
        here.keep_versions()
    mirror = here.mirror_to(there)
    settle(here)
    assert there.ask("PUT", "/v1/buckets/box/objects/k", b"rest", port=API_PORT).status == 200
    here.cluster.pass_time(5)
    here.resume(mirror, "fetch")
    settle(here)
    assert here.contents() == there.contents() == {"k": b"rest"}
    # An S3 target gets the fetched version under a new id, and keeps its own too.
    assert here.verify(mirror) == ({"k": "extra"} if has_versions and not is_native else {})


def test_wait_names_a_target_that_serves_its_own_version_after_a_fetch():
    here, there = make_sites(1, 1)
    here.keep_versions()
    etag = here.put("k", b"base").headers["etag"]
    mirror = here.mirror_to(there)
    settle(here)
    there.put("k", b"at the target")
    here.cluster.pass_time(5)
    here.put("k", b"at the source", if_match=etag)
    settle(here)
    operator = Operator(here)
    operator.timing = operator.timing._replace(sleep=here.cluster.pass_time)

    def run(words):
        result = CliRunner().invoke(root, ["mirror", *words.split()], obj=operator)
        assert result.exit_code == 0, result.output
        return result.output

    assert "Then run `dynamo mirror verify`" in run("resume box --fetch --yes")
    assert f"for example in k. Run `dynamo mirror verify box {mirror}`" in run("wait box")
    run(f"verify box {mirror} --repair --yes")
    assert run("wait box") == "All files are copied.\n"
    assert sorted(there.contents().values()) == [b"at the source", b"at the target"]


@pytest.mark.parametrize("is_source_rest", [False, True])
def test_a_listing_reveals_other_content_of_the_same_size(is_source_rest):
    here, there = make_sites(1, 1)
    mirror = here.mirror_to(there)
    for site, is_rest, data in ((here, is_source_rest, b"old"), (there, True, b"new")):
        if is_rest:
            site.ask("PUT", "/v1/buckets/box/objects/k", data, port=API_PORT)
        else:
            site.put("k", data)
        settle(here)
    assert here.verify(mirror, depth="listing") == {"k": "newer"}


def test_a_fetched_conditional_write_stays_visible_beside_an_erased_version():
    here, there = make_sites(1, 1)
    here.keep_versions()
    erased_id = here.put("k", b"erased").headers["x-amz-version-id"]
    mirror = here.mirror_to(there)
    settle(here)
    snapshot = here.take_snapshot()
    here.ask("DELETE", f"/box/k?versionId={erased_id}")
    here.put("k", b"later", if_none_match="*")
    settle(here)
    here.put_back(snapshot)
    here.cluster.pass_time(5)
    here.resume(mirror, "fetch")
    settle(here)
    assert sorted(here.contents().values()) == [b"erased", b"later"]


@each_protocol
def test_the_target_follows_the_deletion_of_the_newest_sibling(monkeypatch, is_native):
    here, there = make_pair(monkeypatch, is_native)
    here.ask("DELETE", "/box")
    here.call("PUT", "/v1/buckets/box", {}, 201)
    path = "/v1/buckets/box/objects/k"
    context = here.ask("GET", path, port=API_PORT).headers["x-dynamo-context"]
    for body in (b"first", b"second", b"third"):
        here.ask("PUT", path, body, headers={"x-dynamo-context": context}, port=API_PORT)
    mirror = here.mirror_to(there)
    settle(here)
    for survivor in (b"second", b"first"):
        newest = here.call("GET", path, None, 409)["versions"][0]["id"]
        here.call("DELETE", f"/v1/buckets/box/versions/k?version={newest}", None, 204)
        settle(here)
        assert there.contents() == {"k": survivor}
        assert here.verify(mirror) == {}
