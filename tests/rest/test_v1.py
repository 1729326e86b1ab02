"""The HTTP API for buckets and objects: each answer of the contract, and every kind of bad
input."""

import base64
import hashlib
from unittest.mock import ANY
from urllib.parse import quote

import pytest
from blake3 import blake3
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.coordinator.requests import RequestOptions
from tests.rest.conftest import three_nodes
from tests.support.examples import examples
from tests.support.http import Client, Response, chunked, logged_errors, problem, request_bytes
from tests.support.rest import Calls, RestCluster

__all__ = ["logged_errors"]

B = "/v1/buckets/b"
K = B + "/objects/k"
LARGE = bytes(range(256)) * 1000


def siblings(cluster: RestCluster) -> None:
    """Write two concurrent versions, the second through a node that has lost its disk once."""
    cluster.nodes["n2"].node_state.actor = "n2~2"
    cluster.file("k", b"one", at="n1")
    cluster.file("k", b"three", at="n2")


# Buckets.

EMPTY_BUCKET = {"objects": 0, "bytes": 0, "exact": True, "anonymous_access": None}


def test_a_bucket_is_created_changed_and_deleted(client: Client) -> None:
    path = "/v1/buckets/new%20one"
    made = client.ask("PUT", path, b'{"n":3,"r":2,"w":"quorum","conflicts":"latest"}')
    expected = {
        "name": "new one",
        "created": "2023-11-14T22:13:20.000Z",
        "n": 3,
        "r": 2,
        "w": "quorum",
        "conflicts": "latest",
        "quorum": None,
        "public": None,
        "max_bytes": None,
    }
    assert (made.status, made.json()) == (201, expected)
    assert made.headers["x-dynamo-coordinator"] == "n1"
    assert client.ask("GET", path).json() == {**expected, **EMPTY_BUCKET}
    head = client.ask("HEAD", path)
    assert (head.status, head.body) == (200, b"")

    assert client.ask("PUT", path).json() == expected
    changed = client.ask("PATCH", path, b'{"n": null, "conflicts": null}')
    assert (changed.status, changed.json()["n"], changed.json()["w"]) == (200, None, "quorum")
    assert changed.json()["conflicts"] == "siblings"
    assert [b["name"] for b in client.ask("GET", "/v1/buckets").json()["buckets"]] == [
        "b",
        "new one",
    ]

    assert client.ask("DELETE", f"{path}?recursive=true").status == 204
    assert problem(client.ask("GET", path)) == (404, "no_such_bucket")
    assert problem(client.ask("PATCH", path, b'{"n": 1}')) == (404, "no_such_bucket")
    assert problem(client.ask("DELETE", f"{path}?recursive=true")) == (404, "no_such_bucket")
    assert client.ask("HEAD", path).status == 404


@pytest.mark.parametrize(
    "body",
    [
        b"{",
        b"[]",
        b"null",
        b'"x"',
        b"\xff",
        b'{"n":0}',
        b'{"n":-1}',
        b'{"n":1.5}',
        b'{"n":true}',
        b'{"n":"three"}',
        b'{"n":99999}',
        b'{"r":"all"}',
        b'{"w":0}',
        b'{"n":2,"w":3}',
        b'{"n":2,"r":3}',
        b'{"conflicts":"none"}',
        b'{"quorum":"lax"}',
        b'{"replicas":3}',
        b"[" * 3000,
    ],
)
def test_bad_bucket_properties_are_rejected(client: Client, calls: Calls, body: bytes) -> None:
    assert problem(client.ask("PUT", "/v1/buckets/c", body)) == (400, "bad_properties")
    assert "put_bucket" not in calls.names


def test_bucket_properties_that_are_too_long_are_rejected(client: Client) -> None:
    assert problem(client.ask("PUT", "/v1/buckets/c", b" " * 5000)) == (413, "too_large")


