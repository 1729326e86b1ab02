"""Temporary credentials exceed neither their parent nor their policy, and share no access."""

import json
import re

import pytest

from dynamo.features.identity.sessions import VerifiedLogin
from dynamo.text.timestamps import timestamp
from tests.features.access.policies import allow, deny, document
from tests.features.identity.sts_store import StsStore, sts_error
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.keyed_store import (
    APP,
    BODIES,
    FROM_HERE,
    NOBODY,
    ROOT,
    api_requests,
    assert_all_routes_reject,
    open_bucket,
    s3_requests,
    xml,
)

V1 = "/v1/buckets/box"


@pytest.fixture
def store():
    return StsStore()


@pytest.mark.long
@pytest.mark.parametrize(
    "statement",
    [deny("*", "*"), deny("*", "*", Condition=FROM_HERE), allow("GetObject", "elsewhere/*")],
    ids=["at the gate", "by each route", "by default"],
)
def test_a_session_that_may_do_nothing_is_rejected_by_every_route(store, statement):
    open_bucket(store)
    assert_all_routes_reject(store, store.assume(statement))


def test_a_policy_of_an_iceberg_catalog(store):
    prefix = {"StringLike": {"s3:prefix": ["t${*}/*"]}}
    session = store.assume(
        allow("GetObject PutObject DeleteObject", "box/t${*}/*", "second/t/*"),
        allow("ListBucket", "box", Condition=prefix),
        allow("GetBucketLocation", "box"),
        {"Effect": "Allow", "Action": "kms:Decrypt", "Resource": "arn:aws:kms:us-east-1:1:key/*"},
        RoleArn="arn:aws:iam::123456789012:role/unused",
        **{"ExternalId": "id", "Tags.member.1.Key": "a", "TransitiveTagKeys.member.1": "a"},
    )
    for line in ("PUT /box/t%2A/a", "POST /box/t%2A/b?uploads", "GET /box?prefix=t%2A/"):
        assert store.call(session, line).status == 200
        assert store.call(session, line.replace("%2A", "2")).status == 403
    assert store.call(session, "HEAD /box/t%2A/missing").status == 404
    assert store.call(session, "PUT /box/t%2A/c", x_amz_copy_source="box/open").status == 403


def test_a_session_follows_the_current_permissions_of_its_parent(store):
    session = store.assume(allow("GetObject ListAllMyBuckets", "*"), parent=APP)
    lister = store.assume(allow("ListAllMyBuckets", "*"), parent=APP)
    assert store.call(session, "GET /box/open").status == 403
    assert store.call(lister, "GET /").texts(".//Name") == []
    store.call(ROOT, f"PUT {V1}/keys/app", {"right": "read"})
    assert store.call(session, "GET /box/open").status == 200
    assert store.call(lister, "GET /").texts(".//Name") == ["box"]


def test_a_policy_can_revoke_older_sessions(store):
    older = store.assume(allow("*", "*"))
    store.cluster.pass_time(2)
    issued = {"DateLessThan": {"aws:TokenIssueTime": timestamp(store.cluster.wall_ms() - 1000)}}
    store.set_policy(deny("*", "*", Condition=issued), key="root")
    clients = (older, store.assume(), ROOT)
    assert [store.call(each, "GET /box/open").status for each in clients] == [403, 200, 200]


