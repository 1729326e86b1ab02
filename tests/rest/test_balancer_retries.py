"""A request gets one true answer, although a load balancer may send it to several nodes."""

import json
from itertools import count
from unittest import mock

import pytest

from dynamo.errors import NotReady, StorageFault, StorageFull
from dynamo.features.access.gate import AccessGate
from dynamo.kernel.coordinator.buckets.bucket_register import BucketRegister
from tests.support.cluster import API_PORT, S3_PORT, body_of
from tests.support.http import multipart
from tests.support.s3 import ADMIN, WITH_KEYS, Answer, S3Cluster

LARGE = body_of(1_200_000)
_ids = count()


@pytest.fixture(scope="module")
def store() -> S3Cluster:
    store = S3Cluster()
    assert api(store, "PUT", "/v1/buckets/siblings").status == 201
    store.make_bucket("latest")
    store.make_bucket("versions")
    assert api(store, "PUT", "/v1/buckets/versions/settings", b'{"versioning":"on"}').status == 200
    return store


def api(store, method, path, body=b"", headers=None, at="n1") -> Answer:
    return store.ask(method, path, body, headers, at=at, port=API_PORT)


def form(**fields):
    parts = [(n, v, "f") if n == "file" else (n, v.encode(), None) for n, v in fields.items()]
    body, content_type = multipart(*parts)
    return body, {"Content-Type": content_type}


def balancer_key():
    return {"Idempotency-Key": f"balancer-{next(_ids)}"}


def sdk_key():
    return {"amz-sdk-invocation-id": str(next(_ids)), "amz-sdk-request": "attempt=1; max=3"}


def forwarded_sdk_key():
    return {**sdk_key(), "X-Forwarded-For": "192.0.2.1"}


def prepare_write(store, kind, bucket, name):
    """Return the port, method, path, body and headers of a write."""
    path = f"/v1/buckets/{bucket}/objects/{name}"
    if kind == "create form":
        return API_PORT, "POST", "/create/file/", *form(bucket=bucket, name=name, file=b"mine")
    old = api(store, "PUT", path, b"old")
    condition = {} if bucket == "siblings" else {"If-Match": old.headers["etag"]}
    tags = f"/v1/buckets/{bucket}/tags/{name}"
    change = {**json.loads(api(store, "GET", tags).body), "tags": {"k": "v"}}
    file = {"bucket": bucket, "name": name}
    return {
        "update form": (API_PORT, "POST", "/update/file/", *form(**file, file=b"mine")),
        "delete form": (API_PORT, "POST", "/delete/file/", *form(**file)),
        "put": (API_PORT, "PUT", path, LARGE[:70_000], {}),
        "put if": (API_PORT, "PUT", path, b"mine", condition),
        "delete": (API_PORT, "DELETE", path, b"", {}),
        "delete if": (API_PORT, "DELETE", path, b"", condition),
        "tags": (API_PORT, "PUT", tags, json.dumps(change).encode(), {}),
        "s3 put": (S3_PORT, "PUT", f"/{bucket}/{name}", b"mine", {}),
    }[kind]


