"""A restore hides no version that was written since the snapshot."""

import re

import pytest
from click.testing import CliRunner

from dynamo.cli.backup.engine.restore import RestoreRun
from dynamo.cli.root import root
from dynamo.features.backup import catalog
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from tests.support.s3 import BUCKET


def erase(site, answer):
    version_id = answer.headers["x-amz-version-id"]
    assert site.ask("DELETE", f"/{BUCKET}/k?versionId={version_id}").status == 204


def save_and_erase(old):
    """Leave `base` current, and a newer version only in the backup. Return the ETag of `base`."""
    old.s3.keep_versions()
    etag = old.s3.put("k", b"base").headers["etag"]
    erased = old.s3.put("k", b"erased")
    old.run("make dir")
    erase(old.s3, erased)
    return etag


def test_only_overwrite_hides_a_later_conditional_write(old):
    old.s3.put("k", b"later", if_match=save_and_erase(old))
    history = old.s3.history()
    for option in ("--dry-run", ""):
        assert old.counts(f"restore dir {option}", 1) == {"same": 1, "differs": 1}
    old.run("restore dir --overwrite", 2)
    old.run(f"restore dir {BUCKET} --as copy")
    assert (old.s3.history(), old.s3.get("k", "copy").body) == (history, b"erased")
    old.run("restore dir --overwrite --yes")
    assert (old.s3.get("k").body, old.s3.history()[1:]) == (b"erased", history)


@pytest.mark.parametrize("is_written_again", [False, True])
def test_an_undeleted_file_stays_in_the_bucket_and_in_a_copy_in_use(old, new, is_written_again):
    old.s3.keep_versions()
    old.s3.put("other")
    old.s3.put("k", b"kept")
    changes = [old.s3.ask("DELETE", f"/{BUCKET}/k")]
    if is_written_again:
        changes.append(old.s3.put("k", b"mistake"))
    old.run("make dir")
    new.run("restore dir")
    new.s3.cluster.pass_time(1)
    new.s3.put("later")
    for site in (old, new):
        history = site.s3.history()
        for change in changes:
            erase(site.s3, change)
        site.run("restore dir", 1)
        assert site.s3.get("k").body == b"kept"
        site.run("restore dir --overwrite --yes")
        assert site.s3.history() == history


@pytest.fixture(params=["recorded", "restored by an earlier release"])
def any_copy(request, monkeypatch):
    if request.param != "recorded":
        monkeypatch.setattr(catalog, "_read_restored_ms", lambda properties: 0)


def write_probe(site):
    site.s3.cluster.pass_time(10)
    site.s3.put("probe", b"ok")


def test_a_write_on_a_standby_stops_the_refresh_of_no_other_file(old, new, any_copy):
    old.s3.keep_versions()
    for key in ("k", "deleted", "rewritten"):
        first = old.s3.put(key, b"first")
    old.run("make dir")
    new.run("restore dir")
    old.s3.cluster.pass_time(1)
    for key in ("deleted", "rewritten"):
        old.s3.ask("DELETE", f"/{BUCKET}/{key}")
    old.s3.put("rewritten", b"second")
    old.s3.ask("DELETE", f"/{BUCKET}/rewritten?versionId={first.headers['x-amz-version-id']}")
    old.run("make dir")
    write_probe(new)
    new.run("restore dir")
    assert new.s3.contents() == {"k": b"first", "rewritten": b"second", "probe": b"ok"}


def test_a_standby_that_an_earlier_release_has_refreshed_in_part_catches_up(old, new, monkeypatch):
    old.s3.keep_versions()
    for key in ("changed", "deleted"):
        old.s3.put(key, b"first")
    old.run("make dir")
    finish = RestoreRun.finish_bucket
    with monkeypatch.context() as patch:
        patch.setattr(RestoreRun, "finish_bucket", lambda *a, **_: finish(*a, is_recorded=False))
        new.run("restore dir")
    old.s3.ask("DELETE", f"/{BUCKET}/deleted")
    old.s3.put("changed", b"second")
    old.run("make dir")
    write_probe(new)
    new.run(f"restore dir {BUCKET}/changed")
    new.run("restore dir", 1)
    old.s3.cluster.pass_time(60)
    old.run("make dir")
    new.run("restore dir")
    assert new.s3.contents() == {"changed": b"second", "probe": b"ok"}


@pytest.mark.parametrize("has_new_snapshot", [False, True])
def test_a_refresh_keeps_only_the_files_that_were_changed_on_the_standby(
    old, new, has_new_snapshot
):
    old.s3.keep_versions()
    for key in ("k", "own", "deleted"):
        old.s3.put(key, b"first")
    old.run("make dir")
    new.run("restore dir")
    marker = old.s3.ask("DELETE", f"/{BUCKET}/k")
    old.run("make dir")
    new.run("restore dir")
    erase(new.s3, marker)
    new.s3.cluster.pass_time(10)
    new.s3.put("own", b"own")
    expected = {"k": b"first", "own": b"own", "deleted": b"first"}
    if has_new_snapshot:
        old.s3.cluster.pass_time(20)
        old.s3.put("own", b"second")
        for key in ("own", "deleted"):
            old.s3.ask("DELETE", f"/{BUCKET}/{key}")
        old.run("make dir")
        del expected["deleted"]
    for _ in range(2):
        new.run("restore dir", 1)
        assert new.s3.contents() == expected


def test_repeated_restores_keep_a_standby_equal_to_its_source(old, new):
    old.s3.keep_versions()
    for key in ("deleted", "rewritten"):
        old.s3.put(key, b"first")
    old.run("make dir")
    new.run("restore dir")
    for key in ("deleted", "rewritten"):
        old.s3.ask("DELETE", f"/{BUCKET}/{key}")
    old.s3.put("rewritten", b"second")
    old.run("make dir")
    assert f"{BUCKET}/deleted" in new.run("restore dir").stderr
    assert new.s3.history() == old.s3.history()
    assert new.s3.contents() == {"rewritten": b"second"}


