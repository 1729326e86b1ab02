"""A proxy neither publishes an open node, nor opens a policy."""

import json
from unittest.mock import patch

import pytest

from dynamo.http.forwarded import PROXY_HEADERS
from dynamo.kernel.settings import Settings
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.linked_store import FILES, OWNER, LinkedStore
from tests.support.s3 import S3Cluster, request_of

FORWARDED = {"X-Forwarded-For": "192.0.2.7"}
OWN_NETWORK = {"aws:SourceIp": "127.0.0.0/24"}
OTHER_NETWORK = {"aws:SourceIp": "192.0.2.0/24"}
PATHS = {S3_PORT: "/box/a", API_PORT: f"{FILES}/a"}
WEBSITE = (
    b"<WebsiteConfiguration><IndexDocument><Suffix>a</Suffix></IndexDocument>"
    b"</WebsiteConfiguration>"
)


def list_problems(answer):
    return {problem["code"]: problem["severity"] for problem in json.loads(answer.body)["problems"]}


def start_on_loopback(**settings):
    with patch.object(Settings, "is_exposed", False):
        return S3Cluster(1, **settings)


@pytest.fixture(scope="module")
def open_store() -> S3Cluster:
    store = start_on_loopback(access="local")
    for bucket in ("box", "minio", "www.example.com"):
        assert store.ask("PUT", f"/{bucket}").status == 200
        for key in ("a", "minio/health/live", "health/live"):
            assert store.ask("PUT", f"/{bucket}/{key}", b"private").status == 200
    assert store.ask("PUT", "/www.example.com?website", WEBSITE).status == 200
    return store


@pytest.mark.parametrize("header", sorted(PROXY_HEADERS))
def test_a_node_with_local_access_refuses_each_sign_of_a_proxy(open_store, header):
    for port, path in PATHS.items():
        answer = open_store.ask("GET", path, headers={header.decode(): "x"}, port=port)
        assert answer.status == 403
        assert b"`access: keys`" in answer.body
        assert b"`access: open`" in answer.body
        assert open_store.ask("GET", path, port=port).body == b"private"


@pytest.mark.parametrize(
    ("port", "line", "headers"),
    [
        (API_PORT, "DELETE /v1/buckets/box?purge=true", {}),
        (API_PORT, f"OPTIONS {FILES}/a", {"Origin": "https://example.com"}),
        *((API_PORT, f"GET {path}", {}) for path in ("/", "/v1/keys", "/metrics", "/v1/problems")),
        (S3_PORT, "GET /", {"Host": "www.example.com"}),
        (S3_PORT, "PUT /healthz", {}),
        (S3_PORT, "PUT /minio/health/live", {}),
        (S3_PORT, "GET /minio/health/live", {"Host": "box.localhost"}),
        (S3_PORT, "GET /minio/health/live", {"Host": "www.example.com"}),
        (S3_PORT, "GET /minio/health/live", {"Authorization": "AWS a:b"}),
        (S3_PORT, "GET /minio/health/live?Signature=a", {}),
    ],
)
def test_no_route_is_open_to_a_proxy(open_store, port, line, headers):
    answer = open_store.ask(*line.split(), headers=FORWARDED | headers, port=port)
    assert (answer.status, b"through a proxy" in answer.body) == (403, True)


def test_http_1_0_counts_as_a_proxy(open_store):
    for port, path in PATHS.items():
        request = request_of("GET", path).replace(b"HTTP/1.1", b"HTTP/1.0")
        assert open_store.send(request, port=port).status == 403


def test_health_checks_pass_through_a_proxy(open_store):
    for port, path in (
        (API_PORT, "/healthz"),
        (API_PORT, "/readyz"),
        (S3_PORT, "/minio/health/live"),
    ):
        answer = open_store.ask("GET", path, headers=FORWARDED, port=port)
        assert (answer.status, b"private" in answer.body) == (200, False)


def test_a_listed_proxy_is_refused_too_as_the_doctor_foresees():
    store = start_on_loopback(access="local", http={"trusted_proxies": ["127.0.0.1"]})
    assert list_problems(store.ask("GET", "/v1/problems", port=API_PORT))["proxy_refused"] == "note"
    assert store.ask("GET", "/", headers=FORWARDED).status == 403


def test_access_open_admits_a_proxy():
    store = start_on_loopback(access="open", http={"trusted_proxies": ["127.0.0.1"]})
    for port, path in (S3_PORT, "/"), (API_PORT, "/v1/buckets"):
        assert store.ask("GET", path, headers=FORWARDED, port=port).status == 200
    assert "proxy_refused" not in list_problems(store.ask("GET", "/v1/problems", port=API_PORT))


