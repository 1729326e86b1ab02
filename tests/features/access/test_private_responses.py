"""Which responses are kept from shared caches and from other origins."""

import base64
import hmac
import json
from urllib.parse import urlencode

import pytest

from dynamo.http.shared_caches import FOR_ONE_REQUEST, FOR_SAME_AUTHORIZATION, add_private_headers
from dynamo.text.cache_control import DEFAULT_CACHE_CONTROL
from tests.support.linked_store import FILES, OWNER, LinkedStore
from tests.support.s3_commands import ADMIN

BEARER = f"Bearer {OWNER}"
BASIC = "basic " + base64.b64encode(OWNER.replace(".", ":").encode()).decode()
UNMARKED = (None, None, None)
PRIVATE = (DEFAULT_CACHE_CONTROL, None, None)
NOT_EMBEDDED = (DEFAULT_CACHE_CONTROL, "same-origin", "SAMEORIGIN")
NOT_STORED = ("no-store", "no-store", "0")


@pytest.fixture(scope="module")
def store() -> LinkedStore:
    return LinkedStore()


def marks(answer):
    names = ("cache-control", "cross-origin-resource-policy", "x-frame-options")
    return tuple(map(answer.headers.get, names))


@pytest.mark.parametrize("path", [f"{FILES}/a", f"{FILES}/absent", FILES, "/file/box/a", "/v1"])
def test_a_response_that_needed_credentials_is_private(store, path):
    for method in ("GET", "HEAD"):
        for headers in ({}, {"Range": "bytes=1-"}, {"If_None_Match": "*"}):
            assert marks(store.visit(method, path, Authorization=BEARER, **headers)) == PRIVATE
            assert marks(store.visit(method, path, Authorization=BASIC, **headers)) == NOT_EMBEDDED


@pytest.mark.parametrize("path", ["/v1/keys", "/v1/audit", "/metrics", "/status/"])
def test_the_responses_to_the_admin_are_private(store, path):
    assert marks(store.rest("GET", path, token=ADMIN)) == PRIVATE


def test_a_file_keeps_its_own_cache_control_but_cannot_be_embedded(store):
    store.s3("PUT", "/box/cached", b"x", OWNER, Cache_Control="max-age=5")
    for headers in ({}, {"If_None_Match": "*"}):
        answer = store.visit("GET", f"{FILES}/cached", Authorization=BASIC, **headers)
        assert marks(answer) == ("max-age=5", *NOT_EMBEDDED[1:])


