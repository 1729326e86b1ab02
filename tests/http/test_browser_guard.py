"""Web pages of other sites can neither read nor change anything. Other clients are not affected."""

from pathlib import Path
from typing import Any

import pytest

from dynamo.config import build
from dynamo.http.browser_guard import guard_peer_port, make_rest_guard
from dynamo.text.manage_header import manage_headers
from tests.rest.conftest import calls
from tests.support.http import Client, Response, logged_errors, multipart, read_responses
from tests.support.rest import Calls, RestCluster

__all__ = ["calls", "logged_errors"]

HERE = "127.0.0.1:8001"


@pytest.fixture
def cluster() -> RestCluster:
    cluster = RestCluster()
    cluster.file("k", b"kept")
    return cluster


@pytest.fixture
def client(cluster: RestCluster) -> Client:
    config = build(
        {
            "node": {"name": "n1"},
            "listen": {"api": HERE, "cluster": "127.0.0.1:7001"},
            "advertise": {"api": "n1.example:8001", "names": ["Store.example"]},
        },
        base=Path("/tmp"),
    )
    guard = make_rest_guard(config.host_names, {":9001"})
    return cluster.connect(guard=guard)


def ask(
    client: Client, method: str, path: str, host: str = HERE, body: bytes = b"", **headers: str
) -> Response:
    """Send a request with this Host header and return the response.

    An underscore in a header's name stands for a hyphen.
    """
    lines = [f"{method} {path} HTTP/1.1", f"Host: {host}", f"Content-Length: {len(body)}"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    lines += map(": ".join, manage_headers(method, path).items())
    client.wire.clear()
    client.send("\r\n".join(lines).encode() + b"\r\n\r\n" + body)
    return read_responses(client.wire.value(), [method])[0]


@pytest.mark.parametrize(
    "host",
    [
        "127.0.0.1:8001",
        "127.0.0.1",
        "192.0.2.7:8001",
        "127.1",
        "2130706433",
        "0x7f.1:8001",
        "[::1]:8001",
        "[fe80::1%25eth0]",
        "localhost:8001",
        "LOCALHOST",
        "localhost.",
        "dynamo.localhost",
        "store.example",
        "STORE.example.:443",
        "n1.example:8001",
        "n1:8001",
        "",
    ],
)
def test_a_node_answers_to_its_configured_names_and_to_ip_addresses(
    client: Client, host: str
) -> None:
    assert ask(client, "GET", "/file/b/k", host).status == 200
    assert ask(client, "DELETE", "/v1/buckets/b/objects/k", host).status == 204


@pytest.mark.parametrize(
    "host",
    [
        "evil.example",
        "evil.example:8001",
        "127.0.0.1.evil.example",
        "localhost.evil.example",
        "evil",
        "notlocalhost",
        "x.store.example",
        "store.example.evil",
        "1.2.3.4x",
    ],
)
@pytest.mark.parametrize("path", ["/file/b/k", "/v1/buckets", "/status/", "/nothing"])
def test_a_node_answers_to_no_other_host_name(client: Client, host: str, path: str) -> None:
    refused = ask(client, "GET", path, host)
    assert refused.status == 421
    assert b"advertise.names" in refused.body


def test_a_request_that_was_signed_for_the_s3_port_is_rejected_here(client: Client) -> None:
    """There, `/file/b/k` is the object `b/k` in the bucket `file`."""
    refused = ask(client, "GET", "/file/b/k", "127.0.0.1:9001")
    assert (refused.status, b"serves another API" in refused.body) == (421, True)


FOREIGN = [
    {"Origin": "http://evil.example"},
    {"Origin": "null"},
    {"Origin": "http://127.0.0.1:3000"},
    {"Origin": "http://localhost:8001"},
    {"Origin": "file://"},
    {"Sec_Fetch_Site": "cross-site"},
    {"Sec_Fetch_Site": "same-site"},
    {"Sec_Fetch_Site": "same-origin", "Origin": "http://evil.example"},
    {"Sec_Fetch_Site": "cross-site", "Origin": f"http://{HERE}"},
]
OWN = [
    {"Origin": f"http://{HERE}"},
    {"Origin": f"http://{HERE}", "Sec_Fetch_Site": "same-origin"},
    {"Origin": "https://store.example"},
    {"Sec_Fetch_Site": "none"},
    {},
]
FORM = {"Content_Type": "application/x-www-form-urlencoded"}
CHANGES = [
    ("PUT", "/v1/buckets/c", b""),
    ("DELETE", "/v1/buckets/b?recursive=true", b""),
    ("PUT", "/v1/buckets/b/objects/k", b"x"),
    ("PUT", "/v1/buckets/b/objects/k", b"x" * 100_000),
    ("DELETE", "/v1/buckets/b/objects/k", b""),
    ("POST", "/create/bucket/", b"name=c"),
    ("POST", "/delete/bucket/", b"name=b"),
    ("POST", "/delete/file/", b"name=k&bucket=b"),
]


@pytest.mark.parametrize(("method", "path", "body"), CHANGES)
@pytest.mark.parametrize("headers", FOREIGN)
def test_a_page_of_another_site_cannot_change_anything(
    client: Client,
    cluster: RestCluster,
    calls: Calls,
    method: str,
    path: str,
    body: bytes,
    headers: dict[str, str],
) -> None:
    assert ask(client, method, path, body=body, **FORM, **headers).status == 403
    assert calls == []
    assert cluster.content("k") == [b"kept"]


@pytest.mark.parametrize(("method", "path", "body"), CHANGES)
@pytest.mark.parametrize("headers", OWN)
def test_own_pages_and_other_clients_can_make_changes(
    client: Client, method: str, path: str, body: bytes, headers: dict[str, str]
) -> None:
    assert ask(client, method, path, body=body, **FORM, **headers).status in (200, 201, 204)


def test_an_upload_by_form_from_another_site_is_rejected(client: Client, calls: Calls) -> None:
    body, kind = multipart(("name", b"f", None), ("bucket", b"b", None), ("file", b"x", "x"))
    refused = ask(client, "POST", "/create/file/", body=body, Content_Type=kind, Origin="null")
    assert refused.json()["error"] == "other_site"
    assert calls == []


@pytest.mark.parametrize("kind", ["text/plain", "application/x-www-form-urlencoded", ""])
def test_json_from_a_browser_needs_the_json_content_type(client: Client, kind: str) -> None:
    """Clients that are not browsers may leave it out."""
    body, path = b'{"n": 2}', "/v1/buckets/c"
    own = {"Origin": f"http://{HERE}", "Sec_Fetch_Site": "same-origin"}
    for header, value in own.items():
        refused = ask(client, "PUT", path, body=body, Content_Type=kind, **{header: value})
        assert (refused.status, refused.json()["code"]) == (415, "bad_content_type")
    json = "application/json; charset=utf-8"
    assert ask(client, "PUT", path, body=body, Content_Type=json, **own).status == 201
    assert ask(client, "PUT", path, body=body, Content_Type=kind).status == 200


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://127.0.0.1:7001"},
        {"Sec_Fetch_Site": "same-origin"},
        {"Accept_Language": "en"},
    ],
)
def test_the_port_for_peers_rejects_browsers(cluster: RestCluster, headers: dict[str, Any]) -> None:
    client = cluster.connect(guard=guard_peer_port)
    assert ask(client, "GET", "/v1/buckets", **headers).status == 403
    assert ask(client, "GET", "/v1/buckets", "n7.example:7001").status == 200