@pytest.mark.parametrize("condition", [{}, {"if_none_match": "*"}])
def test_a_standby_follows_a_file_whose_whole_history_was_erased(old, new, condition):
    old.s3.keep_versions()
    first = old.s3.put("k", b"first", **condition)
    old.run("make dir")
    new.run("restore dir")
    erase(old.s3, first)
    old.s3.cluster.pass_time(1)
    old.s3.put("k", b"second", **condition)
    old.run("make dir")
    new.run("restore dir")
    assert new.s3.contents() == {"k": b"second"}
    assert len(new.s3.history()) == 2


def follow_advice(site, message):
    commands = re.findall(" run: dynamo (.+)", message)
    if "before the commands above" in message:
        commands.reverse()
    if "--as NAME" in message:
        site.run(f"restore dir {BUCKET} --as copy")
    for command in commands:
        result = CliRunner().invoke(root, command.replace("NAME", "copy").split(), obj=site)
        assert result.exit_code == 0, result.output


@pytest.mark.parametrize("options", ["", "--overwrite --yes"])
def test_the_advice_for_hidden_files_does_not_need_their_history(old, options):
    for key in ("k", "same"):
        old.s3.put(key, b"saved")
    old.run("make dir")
    old.s3.put("k", b"replacement")
    old.s3.keep_versions()
    old.s3.put("k", b"later")
    message = old.run(f"restore dir {options}", 1).stderr
    version_count = len(old.s3.history())
    follow_advice(old, message)
    assert old.s3.contents() == {"k": b"saved", "same": b"saved"}
    assert len(old.s3.history()) == version_count + 1


def test_the_advice_for_a_changed_standby_makes_it_follow_its_source_again(old, new):
    old.s3.keep_versions()
    for key in ("before", "both", "after", "other", "k"):
        first = old.s3.put(key, b"first")
    old.run("make dir")
    new.run("restore dir")
    new.s3.ask("DELETE", f"/{BUCKET}/k")
    for key in ("before", "both"):
        new.s3.put(key, b"own")
    old.s3.cluster.pass_time(60)
    new.s3.cluster.pass_time(60)
    old.s3.put("added", b"first")
    old.run("make dir")
    new.s3.cluster.pass_time(60)
    for key in ("both", "after"):
        new.s3.put(key, b"later")
    follow_advice(new, new.run("restore dir", 1).stderr)
    assert new.s3.contents() == old.s3.contents()
    old.s3.cluster.pass_time(600)
    new.s3.cluster.pass_time(600)
    for key in ("k", "both", "other"):
        old.s3.put(key, b"second")
    for key in ("before", "after"):
        old.s3.ask("DELETE", f"/{BUCKET}/{key}")
    erase(old.s3, first)
    old.run("make dir")
    new.run("restore dir")
    assert new.s3.contents() == old.s3.contents()


def test_a_file_that_was_moved_away_does_not_return(old):
    save_and_erase(old)
    old.s3.call("POST", f"/v1/buckets/{BUCKET}/move/moved", {"bucket": BUCKET, "key": "k"})
    old.run("restore dir", 1)
    assert old.s3.contents() == {"moved": b"base"}


def test_an_erased_version_returns_above_the_one_that_it_had_replaced(old):
    save_and_erase(old)
    assert old.counts("restore dir --dry-run") == {"same": 1, "restored": 1}
    assert "takes its place" in old.run("restore dir").stderr
    assert old.counts("restore dir") == {"same": 2}
    assert old.s3.get("k").body == b"erased"


def test_a_later_snapshot_continues_an_earlier_one_whose_version_has_expired(old, new):
    old.s3.keep_versions()
    first = old.s3.put("k", b"first", if_none_match="*")
    old.run("make dir")
    new.run("restore dir")
    old.s3.put("k", b"second")
    old.s3.put("k", b"third")
    erase(old.s3, first)
    old.run("make dir")
    new.run("restore dir")
    assert new.s3.get("k").body == b"third"


def test_a_version_that_only_the_destination_has_stays_current(old, new):
    old.s3.keep_versions()
    old.s3.put("k", b"shared")
    old.run("make dir")
    new.run("restore dir")
    new.s3.put("k", b"only here")
    old.s3.put("k", b"saved later")
    old.run("make dir")
    assert "It would hide the current version" in new.run("restore dir", 1).stderr
    assert new.s3.get("k").body == b"only here"


def test_a_saved_history_that_is_not_in_the_order_of_its_writes_returns_whole(old, new):
    old.s3.put("k", b"later", if_match=save_and_erase(old))
    old.run("make first")
    old.run("restore dir --overwrite --yes")
    old.run("make second")
    new.run("restore first")
    new.run("restore second")
    assert new.s3.history() == old.s3.history()


@pytest.mark.parametrize("has_versions", [False, True])
def test_a_file_that_a_client_creates_during_the_transfer_stays(
    old, new, monkeypatch, has_versions
):
    if has_versions:
        old.s3.keep_versions()
    old.s3.put("k", bytes(100_000))
    old.run("make dir")
    receive = VersionImport.receive

    async def create_first(target, upload):
        created = Upload(body=BufferedBody(b"created"))
        request = PutRequest(BUCKET, "k", created, STRICT, condition=lambda current: None)
        await new.s3.cluster.up[0].coordinator.put(request)
        return await receive(target, upload)

    monkeypatch.setattr(VersionImport, "receive", create_first)
    assert new.counts("restore dir", 1) == {"differs": 1}
    assert new.s3.get("k").body == b"created"
