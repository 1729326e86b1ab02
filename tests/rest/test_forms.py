"""The form API does each documented operation and refuses every kind of bad input."""

import json
import random
from urllib.parse import urlencode

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import StorageFull
from tests.rest.conftest import three_nodes
from tests.support.examples import examples
from tests.support.http import (
    Client,
    Errors,
    Response,
    failure,
    logged_errors,
    multipart,
    request_bytes,
)
from tests.support.rest import Calls, RestCluster
from tests.support.s3 import API_PORT, WITH_KEYS, S3Cluster

__all__ = ["logged_errors"]

URLENCODED = "application/x-www-form-urlencoded"
LARGE = bytes(range(256)) * 1000
CLOCKS = {"n1": {"n1": 1}, "n2": {"n1": 1}, "n3": {"n1": 1}}


def post(client: Client, path: str, **fields: str) -> Response:
    body = urlencode(fields).encode()
    return client.ask("POST", path, body, {"Content-Type": URLENCODED})


def send_file(
    client: Client, path: str, data: bytes, order: str = "name bucket file", **fields: str
) -> Response:
    given = {"name": "f", "bucket": "b", **fields}
    parts = [
        ("file", data, "x.bin") if field == "file" else (field, given[field].encode(), None)
        for field in order.split()
    ]
    body, kind = multipart(*parts)
    return client.ask("POST", path, body, {"Content-Type": kind})


# Success.


@pytest.mark.parametrize("slash", ["", "/"])
@three_nodes
def test_a_file_can_be_created_read_updated_and_deleted(client: Client, slash: str) -> None:
    """Paths work with and without a slash at the end."""
    done = {"status": "Success", "node": "n1"}
    assert post(client, "/create/bucket" + slash, name="c").json() == done
    made = send_file(client, "/create/file" + slash, b"one", bucket="c")
    assert (made.status, made.json()) == (200, {**done, "vector_clocks": CLOCKS})

    read = post(client, "/read/file" + slash, name="f", bucket="c").json()
    assert (read["status"], read["node"], read["url"]) == ("Success", "n1", "/file/c/f")
    assert read["vector_clocks"] == CLOCKS
    assert client.ask("GET", read["url"]).body == b"one"

    changed = send_file(client, "/update/file" + slash, b"two", bucket="c")
    assert changed.json()["vector_clocks"]["n2"] == {"n1": 2}
    assert client.ask("GET", read["url"]).body == b"two"

    assert post(client, "/delete/file" + slash, name="f", bucket="c").json() == done
    assert client.ask("GET", read["url"]).status == 404
    assert post(client, "/delete/bucket" + slash, name="c").json() == done
    assert failure(post(client, "/delete/bucket" + slash, name="c")) == (404, "no_such_bucket")


@pytest.mark.parametrize("path", ["/status", "/status/"])
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_status_lists_every_member(method: str, path: str) -> None:
    cluster = RestCluster(2)
    cluster.cut("n2")
    client = cluster.connect()
    assert client.ask(method, path).json() == {"n1": "Live", "n2": "Down"}


def test_fields_may_come_as_multipart(client: Client) -> None:
    body, kind = multipart(("name", b"c", None))
    assert client.ask("POST", "/create/bucket/", body, {"Content-Type": kind}).status == 200


@pytest.mark.parametrize("data", [b"", b"x", LARGE], ids=len)
@pytest.mark.parametrize(
    "order", ["name bucket file", "file name bucket", "name file bucket", "bucket name file"]
)
def test_fields_come_before_or_after_the_file(
    client: Client, cluster: RestCluster, data: bytes, order: str
) -> None:
    assert send_file(client, "/create/file/", data, order).status == 200
    assert cluster.content("f") == [data]
    assert send_file(client, "/update/file/", data + b"!", order).status == 200
    assert cluster.content("f") == [data + b"!"]


