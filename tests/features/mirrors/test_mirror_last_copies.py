"""A mirror destroys no copy that may be the last, unless somebody has asked for just that."""

import pytest

from dynamo.errors import NotReady
from dynamo.features.mirrors import replicator
from dynamo.features.mirrors.fetch import TargetCopyImporter
from tests.support.cluster import body_of
from tests.support.s3 import ADMIN, MIB, WITH_KEYS
from tests.support.sites import Site, make_sites, settle


@pytest.fixture(params=["own", "other"])
def sites(request, monkeypatch):
    """Two clusters. In one of two runs, the first takes the second for a store of another kind."""
    if request.param == "other":
        monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    return make_sites(1, 1)


def lose_tuesday(here, there):
    """Put a site back to Monday after Tuesday's files were copied. Return the mirror's id."""
    for key in ("changed", "edited", "deleted", "same"):
        here.put(key, b"monday")
    mirror = here.mirror_to(there)
    settle(here)
    monday = here.take_snapshot()
    for key in ("changed", "edited", "deleted", "new"):
        here.put(key, b"tuesday", x_amz_meta_day="2", x_amz_tagging="k=v")
    settle(here)
    here.put_back(monday)
    # Clients are faster than the mirror, and their changes are newer than all copies.
    here.put("edited", b"wednesday")
    here.ask("DELETE", "/box/deleted")
    here.cluster.pass_time(3)
    return mirror


def state_of(site):
    (state,) = site.deliveries()
    return state


def test_rolled_back_site_stops_and_can_fetch_its_lost_files(sites):
    here, there = sites
    mirror = lose_tuesday(here, there)
    here.put("same", b"wednesday")
    here.put("fresh", b"wednesday")
    here.cluster.pass_time(2)
    tuesday = dict.fromkeys(("changed", "deleted", "edited", "new"), b"tuesday")
    assert there.contents() == {**tuesday, "same": b"monday", "fresh": b"wednesday"}
    state = state_of(here)
    assert (state["state"], state["is_stopped"], state["held_keys"]) == (
        "failing",
        True,
        [*tuesday],
    )
    problems = here.call("GET", "/v1/problems")["problems"]
    (problem,) = [each for each in problems if each["code"] == "mirror_stopped"]
    assert [each["command"].partition(" --node ")[0] for each in problem["do"]] == [
        f"dynamo mirror resume box {mirror} --{way}" for way in ("fetch", "overwrite")
    ]
    here.verify(mirror, repair=True)
    assert tuesday.items() <= there.contents().items()

    here.resume(mirror, "fetch")
    settle(here)
    assert there.contents() == here.contents()
    assert {key.partition("-")[0]: body for key, body in here.contents().items()} == {
        **dict.fromkeys(("changed", "new", "deleted.from", "edited.from"), b"tuesday"),
        **dict.fromkeys(("edited", "same", "fresh"), b"wednesday"),
    }
    assert here.get("new").headers["x-amz-meta-day"] == "2"
    assert here.verify(mirror, depth="content") == {}


def test_accepting_a_loss_does_not_cover_later_losses(sites):
    here, there = sites
    here.resume(lose_tuesday(here, there), "overwrite")
    settle(here)
    expected = {"changed": b"monday", "edited": b"wednesday", "same": b"monday"}
    assert there.contents() == here.contents() == expected
    wednesday = here.take_snapshot()
    here.cluster.pass_time(2)
    here.put("same", b"thursday")
    settle(here)
    here.put_back(wednesday)
    here.cluster.pass_time(3)
    assert (there.get("same").body, state_of(here)["held_keys"]) == (b"thursday", ["same"])


def test_lost_versions_stay_on_the_target_and_are_fetched_in_order(sites):
    here, there = sites
    here.keep_versions()
    here.put("file", b"monday")
    mirror = here.mirror_to(there)
    settle(here)
    monday = here.take_snapshot()
    here.put("file", body_of(5 * MIB))
    settle(here)
    history = here.history()
    here.put_back(monday)
    made = here.put("file", b"wednesday").headers["x-amz-version-id"]
    here.cluster.pass_time(3)
    assert state_of(here)["is_stopped"]
    here.resume(mirror, "fetch")
    settle(here)
    assert here.history() == [("file", made), *history]
    for site in sites:
        assert [each[2] for each in site.everything()] == [
            b"wednesday",
            body_of(5 * MIB),
            b"monday",
        ]