@pytest.mark.parametrize("name", ["a%2Fb", "a%00", "%0A", "%ff", "%", "x" * 256])
@pytest.mark.parametrize("method", ["PUT", "GET", "DELETE"])
@pytest.mark.parametrize("rest", ["", "/objects/k"])
def test_a_bad_bucket_name_is_rejected(client: Client, method: str, name: str, rest: str) -> None:
    assert problem(client.ask(method, f"/v1/buckets/{name}{rest}", b"")) == (400, "bad_name")


# Listing.


def names(response: Response) -> list[str]:
    return [entry["key"] for entry in response.json()["objects"]]


def test_a_listing_is_sorted_and_leaves_out_deleted_objects(
    client: Client, cluster: RestCluster
) -> None:
    for key in ("b", "a/2", "a/1", "é", "a.txt"):
        cluster.file(key, b"xyz")
    cluster.file("gone", b"")
    client.ask("DELETE", B + "/objects/gone")

    response = client.ask("GET", B + "/objects")

    assert names(response) == ["a.txt", "a/1", "a/2", "b", "é"]
    assert response.json()["objects"][0] == {
        "key": "a.txt",
        "size": 3,
        "etag": blake3(b"xyz").hexdigest(),
        "modified": ANY,
    }
    assert response.json()["objects"][0]["modified"].startswith("2023-11-14T22:13:20.")
    assert response.json()["next"] is None
    assert names(client.ask("GET", B + "/objects/")) == names(response)


@three_nodes
def test_a_listing_says_how_many_versions_a_file_has(client: Client, cluster: RestCluster) -> None:
    siblings(cluster)
    (entry,) = client.ask("GET", B + "/objects").json()["objects"]
    assert (entry["size"], entry["versions"]) == (5, 2)
    (bucket,) = client.ask("GET", "/v1/buckets").json()["buckets"]
    assert (bucket["objects"], bucket["bytes"], bucket["exact"]) == (1, 8, True)


def test_a_listing_can_use_a_prefix_a_delimiter_and_pages(
    client: Client, cluster: RestCluster
) -> None:
    for key in ("a", "d/1", "d/2", "e/x/1", "f"):
        cluster.file(key, b"")
    path = B + "/objects?delimiter=%2F"
    told = client.ask("GET", path).json()
    assert ([o["key"] for o in told["objects"]], told["prefixes"]) == (["a", "f"], ["d/", "e/"])
    assert names(client.ask("GET", B + "/objects?prefix=d/")) == ["d/1", "d/2"]

    seen, after = [], ""
    while True:
        page = client.ask("GET", f"{B}/objects?limit=2&start_after={quote(after, safe='')}").json()
        seen += [entry["key"] for entry in page["objects"]]
        if page["next"] is None:
            break
        after = page["next"]
    assert seen == ["a", "d/1", "d/2", "e/x/1", "f"]


@pytest.mark.parametrize(
    "query",
    ["limit=0", "limit=-1", "limit=x", "limit=1.5", "limit=", "limit=١", "max=3", "w=1",
     "prefix=a&prefix=b", "prefix=%ff", "prefix=a%00", "r=0",
     "&".join(f"a{n}=1" for n in range(40))],
)  # fmt: skip
def test_bad_listing_parameters_are_rejected(client: Client, query: str) -> None:
    assert problem(client.ask("GET", f"{B}/objects?{query}")) == (400, "bad_parameter")


def test_a_listing_of_a_missing_bucket_is_not_found(client: Client) -> None:
    assert problem(client.ask("GET", "/v1/buckets/none/objects")) == (404, "no_such_bucket")


# Objects.