@pytest.mark.parametrize(
    ("path", "order", "staged"),
    [
        ("/create/file/", "name bucket file", False),
        ("/create/file/", "name file bucket", True),
        ("/update/file/", "name bucket file", False),
        ("/update/file/", "name bucket context file", False),
        ("/update/file/", "name bucket file context", False),
        ("/update/file/", "file name bucket context", True),
    ],
)
def test_a_large_file_is_staged_only_if_its_name_or_bucket_follows(
    client: Client, cluster: RestCluster, calls: Calls, path: str, order: str, staged: bool
) -> None:
    context = ""
    if path == "/update/file/":
        cluster.file("f", b"old")
        context = post(client, "/read/file/", name="f", bucket="b").json()["context"]
    calls.clear()

    response = send_file(client, path, LARGE, order, context=context)

    assert response.status == 200
    assert ("stage" in calls.names) is staged
    assert cluster.content("f") == [LARGE]


@three_nodes
def test_an_update_with_a_context_keeps_unseen_versions(
    client: Client, cluster: RestCluster
) -> None:
    cluster.file("f", b"one")
    context = post(client, "/read/file/", name="f", bucket="b").json()["context"]
    cluster.file("f", b"unseen", at="n2")

    order = "name bucket file context"
    assert send_file(client, "/update/file/", b"two", order, context=context).status == 200

    assert sorted(cluster.content("f")) == [b"two", b"unseen"]
    response = client.ask("GET", "/file/b/f")
    assert (response.body, response.headers["x-dynamo-siblings"]) == (b"two", "2")


@three_nodes
def test_a_delete_with_a_context_keeps_unseen_versions(
    client: Client, cluster: RestCluster
) -> None:
    cluster.file("f", b"one")
    context = post(client, "/read/file/", name="f", bucket="b").json()["context"]
    cluster.file("f", b"unseen", at="n2")
    deleted = post(client, "/delete/file/", name="f", bucket="b", context=context)
    assert deleted.status == 200
    assert cluster.content("f") == [b"unseen"]


@pytest.mark.parametrize(
    "name",
    ["a b.txt", "a/b/c", "..", "../../etc/passwd", "/abs", "a//b", "x/", "100%", "a%2Fb", "a?b#c",
     "é☃", "a+b", "a\nb", "a&b=c;d", '"q"', "\\"],
)  # fmt: skip
def test_a_file_with_any_name_can_be_read_by_its_url(
    client: Client, cluster: RestCluster, name: str
) -> None:
    fields = urlencode({"name": name, "bucket": "b"}).encode()
    assert cluster.file(name, b"bytes of " + name.encode())

    url = client.ask("POST", "/read/file/", fields, {"Content-Type": URLENCODED}).json()["url"]

    assert url.isascii()
    assert client.ask("GET", url).body == b"bytes of " + name.encode()


@pytest.mark.parametrize("bucket", ["a b", "%2F", "ü", "..", "?#"])
def test_a_file_in_a_bucket_with_any_name_can_be_read_by_its_url(
    client: Client, bucket: str
) -> None:
    assert post(client, "/create/bucket/", name=bucket).status == 200
    assert send_file(client, "/create/file/", b"x", bucket=bucket).status == 200
    url = post(client, "/read/file/", name="f", bucket=bucket).json()["url"]
    assert client.ask("GET", url).body == b"x"


@given(
    name=st.text(st.characters(codec="utf-8", exclude_characters="\0\r\n"), min_size=1, max_size=40)
)
@settings(max_examples=examples(30))
def test_a_file_name_is_stored_unchanged(name: str) -> None:
    cluster = RestCluster()
    client = cluster.connect()
    assert send_file(client, "/create/file/", b"x", name=name).status == 200
    assert cluster.content(name) == [b"x"]


# GET /file/.