def test_foreign_write_on_the_target_blocks_only_that_file(sites):
    here, there = sites
    for key in ("theirs", "ours"):
        here.put(key, b"old")
    mirror = here.mirror_to(there)
    settle(here)
    there.put("theirs", b"only copy")
    for key in ("theirs", "ours"):
        here.put(key, b"new")
    here.cluster.pass_time(2)
    assert there.contents() == {"theirs": b"only copy", "ours": b"new"}
    assert (state_of(here)["held_keys"], state_of(here)["is_stopped"]) == (["theirs"], False)
    here.resume(mirror, "overwrite")
    settle(here)
    assert there.contents() == here.contents()


def test_rebuilt_site_preserves_and_fetches_its_old_copies(sites):
    here, there = sites
    for key in ("index", "photo"):
        here.put(key, b"old")
    here.mirror_to(there)
    settle(here)
    here.restart(wipe=True)
    here.cluster.pass_time(2)
    here.make_bucket()
    mirror = here.mirror_to(there)
    settle(here)
    here.put("index", b"empty")
    here.cluster.pass_time(2)
    assert there.contents() == {"index": b"old", "photo": b"old"}
    here.resume(mirror, "fetch")
    settle(here)
    assert sorted(here.contents().values()) == [b"empty", b"old", b"old"]


def test_a_fetch_that_is_interrupted_brings_no_deleted_file_back(sites, monkeypatch):
    here, there = sites
    here.keep_versions()
    for body in (b"first", b"second"):
        here.put("file", body)
    here.ask("DELETE", "/box/file")
    here.mirror_to(there)
    settle(here)
    copies, store = there.history(), TargetCopyImporter.import_version
    here.restart(wipe=True)
    here.cluster.pass_time(2)
    here.make_bucket()
    here.keep_versions()

    async def store_and_fail(*arguments):
        await store(*arguments)
        raise NotReady("The node stops.")

    monkeypatch.setattr(TargetCopyImporter, "import_version", store_and_fail)
    mirror = here.mirror_to(there)
    for _ in range(4):
        here.resume(mirror, "fetch")
        here.cluster.pass_time(2)
        assert (here.get("file").status, there.history()) == (404, copies)
    settle(here)
    assert (len(here.history()), here.verify(mirror)) == (3, {})


def test_two_buckets_share_a_target_and_restart_without_false_alarm(sites):
    here, there = sites
    here.make_bucket("second")
    here.mirror_to(there)
    here.call("POST", "/v1/buckets/second/mirrors", {"remote": there.names[0], "bucket": "box"})
    for day in (b"1", b"2"):
        here.put("a", day)
        here.put("b", day, bucket="second")
        here.restart()
        here.put("a", day * 2)
        settle(here)
    assert there.contents() == {"a": b"22", "b": b"2"}


def test_kept_copies_stay_whatever_is_changed_later(sites):
    here, there = sites
    for key in ("kept", "later"):
        here.put(key)
    mirror = here.mirror_to(there, deletes=False, limit=MIB)
    settle(here)
    here.ask("DELETE", "/box/kept")
    settle(here)
    name = there.names[0]
    here.call("PUT", f"/v1/remotes/{name}", {"url": there.url, "key_id": "new", "secret": "key"})
    told = here.call("POST", "/v1/buckets/box/mirrors", {"remote": name})
    assert (told["deletes"], told["bytes_per_second"]) == (False, MIB)
    here.mirror_to(there, deletes=True)
    settle(here)
    here.call("DELETE", f"/v1/buckets/box/mirrors/{mirror}", status=204)
    here.mirror_to(there)
    here.ask("DELETE", "/box/later")
    settle(here)
    assert list(there.contents()) == ["kept"]
    assert here.verify(mirror, repair=True) == {"kept": "extra"}
    assert there.contents() == {}