def test_a_session_creates_no_access_that_outlasts_it(store):
    session = store.assume()
    assert sts_error(store.sts(session)) == (403, "AccessDenied")
    answers = {}
    for line, body in (
        (f"PUT {V1}/keys/app", {"right": "read"}),
        *((f"PUT /v1/buckets/{name}", {"public": "read"}) for name in ("box", "new")),
        (f"PATCH {V1}", {"public": "read"}),
        ("PUT /box?policy", document(allow("GetObject", "box/*", Principal="*"))),
        *((f"DELETE /box?{n}", b"") for n in ("policy", "publicAccessBlock", "ownershipControls")),
        *((f"PUT /box?{name}", b"") for name in ("replication", "notification")),
        *((line, {}) for line in (f"POST {V1}/mirrors", "POST /v1/keys")),
    ):
        answers[line] = store.call(session, line, body)
    for setting in ("policy", "public_access_block"):
        answers[setting] = store.call(session, f"PUT {V1}/settings", {setting: None})
    targets = ("/new", "/box", "/box?acl", "/box/open?acl", "/box/new")
    for line in (*(f"PUT {each}" for each in targets), "POST /box/new?uploads"):
        answers[line, "public"] = store.call(session, line, x_amz_acl="public-read")
        answers[line, "grant"] = store.call(session, line, x_amz_grant_read="id=app")
        assert store.call(session, line, x_amz_acl="private").status == 200
    for case, answer in answers.items():
        assert answer.status == 403, case
        assert re.search(b"needs (a permanent access key|the admin token)", answer.body), case
    assert store.call(session, f"PATCH {V1}", {"max_bytes": 10**9}).status == 200


def test_lifecycle_rules_cannot_delete_what_the_session_may_not(store):
    rule = "<Filter/><Status>Enabled</Status><Expiration><Days>1</Days></Expiration>"
    body = xml("LifecycleConfiguration/Rule", rule)
    for statements, status in (
        ([allow("*", "box", "box/own/*")], 403),
        ([allow("*", "*"), deny("*", "box/secret/*")], 403),
        ([allow("*", "box", "box/*")], 200),
    ):
        session = store.assume(*statements)
        assert store.call(session, "PUT /box?lifecycle", body).status == status
        assert store.call(session, f"PUT {V1}/settings", {"expiry": []}).status == status


def test_a_session_does_not_restore_a_public_acl(store):
    store.call(ROOT, "PUT /box?versioning", BODIES["PUT /box?versioning"])
    public = store.call(ROOT, "PUT /box/page", b"old", x_amz_acl="public-read")
    store.call(ROOT, "PUT /box/page", b"new")
    wanted = {"key": "page", "version": public.headers["x-amz-version-id"]}
    assert store.call(store.assume(), f"POST {V1}/restore", wanted).status == 200
    assert store.call(ROOT, "GET /box/page").body == b"old"
    assert store.call(NOBODY, "GET /box/page").status == 403


def list_refused(store, session, lines, port):
    """Return the requests that are refused because the credentials are temporary."""
    needs = re.compile(b"needs (a permanent access key|the admin token itself)")
    answers = {line: store.call(session, line, BODIES.get(line, b""), port) for line in lines}
    return {line for line, answer in answers.items() if needs.search(answer.body)}


@pytest.mark.long
def test_no_route_lets_the_session_of_a_key_change_grants_policies_or_deliveries(store):
    changes = re.compile(r"(PUT|POST|DELETE) /v1/buckets/box/(keys|mirrors|webhooks)")
    lines = set(filter(changes.match, api_requests()))
    assert len(lines) == 8
    assert list_refused(store, store.assume(), sorted(lines), API_PORT) == lines
    names = "policy|publicAccessBlock|ownershipControls|replication|notification"
    lines = set(filter(re.compile(rf"(PUT|DELETE) /box\?({names})").match, s3_requests()))
    assert len(lines) == 9
    assert list_refused(store, store.assume(), sorted(lines), S3_PORT) == lines


@pytest.mark.long
def test_no_route_lets_an_admin_session_back_up_restore_or_add_trust(store):
    session = store.cluster.run(store.features.identity.sessions.issue(VerifiedLogin(None, "ann")))
    forbidden = re.compile("(GET|POST) /v1/backup/|PUT /v1/(token|issuers)|POST /v1/trust-rules")
    lines = set(filter(forbidden.match, api_requests()))
    assert len(lines) == 17
    assert list_refused(store, session.bearer, sorted(lines), API_PORT) == lines


def test_a_session_with_a_policy_is_not_told_the_permissions_of_its_parent(store):
    store.set_policy(allow("*", "hidden/*"), key="root")
    limited = store.call(store.assume(allow("GetObject", "box/open")), "GET /v1/access")
    assert not re.search(b"box|hidden", limited.body)
    assert json.loads(store.call(store.assume(), "GET /v1/access").body)["key"]["rights"]