@pytest.mark.parametrize(
    ("stored", "name", "told"),
    [
        ("text/x-test", "f.png", "text/x-test"),
        ("", "f.png", "image/png"),
        ("application/octet-stream", "f.html", "text/html"),
        ("", "dir.png/f", "application/octet-stream"),
        ("", "f", "application/octet-stream"),
        ("a\r\nEvil: b", "f", "a  Evil: b"),
    ],
)
def test_the_content_type_is_the_stored_one_or_follows_from_the_name(
    client: Client, cluster: RestCluster, stored: str, name: str, told: str
) -> None:
    cluster.file(name, b"x", content_type=stored)
    assert client.ask("GET", f"/file/b/{name}").headers["content-type"] == told


@pytest.mark.parametrize(
    ("headers", "status", "body"),
    [
        ({}, 200, b"0123456789"),
        ({"Range": "bytes=2-4"}, 206, b"234"),
        ({"Range": "bytes=-2"}, 206, b"89"),
        ({"Range": "bytes=2-4,6-7"}, 200, b"0123456789"),
        ({"Range": "bytes=x"}, 200, b"0123456789"),
        ({"Range": "bytes=2-4", "If-Range": '"no"'}, 200, b"0123456789"),
        ({"If-None-Match": '"no"'}, 200, b"0123456789"),
    ],
)
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_a_read_returns_the_requested_range(
    client: Client,
    cluster: RestCluster,
    method: str,
    headers: dict[str, str],
    status: int,
    body: bytes,
) -> None:
    version = cluster.file("f", b"0123456789")
    response = client.ask(method, "/file/b/f", None, headers)
    if method == "HEAD":
        status, body = 200, b"0123456789"
    assert response.status == status
    assert response.headers["content-length"] == str(len(body))
    assert response.body == (b"" if method == "HEAD" else body)
    assert response.headers["etag"] == f'"{version.etag}"'
    assert response.headers["accept-ranges"] == "bytes"
    assert "x-dynamo-siblings" not in response.headers


def test_a_file_that_the_client_already_has_is_not_sent_again(
    client: Client, cluster: RestCluster
) -> None:
    cluster.file("f", b"x")
    etag = client.ask("GET", "/file/b/f").headers["etag"]
    response = client.ask("GET", "/file/b/f", None, {"If-None-Match": etag})
    assert (response.status, response.body, response.headers["etag"]) == (304, b"", etag)
    response = client.ask("GET", "/file/b/f", None, {"If-Match": '"other"'})
    assert failure(response) == (412, "precondition_failed")


def test_a_range_beyond_the_end_is_rejected(client: Client, cluster: RestCluster) -> None:
    cluster.file("f", b"0123456789")
    response = client.ask("GET", "/file/b/f", None, {"Range": "bytes=10-"})
    assert failure(response) == (416, "unsatisfiable_range")
    assert response.headers["content-range"] == "bytes */10"


def test_browsers_do_not_run_scripts_in_stored_files(client: Client, cluster: RestCluster) -> None:
    cluster.file("f.html", b"<script>")
    headers = client.ask("GET", "/file/b/f.html").headers
    assert headers["x-content-type-options"] == "nosniff"
    assert headers["content-security-policy"] == "sandbox"


def test_a_large_file_is_streamed(client: Client, cluster: RestCluster, calls: Calls) -> None:
    cluster.file("f", LARGE)
    assert client.ask("GET", "/file/b/f").body == LARGE
    response = client.ask("GET", "/file/b/f", None, {"Range": "bytes=1000-200000"})
    assert response.body == LARGE[1000:200001]
    assert calls.streams_closed == 2


# Failure.


@pytest.mark.parametrize(
    "path",
    ["/create/bucket/", "/delete/bucket/", "/create/file/", "/update/file/", "/delete/file/",
     "/read/file/"],
)  # fmt: skip
@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE", "OPTIONS"])
def test_other_methods_are_rejected(client: Client, path: str, method: str) -> None:
    response = client.ask(method, path)
    assert (response.status, response.headers["allow"]) == (405, "POST")
    if method != "HEAD":
        assert failure(response) == (405, "method_not_allowed")


