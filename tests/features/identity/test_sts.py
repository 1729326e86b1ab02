"""The STS actions, and the lifetime of the credentials that they issue."""

import base64
import json
import random
from datetime import datetime
from urllib.parse import urlsplit

import pytest

from dynamo.features.access.rules.signature_v2 import sign_v2
from dynamo.features.identity.sessions import VerifiedLogin
from tests.features.access.policies import allow, document
from tests.features.access.test_permission_rechecks import SlowClient
from tests.features.identity.sts_store import FORM, StsStore, sts_error
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.keyed_store import APP, NOBODY, ROOT, SECRET, signed_form
from tests.support.s3 import ADMIN, WITH_KEYS, S3Cluster
from tests.support.signing import Signer

READ = "GET /box/open"
ROTATE = "POST /v1/keys/root/rotate"


@pytest.fixture
def store():
    return StsStore()


def lifetime_s(store, text):
    return datetime.fromisoformat(text).timestamp() - store.cluster.wall_ms() // 1000


def test_each_way_of_sending_credentials_needs_all_three_parts(store):
    key_id, secret, token = store.assume().split(".")
    now = store.cluster.wall_ms() / 1000

    def statuses(secret, token):
        signer = Signer(key_id, secret, "localhost")
        header = {"x-amz-security-token": token}
        basic = base64.b64encode(f"{key_id}:{secret}.{token}".encode()).decode()
        for path, port in (("/box/open", S3_PORT), ("/file/box/open", API_PORT)):
            for target, headers in (
                (path, signer.headers("GET", path, b"", header, now=now)),
                (signer.link("GET", path, now, X_Amz_Security_Token=token), {}),
                (path, {"authorization": f"Bearer {key_id}.{secret}", **header}),
                (path, {"authorization": f"Bearer {key_id}.{secret}.{token}"}),
                (path, {"authorization": f"Basic {basic}"}),
            ):
                yield store.ask("GET", target, b"", headers, port=port).status

    assert set(statuses(secret, token)) == {200}
    assert set(statuses(SECRET, token)) == {401, 403}
    for wrong in ("", token[:-2], token + "!", "é", store.assume().split(".")[2]):
        assert set(statuses(secret, wrong)) <= {400, 401, 403}
    assert store.call(ROOT, READ, x_amz_security_token="meaningless").status == 200


def test_a_permanent_key_may_look_like_a_temporary_one(store):
    key = store.make_key("similar", id="DT" + "A" * 20)
    assert store.call("{id}.{secret}".format(**key), "GET /").status == 200


def test_bad_requests_get_the_errors_of_aws(store):
    noise = random.Random(1).randbytes(5000).hex()
    variables = [f"box/{number}/${{aws:useragent}}" for number in range(11)]
    for parameters, code in (
        *(({"DurationSeconds": text}, "ValidationError") for text in ("899", "43201", "1h", "²")),
        ({"RoleSessionName": "a<b"}, "ValidationError"),
        ({"PolicyArns.member.1.arn": "arn:aws:iam::aws:policy/ReadOnly"}, "ValidationError"),
        *(({"Policy": text}, "ValidationError") for text in ("", b"\xff", " " * 200_000)),
        *(({"Policy": text}, "MalformedPolicyDocument") for text in ("{", "{}", "[" * 9000)),
        ({"Policy": json.dumps(document(allow("*", *variables)))}, "MalformedPolicyDocument"),
        ({"Policy": json.dumps(document(allow("*", noise)))}, "PackedPolicyTooLarge"),
        ({"action": "GetSessionToken"}, "InvalidAction"),
        ({"action": "AssumeRoleWithWebIdentity"}, "ValidationError"),
    ):
        assert sts_error(store.sts(ROOT, **parameters)) == (400, code), parameters
    assert sts_error(store.sts(NOBODY)) == (403, "MissingAuthenticationToken")
    assert sts_error(store.sts("DKUNKNOWN.secret")) == (403, "InvalidClientTokenId")
    assert sts_error(store.sts(ADMIN)) == (403, "AccessDenied")
    assert sts_error(store.sts(APP, RoleArn="arn:aws:iam::1:role/root")) == (403, "AccessDenied")
    assert store.call(ROOT, "POST /", b"a=b", content_type=FORM).status == 405