@three_nodes
def test_an_object_is_written_read_and_deleted(client: Client) -> None:
    headers = {"Content-Type": "text/plain; charset=utf-8", "X-Dynamo-Meta-Colour": "grün"}
    put = client.ask("PUT", K, b"hello", headers)
    etag = blake3(b"hello").hexdigest()
    assert (put.status, put.headers["etag"]) == (200, f'"{etag}"')
    assert put.json() == {"id": "n1.1", "size": 5, "etag": etag}
    assert put.headers["x-dynamo-coordinator"] == "n1"
    assert sorted(put.headers["x-dynamo-replicas"].split(", ")) == ["n1", "n2", "n3"]

    for method in ("GET", "HEAD"):
        got = client.ask(method, K)
        assert (got.status, got.body) == (200, b"hello" if method == "GET" else b"")
        assert got.headers["content-length"] == "5"
        assert got.headers["content-type"] == "text/plain; charset=utf-8"
        assert got.headers["x-dynamo-meta-colour"] == "grün".encode().decode("latin-1")
        assert got.headers["etag"] == f'"{etag}"'
        assert got.headers["last-modified"] == "Tue, 14 Nov 2023 22:13:20 GMT"
        assert sorted(got.headers["x-dynamo-replicas"].split(", ")) == ["n1", "n2", "n3"]
        assert got.headers["x-dynamo-version"] == "n1.1"

    gone = client.ask("DELETE", K)
    assert (gone.status, gone.body) == (204, b"")
    assert gone.headers["x-dynamo-coordinator"] == "n1"
    missing = client.ask("GET", K)
    assert problem(missing) == (404, "no_such_file")
    assert missing.headers["x-dynamo-context"]
    assert client.ask("DELETE", K).status == 204
    assert client.ask("HEAD", K).status == 404


@pytest.mark.parametrize("size", [0, 1, 4096, 65_536, 65_537, 300_000])
@pytest.mark.parametrize("coding", ["length", "chunked"])
def test_a_body_of_any_size_is_stored_and_read_back(
    client: Client, cluster: RestCluster, size: int, coding: str
) -> None:
    body = (LARGE * 2)[:size]
    if coding == "length":
        client.send(request_bytes("PUT", K, body))
    else:
        client.send(request_bytes("PUT", K, None, {"Transfer-Encoding": "chunked"}) + chunked(body))
    assert client.responses()[0].status == 200
    assert cluster.content("k") == [body]
    assert client.ask("GET", K).body == body


@given(key=st.text(st.characters(codec="utf-8", exclude_characters="\0"), min_size=1, max_size=50))
@settings(max_examples=examples(40))
def test_a_key_is_kept_exactly(key: str) -> None:
    cluster = RestCluster()
    client = cluster.connect()
    path = f"{B}/objects/{quote(key, safe='/')}"
    assert client.ask("PUT", path, key.encode()).status == 200
    assert cluster.content(key) == [key.encode()]
    assert client.ask("GET", path).body == key.encode()
    assert names(client.ask("GET", B + "/objects")) == [key]


@pytest.mark.parametrize(
    ("path", "key"),
    [("a/../b", "a/../b"), ("..", ".."), ("a//b", "a//b"), ("/a", "/a"), ("a/", "a/"),
     ("a%2Fb", "a/b"), ("%252F", "%2F"), ("a+b", "a+b"), ("%C3%A9", "é"),
     ("objects/x", "objects/x"), ("%2e%2e/%2E", "../."), ("a%0Ab", "a\nb"), ("a;v=1", "a;v=1"),
     ("a%3Fb", "a?b")],
)  # fmt: skip
def test_special_characters_of_a_path_belong_to_the_key(
    client: Client, cluster: RestCluster, path: str, key: str
) -> None:
    assert client.ask("PUT", f"{B}/objects/{path}", b"x").status == 200
    assert cluster.content(key) == [b"x"]


@pytest.mark.parametrize("key", ["%ff", "%", "%zz", "%00", "x" * 1025, "%C0%AF", b"\xff"])
@pytest.mark.parametrize("method", ["PUT", "GET", "HEAD", "DELETE"])
def test_a_bad_key_is_rejected(client: Client, method: str, key: str | bytes) -> None:
    raw = key if isinstance(key, bytes) else key.encode()
    response = client.ask(method, f"{B}/objects/".encode() + raw, b"")
    assert response.status == 400
    if method != "HEAD":
        assert problem(response) == (400, "bad_name")


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_an_empty_key_is_rejected(client: Client, method: str) -> None:
    assert problem(client.ask(method, B + "/objects/", b"")) == (400, "missing_field")