@pytest.mark.parametrize(
    ("method", "path"),
    [("GET", "/"), ("GET", "/file"), ("GET", "/file/"), ("GET", "/file/b"), ("POST", "/create"),
     ("POST", "/create//bucket/"), ("GET", "/%73tatus")],
)  # fmt: skip
def test_unknown_paths_are_rejected(client: Client, method: str, path: str) -> None:
    assert failure(client.ask(method, path)) == (404, "no_such_route")


FIELDS = {
    "/create/bucket/": ["name"],
    "/delete/bucket/": ["name"],
    "/delete/file/": ["name", "bucket"],
    "/read/file/": ["name", "bucket"],
}


@pytest.mark.parametrize("path", FIELDS)
@pytest.mark.parametrize("how", ["absent", "empty"])
def test_the_error_names_a_missing_field(client: Client, path: str, how: str) -> None:
    for missing in FIELDS[path]:
        fields = dict.fromkeys(FIELDS[path], "b")
        if how == "absent":
            del fields[missing]
        else:
            fields[missing] = ""
        response = post(client, path, **fields)
        assert failure(response) == (400, "missing_field")
        assert repr(missing) in response.json()["detail"]


@pytest.mark.parametrize("path", ["/create/file/", "/update/file/"])
@pytest.mark.parametrize("size", [3, len(LARGE)])
@pytest.mark.parametrize("missing", ["name", "bucket", "file"])
def test_a_file_upload_needs_all_its_fields(
    client: Client, calls: Calls, path: str, missing: str, size: int
) -> None:
    order = " ".join(f for f in ("name", "file", "bucket") if f != missing)
    response = send_file(client, path, LARGE[:size], order)
    assert failure(response) == (400, "missing_field")
    assert repr(missing) in response.json()["detail"]
    assert "put" not in calls.names


@pytest.mark.parametrize("data", [b"small", LARGE], ids=["small", "large"])
@pytest.mark.parametrize("order", [1, -1])
def test_a_file_may_have_only_an_encoded_name(client: Client, data: bytes, order: int) -> None:
    """urllib3 before 1.25 sends a name that is not ASCII in this way."""
    parts = [("name", b"f", None), ("bucket", b"b", None), ("file", data, "x")]
    body, kind = multipart(*parts[::order])
    body = body.replace(b'filename="x"', b"filename*=utf-8''b%C3%BCro.txt")
    assert client.ask("POST", "/create/file/", body, {"Content-Type": kind}).status == 200
    assert client.ask("GET", "/file/b/f").body == data


@pytest.mark.parametrize("path", ["/create/file/", "/update/file/"])
@pytest.mark.parametrize("filename", [None, ""])
def test_the_file_field_must_contain_a_file(
    client: Client, path: str, filename: str | None
) -> None:
    body, kind = multipart(("name", b"f", None), ("bucket", b"b", None), ("file", b"x", filename))
    response = client.ask("POST", path, body, {"Content-Type": kind})
    assert failure(response) == (400, "missing_field")
    assert failure(post(client, path, name="f", bucket="b", file="x")) == (400, "missing_field")