def test_a_signature_must_cover_the_parameters(store):
    now = store.cluster.wall_ms() / 1000
    signer = Signer("root", SECRET, "localhost")
    body = b"Action=AssumeRole"
    signed = signer.headers("POST", "/", body, {"content-type": FORM}, now=now)
    assert store.ask("POST", "/", body, signed).status == 200
    assert store.ask("POST", "/", body + b"&DurationSeconds=9000", signed).status == 400
    link = signer.link("POST", "/", now)
    for more in ({}, {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}):
        assert store.ask("POST", link, body, {"content-type": FORM, **more}).status == 403
    signature = sign_v2(SECRET, b"GET\n\n\n9999999999\n/").decode()
    listing = f"/?AWSAccessKeyId=root&Expires=9999999999&Signature={signature}"
    assert store.ask("GET", listing).status == 200
    assert store.ask("GET", listing + "&Action=AssumeRole").status == 403


def test_the_caller_identity_is_a_valid_principal(store):
    arn = store.sts(APP, "GetCallerIdentity").text("*/Arn")
    policy = document(allow("GetObject", "box/*", Principal={"AWS": arn}))
    assert store.call(ROOT, "PUT /box?policy", policy).status == 204
    session = store.assume(parent=APP, RoleSessionName="job")
    assert store.call(session, READ).status == 200
    caller = store.call(session, "GET /?Action=GetCallerIdentity")
    assert caller.text("*/Arn") == "arn:aws:sts::app:assumed-role/app/job"


def test_expiry_ends_links_and_slow_requests_but_not_a_running_upload(store):
    session = store.assume(DurationSeconds=900)
    wanted = {"bucket": "box", "key": "open", "seconds": 86400}
    link = json.loads(store.call(session, "POST /v1/links", wanted).body)
    assert lifetime_s(store, link["until"]) == pytest.approx(900, abs=1)
    assert "X-Amz-Expires=900&" in link["url"]
    (zip_link,) = json.loads(store.call(session, "GET /v1/buckets/box/zip/link").body).values()
    links = ("GET {0.path}?{0.query}".format(urlsplit(link["url"])), f"POST {zip_link}")
    assert [store.call(NOBODY, line).status for line in links] == [200, 200]
    upload = SlowClient(store, "PUT /box/slow", session, S3_PORT)
    change = SlowClient(store, "PATCH /v1/buckets/box", session, API_PORT)
    store.skip_time(900)
    assert store.call(session, READ).error == (400, "ExpiredToken")
    assert sts_error(store.sts(session, "GetCallerIdentity")) == (403, "ExpiredToken")
    assert [store.call(NOBODY, line).status for line in links] == [403, 403]
    assert change.send(b"{}").status == 403
    assert upload.send(b"x").status == 200


@pytest.mark.parametrize("line", [ROTATE, "DELETE /v1/keys/root"])
def test_a_session_and_its_uploads_end_with_the_parent(store, line):
    session = store.assume()
    upload = SlowClient(store, "PUT /box/slow", session, S3_PORT)
    assert store.call(ADMIN, line).status == 200
    assert upload.send(b"x").status == 403
    store.call(ADMIN, "POST /v1/keys", {"id": "root", "secret": SECRET, "reuse_id": True})
    assert store.call(session, READ).error == (403, "InvalidAccessKeyId")


def test_a_session_lasts_no_longer_than_the_secret_that_requested_it(store):
    before = store.assume()
    store.call(ADMIN, ROTATE, {"secret": "another-secret", "overlap": 60})
    sessions = (before, store.assume(), store.assume(parent="root.another-secret"))
    store.make_key("brief", id="brief", secret=SECRET, expires="60s")
    for parent in (ROOT, f"brief.{SECRET}"):
        assert lifetime_s(store, store.sts(parent).text(".//Expiration")) <= 60
    assert [store.call(each, READ).status for each in sessions] == [200, 200, 200]
    store.skip_time(61)
    assert [store.call(each, READ).status for each in sessions] == [403, 400, 200]