@pytest.mark.parametrize(
    "key", [balancer_key, pytest.param(forwarded_sdk_key, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("bucket", ["siblings", "latest", "versions"])
@pytest.mark.parametrize(
    "kind",
    [
        "create form",
        "update form",
        "delete form",
        "put",
        "put if",
        "delete",
        "delete if",
        "tags",
        "s3 put",
    ],
)
def test_a_resent_write_succeeds_and_changes_nothing(store, kind, bucket, key) -> None:
    name = f"f{next(_ids)}"
    port, method, path, body, headers = prepare_write(store, kind, bucket, name)
    headers = {**headers, **key()}

    def send(at):
        answer = store.ask(method, path, body, headers, at=at, port=port)
        return answer.status, answer.headers.get("etag"), answer.headers.get("x-amz-version-id")

    first = send("n1")
    assert first[0] in (200, 204)
    assert send("n2") == first
    store.put(name, b"newer", bucket)
    assert send("n3") == first
    found = store.get(name, bucket)
    assert (found.body, found.headers.get("x-amz-tagging-count")) == (b"newer", None)
    store.ask("DELETE", f"/{bucket}/{name}")
    assert send("n2") == first
    assert store.get(name, bucket).status == 404


@pytest.mark.parametrize("bucket", ["latest", "versions"])
def test_a_first_attempt_does_not_fail_on_its_own_write(store, bucket) -> None:
    headers = {"If-None-Match": "*", **sdk_key()}
    for at in ("n1", "n2"):
        assert store.ask("PUT", f"/{bucket}/once", b"x", headers, at=at).status == 200


def test_a_file_and_its_tags_may_be_written_with_one_key(store) -> None:
    key = {"Idempotency-Key": "order"}
    api(store, "PUT", "/v1/buckets/latest/objects/order", b"x", key)
    api(store, "PUT", "/v1/buckets/latest/tags/order", b'{"tags": {"k": "v"}}', key)
    assert store.get("order", "latest").headers["x-amz-tagging-count"] == "1"


@pytest.mark.parametrize(("port", "prefix"), [(API_PORT, "/v1/buckets/"), (S3_PORT, "/")])
def test_a_resent_bucket_change_succeeds_and_changes_nothing(store, port, prefix) -> None:
    name = f"bucket{port}"
    key = balancer_key()

    def send(method, at):
        query = "?recursive=true" * ((method, port) == ("DELETE", API_PORT))
        return store.ask(method, prefix + name + query, b"", key, at=at, port=port).status

    created = send("PUT", "n1")
    assert send("DELETE", "n1") == 204
    assert send("PUT", "n2") == created
    assert store.ask("HEAD", f"/{name}").status == 404
    store.make_bucket(name)
    store.put("k", b"kept", name)
    assert send("DELETE", "n2") == 204
    assert store.get("k", name).body == b"kept"


def test_a_context_may_follow_a_streamed_file(store) -> None:
    path = "/v1/buckets/siblings/objects/late"
    api(store, "PUT", path, b"read")
    context = api(store, "GET", path).headers["x-dynamo-context"]
    api(store, "PUT", path, b"unseen")
    for token, statuses in (("invalid", (400, 200)), (context, (200, 409))):
        update = form(bucket="siblings", name="late", file=LARGE, context=token)
        written = api(store, "POST", "/update/file/", *update)
        assert (written.status, api(store, "GET", path).status) == statuses


@pytest.mark.parametrize("fault", [StorageFull, StorageFault])
def test_a_disk_fault_of_the_entry_node_is_harmless_or_retryable(fault) -> None:
    store = S3Cluster()
    store.make_bucket()
    drive = store.cluster.nodes["n1"].drive
    drive.fault = fault("The disk has failed.")
    for route in ("/create/file/", "/update/file/"):
        assert api(store, "POST", route, *form(bucket="box", name="k", file=LARGE)).status == 200
    staged = api(store, "POST", "/update/file/", *form(file=LARGE, bucket="box", name="k"))
    assert staged.status == 503
    assert store.get("k").body == LARGE
    assert api(store, "PUT", "/v1/buckets/box/tags/k", b'{"tags": {"a": "b"}}').status == 204
    store.put("copy", b"", x_amz_copy_source="box/k")
    store.put("new", If_None_Match="*")
    upload = store.begin("parts")
    assert upload.complete({1: upload.put(1, b"x")}).status == 200
    assert store.ask("DELETE", "/box/k").status == 204
    store.make_bucket("other")
    assert store.ask("DELETE", "/other").status == 204


def test_an_error_is_a_rejection_only_if_that_is_certain(monkeypatch) -> None:
    store = S3Cluster(**WITH_KEYS)
    admin = {"Authorization": f"Bearer {ADMIN}"}
    rotate = f"/v1/keys/{store.make_key('k')['id']}/rotate"
    publish = BucketRegister.publish

    def partition_and_publish(*arguments):
        store.cluster.apart("n1")
        return publish(*arguments)

    def outcome(path, body=b"{}", **headers):
        answer = api(store, "POST", path, body, {**admin, **headers})
        assert answer.status == 503
        return answer.headers["x-dynamo-outcome"]

    monkeypatch.setattr(BucketRegister, "publish", partition_and_publish)
    assert outcome(rotate) == "unknown"
    assert outcome(rotate) == "rejected"
    assert outcome("/v1/keys", b'{"name": "other"}') == "rejected"
    assert outcome(rotate, **balancer_key()) == "unknown"


def test_s3_errors_have_an_outcome() -> None:
    store = S3Cluster()
    store.make_bucket()
    assert "x-dynamo-outcome" not in store.get("k").headers
    store.cluster.apart("n1")
    assert store.ask("PUT", "/box/k", b"x").headers["x-dynamo-outcome"] == "unknown"
    assert store.get("k").headers["x-dynamo-outcome"] == "rejected"


@pytest.mark.parametrize("method", ["PUT", "PATCH", "DELETE", "POST"])
def test_a_proxy_may_have_resent_an_idempotent_method_without_a_key(method) -> None:
    store = S3Cluster(1, **WITH_KEYS)
    path = "/create/bucket/" if method == "POST" else "/v1/buckets/box"
    with mock.patch.object(AccessGate, "check", side_effect=NotReady("No keys yet.")):
        direct = api(store, method, path, b"", {})
        proxied = api(store, method, path, b"", {"X-Forwarded-For": "192.0.2.1"})
    assert direct.headers["x-dynamo-outcome"] == "rejected"
    assert proxied.headers["x-dynamo-outcome"] == ("rejected" if method == "POST" else "unknown")