@pytest.mark.parametrize(
    ("path", "fields", "expected"),
    [
        ("/create/bucket/", {"name": "b"}, (409, "bucket_exists")),
        ("/create/bucket/", {"name": "a/b"}, (400, "bad_name")),
        ("/create/bucket/", {"name": "a\0"}, (400, "bad_name")),
        ("/create/bucket/", {"name": "x" * 256}, (400, "bad_name")),
        ("/delete/bucket/", {"name": "none"}, (404, "no_such_bucket")),
        ("/delete/file/", {"name": "none", "bucket": "b"}, (404, "no_such_file")),
        ("/delete/file/", {"name": "f", "bucket": "none"}, (404, "no_such_bucket")),
        ("/delete/file/", {"name": "f", "bucket": "b", "context": "zz"}, (400, "bad_context")),
        ("/delete/file/", {"name": "x" * 1025, "bucket": "b"}, (400, "bad_name")),
        ("/read/file/", {"name": "none", "bucket": "b"}, (404, "no_such_file")),
        ("/read/file/", {"name": "f", "bucket": "none"}, (404, "no_such_bucket")),
        ("/read/file/", {"name": "f", "bucket": "../b"}, (400, "bad_name")),
        ("/read/file/", {"name": "a\0b", "bucket": "b"}, (400, "bad_name")),
    ],
)
def test_an_invalid_form_gets_the_right_error(
    client: Client, path: str, fields: dict[str, str], expected: tuple[int, str]
) -> None:
    assert failure(post(client, path, **fields)) == expected
    assert not client.closed


@pytest.mark.parametrize(
    ("path", "fields", "expected"),
    [
        ("/create/file/", {"name": "there"}, (409, "file_exists")),
        ("/create/file/", {"bucket": "none"}, (404, "no_such_bucket")),
        ("/create/file/", {"name": "x" * 1025}, (400, "bad_name")),
        ("/create/file/", {"bucket": "a/b"}, (400, "bad_name")),
        ("/update/file/", {"name": "none"}, (404, "no_such_file")),
        ("/update/file/", {"bucket": "none"}, (404, "no_such_bucket")),
        ("/update/file/", {"name": "there", "context": "zz"}, (400, "bad_context")),
    ],
)
@pytest.mark.parametrize("size", [3, len(LARGE)])
def test_an_invalid_file_upload_gets_the_right_error(
    client: Client,
    cluster: RestCluster,
    path: str,
    fields: dict[str, str],
    expected: tuple[int, str],
    size: int,
) -> None:
    cluster.file("there", b"old")
    order = "name bucket context file" if "context" in fields else "name bucket file"
    assert failure(send_file(client, path, LARGE[:size], order, **fields)) == expected
    assert cluster.content("there") == [b"old"]


def test_the_context_of_another_file_is_rejected(client: Client, cluster: RestCluster) -> None:
    cluster.file("f", b"x")
    cluster.file("g", b"x")
    context = post(client, "/read/file/", name="g", bucket="b").json()["context"]
    response = post(client, "/delete/file/", name="f", bucket="b", context=context)
    assert failure(response) == (400, "bad_context")


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/file/none/f", (404, "no_such_bucket")),
        ("/file/b/none", (404, "no_such_file")),
        ("/file/b/%ff", (400, "bad_name")),
        ("/file/b/%zz", (400, "bad_name")),
        ("/file/b/a%00", (400, "bad_name")),
        ("/file/a%2Fb/f", (400, "bad_name")),
        ("/file/b/" + "x" * 1025, (400, "bad_name")),
        ("/file/b/", (400, "missing_field")),
    ],
)
def test_an_invalid_url_gets_the_right_error(
    client: Client, path: str, expected: tuple[int, str]
) -> None:
    assert failure(client.ask("GET", path)) == expected


@three_nodes
def test_a_quorum_error_says_how_many_replicas_answered(
    client: Client, cluster: RestCluster
) -> None:
    cluster.file("f", b"x")
    for name in ("n2", "n3"):
        cluster.cut(name, known=False)
    response = post(client, "/read/file/", name="f", bucket="b")
    assert failure(response) == (503, "quorum_not_met")
    assert "3 replicas" in response.json()["detail"]
    assert "1 answered" in response.json()["detail"]


def test_node_failures_are_reported_to_the_client(
    client: Client, cluster: RestCluster, logged_errors: Errors
) -> None:
    cluster.nodes["n1"].drive.fault = StorageFull()
    assert failure(send_file(client, "/create/file/", LARGE)) == (507, "storage_full")
    logged_errors.clear()  # The node cannot even delete the chunks that it has got.
    cluster.nodes["n1"].view.joined = False
    assert failure(post(client, "/create/bucket/", name="c")) == (503, "not_ready")