def test_links_public_files_and_s3_get_no_default_despite_a_remembered_password(store):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Statement": [statement | {"Resource": "arn:aws:s3:::mixed/open/*"}]}
    store.s3("PUT", "/mixed", token=OWNER)
    store.s3("PUT", "/mixed?policy", json.dumps(policy).encode(), OWNER)
    for path in ("/mixed/open/a", "/mixed/a"):
        store.s3("PUT", path, b"x", OWNER)
    store.s3("PUT", "/box/shared", b"x", OWNER, X_Amz_Acl="public-read")
    for path in (store.link(), "/file/public/a", "/file/mixed/open/a", f"{FILES}/shared"):
        for headers in ({}, {"Authorization": BASIC}):
            answer = store.visit("GET", path, **headers)
            assert (answer.status, marks(answer)) == (200, UNMARKED), path
    assert marks(store.visit("GET", "/file/mixed/a", Authorization=BASIC)) == NOT_EMBEDDED
    assert marks(store.stored("a")) == UNMARKED


def test_a_program_that_sends_the_default_back_does_not_store_it(store):
    answer = store.visit("GET", f"{FILES}/a", Authorization=BEARER)
    for value in (answer.headers["cache-control"], f"{DEFAULT_CACHE_CONTROL},"):
        store.visit("PUT", f"{FILES}/rest", b"x", Authorization=BEARER, Cache_Control=value)
        store.s3("PUT", "/box/s3", b"x", OWNER, Cache_Control=value)
        source = {"bucket": "box", "key": "rest", "cache_control": value or None}
        assert store.rest("POST", "/v1/buckets/box/copy/copied", source, token=OWNER).status == 200
        for key in ("rest", "s3", "copied"):
            assert (store.stored(key).body, marks(store.stored(key))) == (b"x", UNMARKED)


def cache_marks(answer):
    assert answer.status in (200, 206, 304)
    names = ("vary", "cdn-cache-control", "surrogate-control", "x-accel-expires")
    return tuple(map(answer.headers.get, names))


@pytest.mark.parametrize("method", ["GET", "HEAD"])
@pytest.mark.parametrize("headers", [{}, {"Range": "bytes=1-"}, {"If_None_Match": "*"}])
def test_no_shared_cache_keeps_a_private_file_whatever_its_cache_control(store, method, headers):
    store.s3("PUT", "/box/long", b"xy", OWNER, Cache_Control="public, s-maxage=60")
    answers = [
        (store.visit(method, f"{FILES}/long", Authorization=BEARER, **headers), "Authorization"),
        (store.s3(method, "/box/long", token=OWNER, **headers), "Authorization"),
    ]
    if method == "GET":
        answers.append((store.visit(method, store.link("long"), **headers), "*"))
    for answer, vary in answers:
        assert cache_marks(answer) == (vary, *NOT_STORED)
        assert answer.headers["cache-control"] == "public, s-maxage=60"


def test_a_link_of_signature_version_2_is_for_one_request(store):
    key_id, _, secret = OWNER.partition(".")
    expires = int(store.cluster.nodes["n1"].features.access.credentials.wall_clock()) + 60
    digest = hmac.digest(secret.encode(), f"GET\n\n\n{expires}\n/box/a".encode(), "sha1")
    query = {"AWSAccessKeyId": key_id, "Expires": expires, "Signature": base64.b64encode(digest)}
    assert cache_marks(store.ask("GET", f"/box/a?{urlencode(query)}")) == ("*", *NOT_STORED)


@pytest.mark.parametrize(
    ("private_headers", "vary"),
    [(FOR_ONE_REQUEST, b"*"), (FOR_SAME_AUTHORIZATION, b"Origin, Accept, Authorization")],
)
def test_vary_is_one_line_in_which_a_star_stands_alone(private_headers, vary):
    headers = add_private_headers(((b"Vary", b"Origin"), (b"Vary", b"Accept")), private_headers)
    assert [value for name, value in headers if name == b"Vary"] == [vary]


def test_the_nginx_file_passes_the_mark_on_to_a_cache_in_front(store):
    assert store.succeed("connect nginx").stdout.count("proxy_pass_header X-Accel-Expires;") == 2


def test_a_client_cannot_ask_for_a_private_file_to_be_cached(store):
    answer = store.s3("GET", "/box/a?response-cache-control=public", token=OWNER)
    assert cache_marks(answer) == ("Authorization", *NOT_STORED)


@pytest.fixture(scope="module")
def office(store) -> LinkedStore:
    store.s3("PUT", "/office", token=OWNER)
    for key in "limited", "open":
        store.s3("PUT", f"/office/{key}", b"x", OWNER)
    return store


def limit_office(store, effect, condition, **elements):
    """Open the file `open` to everybody, and limit the listing and the file `limited`."""
    arn = "arn:aws:s3:::office"
    statement = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:ListBucket"]}
    limit = {"Effect": effect, "Resource": [arn, f"{arn}/limited"], "Condition": condition}
    statements = [
        statement | {"Resource": [arn, f"{arn}/*"]} if effect == "Deny" else None,
        statement | {"Action": "s3:GetObject", "Resource": f"{arn}/open"},
        statement | limit | elements,
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": [*filter(None, statements)]})
    assert store.s3("PUT", "/office?policy", policy.encode(), OWNER).status in (200, 204)


@pytest.mark.parametrize(
    ("effect", "condition"),
    [
        ("Allow", {"IpAddress": {"aws:SourceIp": "127.0.0.0/24"}}),
        ("Allow", {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}),
        ("Allow", {"StringNotEquals": {"aws:Referer": "other"}}),
        ("Allow", {"StringNotEquals": {"aws:userid": "x${aws:Referer}"}}),
        ("Allow", {"DateLessThan": {"aws:CurrentTime": "2999-01-01T00:00:00Z"}}),
        ("Deny", {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}),
        ("Deny", {"StringEquals": {"aws:UserAgent": "robot"}}),
        ("Deny", {"NumericGreaterThan": {"aws:EpochTime": "99999999999"}}),
    ],
)
def test_what_a_policy_limits_by_the_request_is_not_cached(office, effect, condition):
    limit_office(office, effect, condition)
    for path in "/office/limited", "/office?list-type=2":
        assert cache_marks(office.ask("GET", path)) == ("*", *NOT_STORED)
        assert cache_marks(office.s3("GET", path, token=OWNER)) == ("Authorization", *NOT_STORED)
    for path in "/file/office/limited", "/v1/buckets/office/objects":
        assert cache_marks(office.visit("GET", path)) == ("*", *NOT_STORED)
    for path in "/office/open", "/public/a":
        for answer in office.ask("GET", path), office.s3("GET", path, token=OWNER):
            assert cache_marks(answer) == (None,) * 4


def test_a_limit_of_tls_of_other_actions_or_of_keys_leaves_a_file_public(office):
    elsewhere = {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}
    for condition, elements in (
        ({"Bool": {"aws:SecureTransport": "true"}}, {}),
        (elsewhere, {"Action": "s3:PutObject"}),
        (elsewhere, {"Principal": {"AWS": OWNER.partition(".")[0]}}),
    ):
        limit_office(office, "Deny", condition, **elements)
        assert cache_marks(office.ask("GET", "/office/limited")) == (None,) * 4
