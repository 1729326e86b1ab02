"""Mirrors between clusters in one process, and to a cluster that acts as any S3 store."""

from base64 import b64encode
from contextlib import suppress
from datetime import datetime
from hashlib import md5
from random import Random

import msgspec
import pytest

from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors import replicator
from dynamo.features.mirrors.rules.offers import Offer, Offers, Reply
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient
from tests.support.cluster import body_of
from tests.support.random_seeds import limit_seeds
from tests.support.s3 import ADMIN, MIB, WITH_KEYS, customer_key
from tests.support.sites import Site, make_sites, settle

OF_A_COPY = ("last-modified", "x-amz-version-id", "x-amz-meta-dynamo-original")
"""Headers in which the copy in a store of another kind differs."""

TAGS = b"<Tagging><TagSet><Tag><Key>k</Key><Value>%b</Value></Tag></TagSet></Tagging>"


@pytest.fixture
def any_store(monkeypatch):
    """Make mirrors take the other cluster for a store of another kind."""
    monkeypatch.setattr(replicator, "RESOURCE", "unknown")


@pytest.fixture(params=["own", "other"])
def differing(request):
    """Run a test for both kinds of stores. Return the headers that may differ."""
    if request.param == "other":
        request.getfixturevalue("any_store")
    return OF_A_COPY if request.param == "other" else ()


def put_in_parts(site, key, sizes, **headers):
    upload, body = site.begin(key, **headers), body_of(sum(sizes))
    keys = {name: value for name, value in headers.items() if "customer" in name}
    etags = {
        number: upload.put(number, body[sum(sizes[: number - 1]) : sum(sizes[:number])], **keys)
        for number in range(1, len(sizes) + 1)
    }
    assert upload.complete(etags).status == 200
    return body


@pytest.mark.long
def test_existing_and_new_files_are_mirrored_with_all_metadata(differing):
    here, there = make_sites(1, 1)
    here.put("old", b"was there", content_type="text/plain", x_amz_tagging="k=a%20b")
    here.put("a b/ü+%?#&.txt", b"", x_amz_meta_who="me", cache_control="no-store")
    here.put("gone")
    mirror = here.mirror_to(there)
    settle(here)
    here.put("secret", body_of(100_000), x_amz_server_side_encryption="AES256")
    put_in_parts(here, "parts", [5 * MIB + 1, 7], x_amz_server_side_encryption="AES256")
    here.put("large", body_of(9 * MIB))
    here.ask("PUT", "/box/old?tagging", TAGS % b"new")
    here.ask("DELETE", "/box/gone")
    settle(here)
    assert there.everything(leaving_out=differing) == here.everything(leaving_out=differing)
    assert len(there.history()) == 5
    assert there.ask("GET", "/box?uploads").texts("Upload/Key") == []
    assert here.verify(mirror) == {}


@pytest.mark.long
def test_versions_and_markers_replicate_in_order_including_deletes(differing):
    here, there = make_sites(1, 1)
    here.put("file", b"before versioning")
    here.keep_versions()
    ids = [here.put("file", b"%d" % number).headers["x-amz-version-id"] for number in range(3)]
    here.ask("DELETE", "/box/file")
    mirror = here.mirror_to(there)
    settle(here)
    assert there.everything(leaving_out=differing) == here.everything(leaving_out=differing)
    here.put("file", b"back")
    here.ask("DELETE", f"/box/file?versionId={ids[1]}")
    here.ask("PUT", f"/box/file?tagging&versionId={ids[0]}", TAGS % b"old")
    settle(here)
    assert there.everything(leaving_out=differing) == here.everything(leaving_out=differing)
    assert len(there.history()) == 5
    assert here.verify(mirror) == {}


@pytest.mark.long
def test_a_mirror_honours_its_prefix_and_can_keep_deleted_files(differing):
    here, there = make_sites(1, 1)
    mirror = here.mirror_to(there, bucket="other", prefix="in/", deletes=False)
    for key in ("in/1", "out/1"):
        here.put(key)
    settle(here)
    here.ask("DELETE", "/box/in/1")
    settle(here)
    assert there.history("other") == [("in/1", "null")]
    assert here.verify(mirror, repair=True) == {}