@pytest.fixture(scope="module")
def store() -> LinkedStore:
    return LinkedStore()


def make_policy(effect, condition, **principal):
    statement = {"Effect": effect, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::box/*"}
    statement |= {"Condition": condition, **principal}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def set_policy(store, effect, condition):
    policy = make_policy(effect, condition, Principal="*")
    assert store.s3("PUT", "/box?policy", policy.encode(), OWNER).status in (200, 204)


def read_statuses(store, headers, key=""):
    headers = headers | ({"Authorization": f"Bearer {key}"} if key else {})
    return {store.ask("GET", path, b"", headers, port=port).status for port, path in PATHS.items()}


@pytest.mark.parametrize(
    ("effect", "condition", "key", "direct", "forwarded"),
    [
        ("Allow", {"IpAddress": OWN_NETWORK}, "", 200, 403),
        ("Allow", {"IpAddress": OTHER_NETWORK}, "", 403, 403),
        ("Allow", {"NotIpAddress": OWN_NETWORK}, "", 403, 403),
        ("Allow", {"Bool": {"aws:SecureTransport": "false"}}, "", 200, 200),
        ("Deny", {"NotIpAddress": OWN_NETWORK}, OWNER, 200, 403),
        ("Deny", {"IpAddress": OWN_NETWORK}, OWNER, 403, 403),
        ("Deny", {"IpAddress": {"aws:SourceIp": "203.0.113.0/24"}}, OWNER, 200, 200),
    ],
)
def test_an_unlisted_proxy_needs_permission_with_and_without_its_address(
    store, effect, condition, key, direct, forwarded
):
    set_policy(store, effect, condition)
    assert read_statuses(store, {}, key) == {direct}
    for headers in FORWARDED, {"Via": "1.1 proxy"}:
        assert read_statuses(store, headers, key) == {forwarded}


def test_the_refusal_of_a_link_names_the_setting_and_so_does_the_doctor(store):
    set_policy(store, "Deny", {"NotIpAddress": OWN_NETWORK})
    link = store.link()
    assert store.visit("GET", link).status == 200
    answer = store.visit("GET", link, **FORWARDED)
    assert (answer.status, b"`http.trusted_proxies`" in answer.body) == (403, True)
    assert b"The policy must then name the clients" in answer.body
    store.cluster.pass_time(10)
    assert list_problems(store.rest("GET", "/v1/problems"))["proxy_unlisted"] == "note"


def test_an_unlisted_proxy_does_not_open_the_policy_of_a_key(store):
    store.s3("DELETE", "/box?policy", token=OWNER)
    store.make_key("app", id="app", secret="the-secret")
    store.succeed("key policy app -", make_policy("Allow", {"IpAddress": OWN_NETWORK}))
    assert read_statuses(store, {}, "app.the-secret") == {200}
    assert read_statuses(store, FORWARDED, "app.the-secret") == {403}


def test_a_listed_proxy_must_report_a_client_that_is_no_proxy():
    store = LinkedStore(http={"trusted_proxies": ["127.0.0.1"]})
    set_policy(store, "Allow", {"IpAddress": {"aws:SourceIp": ["127.0.0.1", "192.0.2.7"]}})
    assert read_statuses(store, {}) == read_statuses(store, FORWARDED) == {200}
    assert read_statuses(store, {"X-Real-IP": "203.0.113.7"}) == {403}
    assert read_statuses(store, {"X-Forwarded-For": "203.0.113.7, 192.0.2.7"}) == {403}


@pytest.mark.parametrize(("listed", "has_note"), [([], True), (["127.0.0.1"], False)])
def test_the_doctor_names_an_unlisted_proxy_before_any_refusal(listed, has_note):
    store = LinkedStore(http={"trusted_proxies": listed})

    def is_named():
        store.cluster.pass_time(10)
        return "proxy_unlisted" in list_problems(store.rest("GET", "/v1/problems"))

    for headers in FORWARDED, {"X-Forwarded-For": "10.0.0.1, 192.0.2.7"}:
        assert read_statuses(store, headers, OWNER) == {200}
    assert not is_named()
    set_policy(store, "Deny", {"IpAddress": OTHER_NETWORK})
    assert is_named() == has_note
    store.s3("DELETE", "/box?policy", token=OWNER)
    assert not is_named()
    store.make_key("app", id="app", policy=make_policy("Allow", {"IpAddress": OTHER_NETWORK}))
    assert is_named() == has_note