@pytest.mark.parametrize("method", ["PUT", "GET", "DELETE"])
def test_an_object_of_a_missing_bucket_is_not_found(client: Client, method: str) -> None:
    path = "/v1/buckets/none/objects/k"
    assert problem(client.ask(method, path, b"")) == (404, "no_such_bucket")


# Digests and metadata.

MD5 = base64.b64encode(hashlib.md5(b"x").digest()).decode()
SHA = hashlib.sha256(b"x").hexdigest()


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({"Content-MD5": MD5}, 200),
        ({"X-Dynamo-SHA256": SHA}, 200),
        ({"X-Dynamo-SHA256": SHA.upper()}, 200),
        ({"Content-MD5": MD5, "X-Dynamo-SHA256": SHA}, 200),
        ({"Content-MD5": base64.b64encode(b"\0" * 16).decode()}, "digest_mismatch"),
        ({"X-Dynamo-SHA256": "0" * 64}, "digest_mismatch"),
        ({"Content-MD5": hashlib.md5(b"x").hexdigest()}, "bad_digest"),
        ({"Content-MD5": ""}, "bad_digest"),
        ({"Content-MD5": "!!!"}, "bad_digest"),
        ({"Content-MD5": "é"}, "bad_digest"),
        ({"X-Dynamo-SHA256": "00"}, "bad_digest"),
        ({"X-Dynamo-SHA256": "z" * 64}, "bad_digest"),
        ({"X-Dynamo-Meta-A": b"\xff"}, "bad_header"),
        ({"X-Dynamo-Meta-": "x"}, "bad_header"),
        ({"Content-Type": "x" * 300}, "bad_header"),
        ({"Content-Type": b"\xff"}, "bad_header"),
        ({"Content-Range": "bytes 0-0/5"}, "bad_header"),
    ],
)
def test_digests_and_headers_of_a_body_are_checked(
    client: Client,
    cluster: RestCluster,
    headers: dict[str, str],
    expected: int | str,
) -> None:
    response = client.ask("PUT", K, b"x", headers)
    if expected == 200:
        assert response.status == 200
    else:
        assert problem(response) == (400, expected)
        assert cluster.content("k") == []


def test_metadata_that_is_too_long_is_rejected(client: Client) -> None:
    response = client.ask("PUT", K, b"x", {"X-Dynamo-Meta-A": "x" * 8192})
    assert problem(response) == (413, "too_large")


def test_a_body_that_is_too_large_is_rejected(cluster: RestCluster) -> None:
    cluster.start("n1", limits={"max_object_bytes": 100})
    client = cluster.connect()
    assert problem(client.ask("PUT", K, b"x" * 101)) == (413, "too_large")


# Options.


@pytest.mark.parametrize(
    ("method", "query", "expected"),
    [
        ("PUT", "", RequestOptions()),
        ("PUT", "?n=3&r=1&w=2&timeout=1.5", RequestOptions(n=3, r=1, w=2, timeout=1.5)),
        ("PUT", "?quorum=strict", RequestOptions(quorum="strict")),
        ("PUT", "?w=quorum&quorum=sloppy", RequestOptions(w="quorum", quorum="sloppy")),
        ("GET", "?r=quorum&n=5", RequestOptions(r="quorum", n=5, brief=True)),
        ("GET", "?timeout=30", RequestOptions(timeout=30.0, brief=True)),
        ("HEAD", "?r=1", RequestOptions(r=1, brief=True)),
        ("DELETE", "?w=1", RequestOptions(w=1)),
    ],
)  # fmt: skip
@pytest.mark.parametrize("cluster", [5], indirect=True)
def test_options_in_the_query_reach_the_coordinator(
    client: Client,
    cluster: RestCluster,
    calls: Calls,
    method: str,
    query: str,
    expected: RequestOptions,
) -> None:
    cluster.file("k", b"x")
    response = client.ask(method, K + query, b"x" if method == "PUT" else None)
    assert response.status in (200, 204)
    assert calls[-1][1] == expected