def test_an_admin_session_ends_with_the_admin_token_and_cannot_replace_it(store):
    session = store.cluster.run(
        store.features.identity.sessions.issue(VerifiedLogin(None, "ann"))
    ).bearer
    assert store.call(session, "GET /v1/keys").status == 200
    assert store.call(session, "PUT /v1/buckets/box/keys/app", {"right": "read"}).status == 200
    assert store.call(session, READ).status == 403
    replacement = {"token": "t" * 40}
    assert store.call(session, "PUT /v1/token", replacement).status == 403
    assert store.call(ADMIN, "PUT /v1/token", replacement).status == 204
    assert store.call(session, "GET /v1/keys").status == 403


def test_the_audit_log_names_the_subject(store):
    session = store.assume(RoleSessionName="nightly")
    store.call(session, "DELETE /box/open")
    (entry,) = json.loads(store.call(ADMIN, "GET /v1/audit?key=nightly").body)["entries"]
    assert (entry["key"], entry["subject"], entry["file"]) == ("root", "nightly", "box/open")
    assert json.loads(store.call(session, "GET /v1/access").body)["session"]["subject"] == "nightly"


def test_the_audit_log_names_the_file_of_a_refused_post_upload(store):
    key_id, *secrets = store.assume(parent=APP, RoleSessionName="page").split(".")
    assert store.call(NOBODY, "POST /box", signed_form(key_id, "new", *secrets)).status == 403
    (entry,) = json.loads(store.call(ADMIN, "GET /v1/audit?key=page").body)["entries"]
    assert entry["file"] == "box/new"


def test_no_credentials_are_issued_without_access_control_or_tls():
    unprotected = S3Cluster(1)
    assert unprotected.ask("POST", "/?Action=GetCallerIdentity").status == 200
    assert b"access: keys" in unprotected.ask("POST", "/?Action=AssumeRole").body
    remote = S3Cluster(1, client_ip="10.9.9.9", **WITH_KEYS)
    assert b"TLS" in remote.ask("POST", "/?Action=AssumeRoleWithWebIdentity").body


@pytest.mark.long
def test_ten_thousand_sessions_add_no_entry(store):
    table = store.features.access.keys.buckets.table
    before = dict(table.states)

    async def issue_all():
        sessions = store.features.identity.sessions
        return [await sessions.issue(VerifiedLogin("root", "job")) for _ in range(10_000)]

    issued = store.cluster.run(issue_all())
    assert len({each.id for each in issued}) == 10_000
    for session in (issued[0].bearer, issued[-1].bearer, store.assume()):
        assert store.call(session, READ).status == 200
    assert table.states == before


def test_a_link_ends_with_the_secret_that_signed_it(store):
    store.make_key("brief", id="brief", secret=SECRET, expires="120s")
    store.call(ROOT, "PUT /v1/buckets/box/keys/brief", {"right": "read"})
    store.call(ADMIN, ROTATE, {"secret": "another-secret", "overlap": 60})
    for signer, seconds in ((ROOT, 60), (f"brief.{SECRET}", 120), ("root.another-secret", 3600)):
        link = store.call(signer, "POST /v1/links", {"bucket": "box", "key": "open"})
        assert lifetime_s(store, json.loads(link.body)["until"]) == pytest.approx(seconds, abs=2)


def test_any_web_page_can_call_sts_but_not_list_buckets(store):
    page = {"origin": "https://app.test"}
    for answer, status in (
        (store.call("", "OPTIONS /", access_control_request_method="POST", **page), 200),
        (store.call(ROOT, "POST /?Action=AssumeRole", **page), 200),
        (store.call("", "POST /?Action=AssumeRole", **page), 403),
    ):
        assert (answer.status, answer.headers["access-control-allow-origin"]) == (status, "*")
    assert store.call("", "OPTIONS /", access_control_request_method="GET", **page).status == 403
    assert "access-control-allow-origin" not in store.call(ROOT, "GET /", **page).headers
