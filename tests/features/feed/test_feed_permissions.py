"""The rights that the feed, mirrors and offers need."""

import json

import msgspec
import pytest

from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.mirrors.rules.configuration import Remote
from dynamo.features.mirrors.rules.offers import Offer, Offers, Reply
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from tests.features.mirrors.test_mirrors import md5_of
from tests.support.cluster import API_PORT
from tests.support.receiver import URL
from tests.support.s3_users import Users
from tests.support.sites import VERSIONING


@pytest.fixture(scope="module")
def users():
    return Users()


def set_policy(users, bucket, *, allowed, denied="s3:PutBucketPolicy"):
    """Allow and deny actions in a bucket to the user `alt`."""
    arn = f"arn:aws:s3:::{bucket[1:]}"
    about = {"Principal": {"AWS": users.keys["alt"]["id"]}, "Resource": [arn, f"{arn}/*"]}
    rules = [{**about, "Effect": e, "Action": a} for e, a in (("Allow", allowed), ("Deny", denied))]
    answer = users.ask("main", "PUT", f"{bucket}?policy", json.dumps({"Statement": rules}).encode())
    assert answer.status == 204, answer


def test_reader_losing_permission_during_a_poll_learns_no_key(users):
    bucket = users.make_bucket()
    path, cluster = f"/v1/buckets{bucket}/changes", users.s3.cluster
    assert [users.ask(who, "GET", path, port=API_PORT).status for who in ("alt", "")] == [403, 403]
    set_policy(users, bucket, allowed="s3:ListBucket")
    assert users.ask("alt", "GET", path, port=API_PORT).status == 200
    ending = cluster.nodes["n2"].coordinator.change_documents
    cluster.clock.callLater(1, lambda: cluster.begin(ending(bucket[1:], lambda _: {POLICY: ""})))
    assert users.ask("alt", "GET", f"{path}?wait=2", port=API_PORT).status == 403


def test_a_client_that_may_not_read_files_cannot_have_them_copied(users):
    bucket = users.make_bucket()
    set_policy(users, bucket, allowed="s3:PutReplicationConfiguration")
    node = users.s3.cluster.nodes["n1"]
    users.s3.cluster.run(node.deliveries.kinds["copy"].remotes.store("far", Remote(url=URL)))
    json_type = {"Content-Type": "application/json"}
    path = f"/v1/buckets{bucket}/mirrors"
    assert users.ask("alt", "POST", path, b'{"remote": "far"}', json_type, API_PORT).status == 403


@pytest.mark.parametrize("change", [{"body": b""}, {"is_deleted": True}])
def test_offer_deletes_no_version_without_sender_permission(users, change):
    bucket = users.make_bucket()
    users.ask("main", "PUT", f"{bucket}/a", b"before")
    users.ask("main", "PUT", f"{bucket}?versioning", VERSIONING)
    made = users.ask("main", "PUT", f"{bucket}/a", b"after").headers["x-amz-version-id"]
    set_policy(users, bucket, allowed="s3:*", denied="s3:DeleteObjectVersion")
    stamp = (users.s3.cluster.wall_ms() + 1000) << LOGICAL_BITS
    offers = [Offer(key="a", version_id=each, stamp=stamp, **change) for each in ("null", made)]
    offers.append(Offer(key="new", version_id=made, stamp=stamp, body=b""))
    body = msgspec.msgpack.encode(Offers(site="far", offers=offers))
    answer = users.ask(
        "alt", "POST", f"{bucket}?dynamo-mirror", body, {"Content-MD5": md5_of(body)}
    )
    replies = msgspec.msgpack.decode(answer.body, type=list[Reply])
    assert [reply.verdict for reply in replies] == ["refused", "refused", "stored"]