@pytest.mark.long
def test_verification_detects_and_repairs_changes_on_the_target(differing, monkeypatch):
    for module in ("s3_client.listing", "mirrors.paired_listing"):
        monkeypatch.setattr(f"dynamo.features.{module}.PAGE_SIZE", 2)
    here, there = make_sites(1, 1)
    for key in "abcdef":
        here.put(key, key.encode())
    mirror = here.mirror_to(there)
    settle(here)
    there.ask("DELETE", "/box/b")
    for key in ("c", "c1", "c2", "c3", "z"):
        there.put(key, b"other")
    found = here.verify(mirror)
    assert sorted(found) == ["b", "c", "c1", "c2", "c3", "z"]
    assert found["z"] == "extra"
    assert there.get("c").body == b"other"
    assert sorted(here.verify(mirror, repair=True)) == sorted(found)
    assert here.verify(mirror) == {}
    assert [(each[0], each[2]) for each in there.everything()] == [
        (k, k.encode()) for k in "abcdef"
    ]


def test_a_new_mirror_fills_a_bucket_that_was_just_emptied():
    here, there = make_sites(1, 1)
    here.put("file", b"original")
    there.make_bucket()
    there.put("file")
    there.ask("DELETE", "/box/file", headers={"Idempotency-Key": "the tombstone stays"})
    here.mirror_to(there)
    settle(here)
    assert there.get("file").body == b"original"


@pytest.mark.long
def test_a_file_under_a_customer_key_is_read_there_with_that_key():
    here, there = make_sites(1, 1)
    body = put_in_parts(here, "parts", [5 * MIB, 3], **customer_key(1))
    here.put("small", b"secret", **customer_key(1))
    here.mirror_to(there)
    settle(here)
    assert there.get("parts", **customer_key(1)).body == body
    assert there.get("small", **customer_key(1)).body == b"secret"
    assert there.get("small").status == 400


@pytest.mark.long
def test_a_file_that_cannot_be_copied_is_shown_and_stops_no_other(any_store):
    here, there = make_sites(1, 1)
    here.put("secret", **customer_key(1))
    here.put("plain")
    mirror = here.mirror_to(there)
    here.cluster.pass_time(30)
    (state,) = here.deliveries()
    assert (state["refused_keys"], "SSE-C" in state["last_error"]) == (["secret"], True)
    assert there.history() == [("plain", "null")]
    assert here.verify(mirror) == {"secret": "failed"}


@pytest.mark.long
def test_a_bucket_with_siblings_is_copied_and_can_take_copies():
    here, there, third = make_sites(1, 1, 1)
    there.call("PUT", "/v1/buckets/box", {}, 201)
    there.mirror_to(third)
    for key in ("stays", "goes"):
        there.call("PUT", f"/v1/buckets/box/objects/{key}", "text")
    settle(there)
    there.call("DELETE", "/v1/buckets/box/objects/goes", None, 204)
    settle(there)
    assert third.everything() == there.everything() != []
    # Its deletes have no time, so it cannot be part of a circle.
    here.call("PUT", "/v1/remotes/there", {"url": there.url})
    refusal = here.call("POST", "/v1/buckets/box/mirrors", {"remote": "there"}, 409)
    assert "--conflicts latest" in str(refusal)
    there.ask("DELETE", "/box?replication")
    here.put("new")
    here.mirror_to(there)
    settle(here)
    assert there.get("new").body == b"x"


def test_a_bucket_that_keeps_versions_keeps_those_that_the_original_has_lost():
    here, there = make_sites(1, 1)
    there.make_bucket()
    there.keep_versions()
    here.mirror_to(there)
    for body in (b"first", b"second"):
        here.put("file", body)
        settle(here)
    assert [each[2] for each in there.everything()] == [b"second", b"first"]