# Malformed forms.

WHOLE, KIND = multipart(("name", b"f", None), ("bucket", b"b", None), ("file", b"abc", "x"))


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        (WHOLE[:-1] + b"", KIND.replace("frontier", "other")),
        (WHOLE[:-6], KIND),
        (WHOLE[:60], KIND),
        (b"", KIND),
        (b"garbage", KIND),
        (WHOLE, "multipart/form-data"),
        (WHOLE, "multipart/form-data; boundary="),
        (WHOLE, "multipart/form-data; boundary=" + "x" * 300),
        (WHOLE.replace(b"form-data", b"attachment"), KIND),
        (WHOLE.replace(b"Content-Disposition", b"Content Disposition"), KIND),
        (WHOLE.replace(b'name="name"', b'name="bucket"'), KIND),
        (b"{}", "application/json"),
        (b"name=f&name=f", URLENCODED),
        (b"&".join(b"f%d=1" % at for at in range(40)), URLENCODED),
        (multipart(*[(f"f{at}", b"x", None) for at in range(40)])[0], KIND),
    ],
)
@pytest.mark.parametrize("path", ["/create/file/", "/read/file/"])
def test_a_malformed_form_is_rejected(
    client: Client, cluster: RestCluster, path: str, body: bytes, kind: str
) -> None:
    response = client.ask("POST", path, body, {"Content-Type": kind})
    assert failure(response) == (400, "bad_form")
    assert cluster.content("f") == []


def test_a_field_above_its_size_limit_is_rejected(client: Client) -> None:
    response = post(client, "/create/bucket/", name="x" * 30_000)
    assert failure(response) == (413, "too_large")
    body, kind = multipart(("name", b"x" * 30_000, None))
    response = client.ask("POST", "/create/bucket/", body, {"Content-Type": kind})
    assert failure(response) == (413, "too_large")
    data = urlencode({"name": "x" * 300_000}).encode()
    client.send(request_bytes("POST", "/create/bucket/", data, {"Content-Type": URLENCODED}))
    assert client.responses()[-1].status == 413


@pytest.mark.parametrize("field", ["name", "bucket"])
def test_a_field_must_be_utf8(client: Client, field: str) -> None:
    given = {"name": b"f", "bucket": b"b", field: b"\xff"}
    body = b"&".join(
        name.encode() + b"=" + value.replace(b"\xff", b"%FF") for name, value in given.items()
    )
    response = client.ask("POST", "/read/file/", body, {"Content-Type": URLENCODED})
    assert failure(response) == (400, "bad_name")
    body, kind = multipart(*[(name, value, None) for name, value in given.items()])
    response = client.ask("POST", "/read/file/", body, {"Content-Type": kind})
    assert failure(response) == (400, "bad_name")


@pytest.mark.parametrize("order", ["name bucket file", "file name bucket"])
def test_a_form_that_is_cut_off_after_the_file_stores_nothing(
    client: Client, cluster: RestCluster, order: str
) -> None:
    """The coordinator has already got the bytes of the file, but not the end of the body."""
    parts = [
        ("file", LARGE, "x") if name == "file" else (name, b"b", None) for name in order.split()
    ]
    body, kind = multipart(*parts)
    data = request_bytes("POST", "/create/file/", body, {"Content-Type": kind})
    client.send(data[:-4])
    client.half_close()
    assert failure(client.responses()[0]) == (400, "incomplete_body")
    assert cluster.content("b") == []