def test_markers_are_copied_while_deleted_versions_stay(sites):
    here, there = sites
    here.keep_versions()
    first = here.put("file", b"first").headers["x-amz-version-id"]
    here.put("file", b"second")
    mirror = here.mirror_to(there, deletes="markers")
    settle(here)
    marker = here.ask("DELETE", "/box/file").headers["x-amz-version-id"]
    here.ask("DELETE", f"/box/file?versionId={first}")
    settle(here)
    assert (there.get("file").status, len(there.history())) == (404, 3)
    here.ask("DELETE", f"/box/file?versionId={marker}")
    settle(here)
    assert here.verify(mirror, repair=True) == {}
    assert [each[2] for each in there.everything()] == [b"second", b"first"]


def configure(site, *rules):
    place = "<Destination><Bucket>arn:aws:s3:::box</Bucket>{}</Destination>"
    text = "".join(
        f"<Rule><Status>Enabled</Status>{rule}{place.format(more)}</Rule>" for rule, more in rules
    )
    body = f"<ReplicationConfiguration><Role/>{text}</ReplicationConfiguration>"
    return site.ask("PUT", "/box?replication", body.encode())


def switch(name, status):
    return f"<{name}><Status>{status}</Status></{name}>"


def test_of_rules_with_one_destination_the_highest_priority_decides_on_deletes():
    here, there = make_sites(1, 1)
    here.call("PUT", "/v1/remotes/far", {"url": there.url})
    everything = "<Priority>1</Priority>" + switch("DeleteMarkerReplication", "Enabled"), ""
    keeping = "<Priority>2</Priority><Filter><Prefix>keep/</Prefix></Filter>", ""
    assert configure(here, everything, keeping).status == 200
    for key in ("keep/a", "b"):
        here.put(key)
    settle(here)
    for key in ("keep/a", "b"):
        here.ask("DELETE", f"/box/{key}")
    settle(here)
    assert configure(here, everything).status == 200
    here.restart()
    settle(here)
    assert list(there.contents()) == ["keep/a"]


def test_rule_deletes_versions_only_on_request_and_may_disable_options():
    (here,) = make_sites(1)
    here.call("PUT", "/v1/remotes/far", {"url": "http://10.0.0.99:9001"})
    markers = switch("DeleteMarkerReplication", "Enabled")
    for rule, expected in (
        ("", (False, False)),
        (markers, (False, True)),
        (markers + switch("DeleteReplication", "Enabled"), (True, True)),
    ):
        configure(here, (rule, ""))
        here.ask("PUT", "/box?replication", here.ask("GET", "/box?replication").body)
        (mirror,) = here.call("GET", "/v1/mirrors")["mirrors"]
        assert (mirror["deletes"], mirror["markers"]) == expected
    off = switch("SseKmsEncryptedObjects", "Disabled") + switch("ReplicaModifications", "Disabled")
    criteria = f"<SourceSelectionCriteria>{off}</SourceSelectionCriteria>"
    assert configure(here, (criteria, switch("Metrics", "Disabled"))).status == 200
    assert configure(here, ("", switch("Metrics", "Enabled"))).status == 501


def test_an_owner_may_not_fetch_from_a_remote_that_all_share():
    here = Site(**WITH_KEYS)
    there, key = Site(here, 2), here.make_key("owner")
    owner = {"Authorization": f"Bearer {key['id']}.{key['secret']}"}
    here.call("PUT", "/v1/buckets/box", {}, 201, **owner)
    here.call("PUT", "/v1/remotes/far", {"url": there.url}, Authorization=f"Bearer {ADMIN}")
    made = here.call("POST", "/v1/buckets/box/mirrors", {"remote": "far"}, **owner)
    path = f"/v1/buckets/box/mirrors/{made['id']}/resume"
    here.call("POST", path, {"decision": "fetch"}, 403, **owner)
    here.call("POST", path, {"decision": "overwrite"}, **owner)