@pytest.mark.long
def test_the_bandwidth_is_limited_and_an_interrupted_file_continues(differing, monkeypatch):
    here, there = make_sites(1, 1)
    body = put_in_parts(here, "large", [8 * MIB, 8 * MIB])
    begun, put_part, clock = [], RemoteBucketClient.put_part, here.cluster.clock

    def note(target, key, upload_id, number, body):
        begun.append((number, clock.seconds()))
        return put_part(target, key, upload_id, number, body)

    monkeypatch.setattr(RemoteBucketClient, "put_part", note)
    here.mirror_to(there, limit=MIB)
    here.cluster.pass_time(12)
    there.restart()
    settle(here)
    assert there.get("large").body == body
    assert [number for number, _ in begun] == [1, 2, 2]
    assert 7.8 < begun[1][1] - begun[0][1] < 8.5


@pytest.mark.long
def test_a_large_file_blocks_no_change_of_a_small_one():
    here, there = make_sites(1, 1)
    here.mirror_to(there, limit=100_000)
    settle(here)
    here.put("small", b"old")
    here.put("large", body_of(2 * MIB))
    here.cluster.pass_time(2)
    here.put("small", b"new")
    here.cluster.pass_time(2)
    assert (there.get("small").body, there.get("large").status) == (b"new", 404)


@pytest.mark.long
def test_a_file_that_is_replaced_while_it_is_sent_leaves_no_upload(differing):
    here, there = make_sites(1, 1)
    put_in_parts(here, "large", [5 * MIB, 5 * MIB])
    here.mirror_to(there, limit=MIB)
    here.cluster.pass_time(1)
    body = put_in_parts(here, "large", [5 * MIB, 1])
    settle(here)
    assert there.get("large").body == body
    assert there.ask("GET", "/box?uploads").texts("Upload/Key") == []


@pytest.mark.long
def test_a_request_that_is_late_does_not_overwrite_a_newer_copy(differing, monkeypatch):
    """A second sender has read an old state, and its request arrives after that of the first."""
    here, there = make_sites(1, 1)
    here.mirror_to(there)
    settle(here)
    late, ask = [], RemoteBucketClient.request

    async def hold_back(target, method, *where, **more):
        if method in ("PUT", "POST") and not late:
            late.append(ask(target, method, *where, **more))
            raise DeliveryFailed("No answer came.")
        return await ask(target, method, *where, **more)

    monkeypatch.setattr(RemoteBucketClient, "request", hold_back)
    for body in (b"old", b"new"):
        here.put("file", body)
        settle(here)
    with suppress(DeliveryFailed):
        here.cluster.run(late[0])
    assert there.get("file").body == b"new"


def test_all_files_are_copied_again_if_the_other_cluster_is_lost(differing):
    here, there = make_sites(1, 1)
    here.put("old")
    here.mirror_to(there)
    settle(here)
    there.restart(wipe=True)
    here.cluster.pass_time(120)
    assert there.history() == [("old", "null")]


@pytest.mark.long
def test_mirrored_write_does_not_loop_back(monkeypatch):
    here, there = sites = make_sites(1, 1)
    here.mirror_to(there)
    there.mirror_to(here)
    settle(*sites)
    sent, send = [], replicator.ClusterSyncBatch.send_offers
    monkeypatch.setattr(
        replicator.ClusterSyncBatch, "send_offers", lambda s, o: sent.extend(o) or send(s, o)
    )
    here.put("file")
    settle(*sites)
    there.ask("DELETE", "/box/file")
    settle(*sites)
    assert [(offer.key, offer.is_deleted) for offer in sent] == [("file", False), ("file", True)]
    assert here.history() == []


def change_at_random(site, rng, step):
    key, dice = rng.choice("abc"), rng.random()
    if dice < 0.4:
        site.put(key, b"%d" % step)
    elif dice < 0.5:
        site.ask("PUT", f"/box/{key}", b"%d" % step, {"If-None-Match": "*"})
    elif dice < 0.7:
        site.ask("DELETE", f"/box/{key}")
    elif dice < 0.85:
        site.ask("PUT", f"/box/{key}?tagging", TAGS % b"%d" % step)
    elif history := site.history():
        site.ask("DELETE", "/box/{}?versionId={}".format(*rng.choice(history)))