@pytest.mark.parametrize("data", [b"x", LARGE], ids=len)
def test_a_second_file_is_rejected(client: Client, cluster: RestCluster, data: bytes) -> None:
    body, kind = multipart(
        ("name", b"f", None), ("bucket", b"b", None), ("file", data, "x"), ("file", b"", "y")
    )
    response = client.ask("POST", "/create/file/", body, {"Content-Type": kind})
    assert failure(response) == (400, "bad_form")
    assert cluster.content("f") == []


def test_unknown_fields_and_files_are_ignored(client: Client, cluster: RestCluster) -> None:
    body, kind = multipart(
        ("extra", b"1", None),
        ("other", LARGE, "y"),
        ("name", b"f", None),
        ("bucket", b"b", None),
        ("file", b"abc", "x"),
        ("more", LARGE, "z"),
    )
    assert client.ask("POST", "/create/file/", body, {"Content-Type": kind}).status == 200
    assert cluster.content("f") == [b"abc"]


@given(seed=st.integers(0, 2**32), size=st.sampled_from([0, 10, 70_000, 200_000]))
@settings(max_examples=examples(25))
def test_a_form_is_read_correctly_however_it_is_split(seed: int, size: int) -> None:
    rng = random.Random(seed)
    cluster = RestCluster()
    client = cluster.connect()
    data = (b"--frontier\r\n" + rng.randbytes(50)) * (size // 62)
    parts = [
        ("name", b"f", None),
        ("bucket", b"b", None),
        ("file", data.replace(b"\n--f", b""), "x"),
    ]
    rng.shuffle(parts)
    body, kind = multipart(*parts)
    raw = request_bytes("POST", "/create/file/", body, {"Content-Type": kind})

    while raw:
        cut = rng.choice([1, 10, 1000, 40_000, 100_000])
        client.send(raw[:cut])
        raw = raw[cut:]

    assert client.responses()[0].status == 200
    assert cluster.content("f") == [data.replace(b"\n--f", b"")]


def test_a_large_file_is_never_in_memory_as_a_whole(
    client: Client, cluster: RestCluster, calls: Calls
) -> None:
    """While the coordinator does not read, the client's connection is paused."""
    body, kind = multipart(("name", b"f", None), ("bucket", b"b", None), ("file", LARGE * 20, "x"))
    data = request_bytes("POST", "/create/file/", body, {"Content-Type": kind})
    with calls.held():
        at = client.send_until_paused(data, 30_000)
    assert at < 500_000

    client.send_pieces(data[at:], 30_000)

    assert client.responses()[0].status == 200
    assert cluster.content("f") == [LARGE * 20]


def test_an_upload_from_a_lost_connection_stores_nothing(
    client: Client, cluster: RestCluster
) -> None:
    body, kind = multipart(("name", b"f", None), ("bucket", b"b", None), ("file", LARGE, "x"))
    client.send(request_bytes("POST", "/create/file/", body, {"Content-Type": kind})[:-10])
    client.vanish()
    assert cluster.content("f") == []


def nodes_in_failures(s3: S3Cluster, **headers: str) -> set[str | None]:
    """Send each form without its fields, and return the values of `node` in the failures."""
    forms = ("create/bucket", "delete/bucket", "create/file", "update/file", "delete/file")
    responses = [s3.ask("POST", f"/{form}/", b"", headers, port=API_PORT) for form in forms]
    failures = [json.loads(response.body) for response in responses]
    assert {content["status"] for content in failures} == {"Failure"}
    return {content.get("node") for content in failures}


def test_a_failure_names_the_node() -> None:
    assert nodes_in_failures(S3Cluster(1)) == {"n1"}


def test_with_access_keys_a_failure_names_the_node_only_to_authenticated_clients() -> None:
    s3 = S3Cluster(1, **WITH_KEYS)
    credential = "Bearer {id}.{secret}".format(**s3.make_key("owner"))
    assert nodes_in_failures(s3, Authorization=credential) == {"n1"}
    assert nodes_in_failures(s3, Authorization=credential + "x") == {None}
    assert nodes_in_failures(s3) == {None}