BAD_OPTIONS = [
    *(f"{name}={value}" for name in "nrw" for value in ("0", "-1", "x", "", "1.5", "99999")),
    *(f"timeout={value}" for value in ("0", "-1", "x", "", "inf", "nan", "1e3", "99999")),
    "quorum=lax", "quorum=", "n=1&n=1", "foo=1", "N=1", "n", "=", "r=Quorum", "n=quorum",
]  # fmt: skip


@pytest.mark.parametrize("query", BAD_OPTIONS)
def test_bad_options_are_rejected(client: Client, calls: Calls, query: str) -> None:
    for method in ("PUT", "GET", "DELETE"):
        response = client.ask(method, f"{K}?{query}", b"")
        assert problem(response) == (400, "bad_parameter")
    assert calls == []


@pytest.mark.parametrize("seconds", [0.1 + 0.2, 1e-05])
def test_seconds_may_be_written_as_programs_print_them(
    client: Client, calls: Calls, seconds: float
) -> None:
    assert client.ask("PUT", f"{K}?timeout={seconds}", b"x").status == 200
    assert calls[-1][1].timeout == seconds


def test_an_option_that_does_not_fit_the_method_is_rejected(client: Client) -> None:
    assert problem(client.ask("GET", K + "?w=1")) == (400, "bad_parameter")
    assert problem(client.ask("PUT", K + "?version=n1.1", b"")) == (400, "bad_parameter")
    assert problem(client.ask("GET", "/v1/buckets?x=1")) == (400, "bad_parameter")
    assert problem(client.ask("GET", B + "?x=1")) == (400, "bad_parameter")


# Requests that are sent again.


@pytest.mark.parametrize("header", ["Idempotency-Key", "amz-sdk-invocation-id"])
def test_a_retried_request_gets_the_first_response(client: Client, header: str) -> None:
    first = client.ask("PUT", K, b"1", {header: "one"})
    again = client.ask("PUT", K, b"1", {header: "one"})
    assert (again.status, again.body) == (200, first.body)
    assert again.headers["etag"] == first.headers["etag"]
    client.ask("PUT", K, b"2", {header: "two"})
    assert problem(client.ask("PUT", K, b"1", {header: "one"})) == (409, "replaced")
    assert client.ask("GET", K).body == b"2"
    assert client.ask("DELETE", K, None, {header: "one"}).status == 204


@pytest.mark.parametrize("key", ["", "x" * 256])
def test_an_idempotency_key_that_is_empty_or_too_long_is_rejected(client: Client, key: str) -> None:
    response = client.ask("PUT", K, b"1", {"Idempotency-Key": key})
    assert problem(response) == (400, "bad_header")


# Errors.


@pytest.mark.parametrize(
    ("method", "path", "allow"),
    [
        ("POST", "/v1/buckets", "GET, HEAD"),
        ("POST", B, "DELETE, GET, HEAD, PATCH, PUT"),
        ("POST", B + "/objects", "DELETE, GET, HEAD"),
        ("POST", K, "DELETE, GET, HEAD, PUT"),
        ("PATCH", K, "DELETE, GET, HEAD, PUT"),
    ],
)
def test_other_methods_are_rejected(client: Client, method: str, path: str, allow: str) -> None:
    response = client.ask(method, path, b"")
    assert problem(response) == (405, "method_not_allowed")
    assert response.headers["allow"] == allow


@pytest.mark.parametrize(
    "path", ["/v1", "/v1/", "/v1/none", B + "/none", "/v1//buckets", B + "//objects/k"]
)
def test_unknown_paths_are_not_found(client: Client, path: str) -> None:
    assert problem(client.ask("GET", path)) == (404, "no_such_route")