CIRCLES = {
    "pair": ["01", "10"],
    "ring": ["01", "12", "20"],
    "all": ["01", "02", "10", "12", "20", "21"],
}


@pytest.mark.parametrize("seed", limit_seeds(range(42), in_ci=6))
@pytest.mark.long
def test_active_active_clusters_converge_and_go_idle(seed):
    rng, links = Random(seed), list(CIRCLES.values())[seed % 3]
    sites = make_sites(*[1] * len({link[0] for link in links}))
    if seed % 2:
        sites[0].keep_versions()
    for source, target in links:
        sites[int(source)].mirror_to(sites[int(target)])
    for step in range(40):
        site = rng.choice(sites)
        change_at_random(site, rng, step)
        site.cluster.pass_time(rng.choice([0, 0, 0, 0.05, 0.5]))
        if rng.random() < 0.05:
            site.restart()
    settle(*sites)
    assert all(site.everything() == sites[0].everything() for site in sites)


@pytest.mark.long
def test_a_mirror_continues_while_nodes_of_both_clusters_die():
    rng, (here, there) = Random(1), make_sites(3, 3)
    here.mirror_to(there)
    for step in range(60):
        key = f"{rng.randrange(20)}"
        here.put(key, b"%d" % step) if rng.random() < 0.7 else here.ask("DELETE", f"/box/{key}")
        if step % 10 == 9:
            site = there if step % 30 == 9 else here
            site.restart(site.names[step // 10 % 3])
    settle(here)
    assert there.everything() == here.everything() != []


def offer(site, **fields):
    made = Offer(**{"key": "file", "version_id": "null", "stamp": 1, "body": b"", **fields})
    body = msgspec.msgpack.encode(Offers(site="far", offers=[made]))
    answer = site.ask("POST", "/box?dynamo-mirror", body, {"Content-MD5": md5_of(body)})
    return msgspec.msgpack.decode(answer.body, type=list[Reply])[0]


def md5_of(body):
    return b64encode(md5(body).digest()).decode()


def test_a_late_copy_does_not_resurrect_a_file_that_was_deleted_long_ago():
    (site,) = make_sites(1)
    assert offer(site, stamp=5, etag="aa").verdict == "stored"
    assert offer(site, stamp=5, etag="aa", is_deleted=True).verdict == "stored"
    site.cluster.pass_time(120)
    assert offer(site, stamp=5, etag="aa").verdict == "newer"
    assert site.history() == []


def test_offer_cannot_remove_an_object_lock():
    here, there = make_sites(1, 1)
    here.ask("DELETE", "/box")
    here.ask("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"})
    lock = {"mode": "GOVERNANCE", "retain-until-date": "2199-01-01T00:00:00Z"}
    headers = {f"x-amz-object-lock-{name}": value for name, value in lock.items()}
    made = here.put("file", content_md5=md5_of(b"x"), **headers).headers["x-amz-version-id"]
    here.mirror_to(there)
    settle(here)
    assert there.everything() == here.everything()
    bypass = {"x-amz-bypass-governance-retention": "true"}
    assert here.ask("DELETE", f"/box/file?versionId={made}", headers=bypass).status == 204
    here.cluster.pass_time(5)
    assert "GOVERNANCE" in here.deliveries()[0]["last_error"]
    assert offer(there, version_id=made, stamp=there.cluster.wall_ms() << 16).verdict == "refused"
    assert there.get("file").body == b"x"


def rules(destination, more=""):
    rule = f"<Status>Enabled</Status><Destination><Bucket>{destination}</Bucket></Destination>"
    text = f"<Role/><Rule>{rule}{more}</Rule>"
    return f"<ReplicationConfiguration>{text}</ReplicationConfiguration>".encode()


@pytest.mark.long
def test_rules_of_s3_copy_only_to_a_remote_that_an_operator_has_allowed():
    here, there = make_sites(1, 1)
    here.put("in/file")
    here.put("out")

    def put(*parts):
        return here.ask("PUT", "/box?replication", rules(*parts))

    assert here.ask("GET", "/box?replication").code == "ReplicationConfigurationNotFoundError"
    assert put("arn:aws:s3:::copy").error == (400, "InvalidRequest")
    here.call("PUT", "/v1/remotes/far", {"url": there.url, "only_for": "box/copy"})
    assert put("arn:dynamo:s3::far:elsewhere").error == (400, "InvalidRequest")
    assert put(there.url).error == (400, "InvalidArgument")
    assert put("arn:aws:s3:::copy", "<Filter><Tag/></Filter>").status == 501
    assert put("arn:aws:s3:::copy", "<Filter><Prefix>in/</Prefix></Filter>").status == 200
    settle(here)
    assert there.history("copy") == [("in/file", "null")]
    told = here.ask("GET", "/box?replication")
    assert told.text("Rule/Destination/Bucket") == "arn:aws:s3:::copy"
    (before,) = here.deliveries()
    assert (before["target"], f"http://{before['title']}") == ("far", there.url)
    assert here.ask("PUT", "/box?replication", told.body).status == 200
    assert here.deliveries()[0]["id"] == before["id"]
    assert here.ask("DELETE", "/box?replication").status == 204
    assert here.deliveries() == []


@pytest.mark.long
def test_only_the_admin_names_a_remote_and_its_secret_is_never_shown():
    here = Site(**WITH_KEYS)
    there = Site(here, 2, **WITH_KEYS)
    key, far = here.make_key("owner"), there.make_key("mirror")
    admin = {"Authorization": f"Bearer {ADMIN}"}
    owner = {"Authorization": f"Bearer {key['id']}.{key['secret']}"}
    here.call("PUT", "/v1/buckets/box", {}, 201, **owner)
    here.call("PUT", "/v1/buckets/box/objects/a%20b", "text", **owner)
    remote = {"url": there.url, "key_id": far["id"], "secret": far["secret"]}
    here.call("PUT", "/v1/remotes/far", remote, 403, **owner)
    wrong = {**remote, "secret": "wrong", "only_for": "box/box"}
    assert "SignatureDoesNotMatch" in str(here.call("PUT", "/v1/remotes/far", wrong, 409, **admin))
    shown = [here.call("PUT", "/v1/remotes/far", remote, **admin)]
    shown.append(here.call("POST", "/v1/buckets/box/mirrors", {"remote": "far"}, **owner))
    here.cluster.pass_time(3)
    its = {"Authorization": f"Bearer {far['id']}.{far['secret']}"}
    assert there.call("GET", "/v1/buckets/box/objects/a%20b", **its) == "text"
    shown += [
        here.call("GET", f"/v1/{name}", **admin) for name in ("remotes", "mirrors", "deliveries")
    ]
    assert far["secret"] not in str([shown, here.cluster.up[0].buckets.states])
    stranger = here.make_key("stranger")
    others = {"Authorization": f"Bearer {stranger['id']}.{stranger['secret']}"}
    assert here.call("GET", "/v1/mirrors", **others) == {"mirrors": [], "partial": True}
    here.call("POST", "/v1/buckets/box/mirrors", {"remote": "far"}, 403, **others)
    assert there.ask("POST", "/box?dynamo-mirror", b"x").status == 403


def test_a_copy_without_a_retention_gets_the_default_of_its_target():
    here, there = make_sites(1, 1)
    there.ask("DELETE", "/box")
    there.ask("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"})
    coordinator = next(iter(there.cluster.nodes.values())).coordinator
    lock = {"object-lock": "COMPLIANCE Years 4"}
    there.cluster.run(coordinator.change_documents("box", lambda _: lock))
    here.put("file")
    here.mirror_to(there)
    settle(here)
    until = there.get("file").headers["x-amz-object-lock-retain-until-date"]
    remaining_s = datetime.fromisoformat(until).timestamp() - there.cluster.wall_ms() / 1000
    assert round(remaining_s / 86_400) == 1461
