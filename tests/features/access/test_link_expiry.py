"""An upload is judged by the time at which it began, also behind a proxy that buffers it."""

import base64
import json

import pytest

from dynamo.features.access.rules.signature_v2 import sign_v2
from dynamo.http.forwarded import BUFFERED_S_MAX
from dynamo.text.timestamps import timestamp
from tests.support.cluster import API_PORT
from tests.support.keyed_store import batch, form
from tests.support.linked_store import FILES, OWNER, LinkedStore
from tests.support.s3 import S3_PORT, request_of
from tests.support.signing import Signer

SECRET = "the-secret"
IN_TIME = "192.0.2.1%age=9.500s"


@pytest.fixture(scope="module")
def store() -> LinkedStore:
    return LinkedStore(http={"trusted_proxies": ["127.0.0.1"]})


def sign_upload(store, kind, age_s=0):
    """Return the port, method, target, body and headers of an upload that is valid for 5 s."""
    now = store.cluster.nodes["n1"].kernel.coordinator.wall_ms() / 1000 - age_s
    if kind == "rest":
        return API_PORT, "PUT", store.link("new", method="PUT", seconds=5), b"new", {}
    if kind == "s3":
        link = Signer("owner", SECRET, "localhost").link("PUT", "/box/new", now, X_Amz_Expires="5")
        return S3_PORT, "PUT", link, b"new", {}
    conditions = [{"bucket": "box"}, {"key": "new"}]
    document = {"expiration": timestamp(int(now + 5) * 1000), "conditions": conditions}
    policy = base64.b64encode(json.dumps(document).encode())
    fields = {b"key": b"new", b"AWSAccessKeyId": b"owner", b"policy": policy}
    fields |= {b"signature": sign_v2(SECRET, policy), b"file": b"new"}
    part = b'--b\r\nContent-Disposition: form-data; name="%b"\r\n\r\n%b\r\n'
    body = b"".join(part % field for field in fields.items()) + b"--b--\r\n"
    return S3_PORT, "POST", "/box", body, {"Content-Type": "multipart/form-data; boundary=b"}


def send(store, upload, forwarded_for):
    port, method, target, body, headers = upload
    return store.ask(method, target, body, {**headers, "X-Forwarded-For": forwarded_for}, port=port)


@pytest.mark.parametrize("kind", ["rest", "s3", "form"])
def test_only_the_entry_of_a_trusted_proxy_says_when_an_upload_began(store, kind):
    upload = sign_upload(store, kind)
    store.cluster.pass_time(9)
    for late in ("192.0.2.1", "192.0.2.1%age=2000ms", f"{IN_TIME}, 127.0.0.1", "::1%age=infs"):
        assert send(store, upload, late).status == 403, late
    for in_time in (IN_TIME, "::1%age=9500ms"):
        assert send(store, upload, in_time).status < 300


def test_other_clients_cannot_say_when_an_upload_began():
    store = LinkedStore()
    uploads = [sign_upload(store, kind) for kind in ("rest", "s3", "form")]
    store.cluster.pass_time(9)
    assert {send(store, upload, IN_TIME).status for upload in uploads} == {403}


@pytest.mark.parametrize("kind", ["s3", "form"])
def test_a_small_body_may_arrive_after_the_expiry(store, kind):
    request = request_of(*sign_upload(store, kind)[1:])
    client = store.connect()
    client.send(request[:-2])
    store.cluster.pass_time(9)
    client.send(request[-2:])
    assert client.responses()[0].status < 300


def test_an_upload_outlasts_the_expiry_of_its_secret_but_not_its_revocation():
    store = LinkedStore(http={"trusted_proxies": ["127.0.0.1"]})
    upload = API_PORT, "PUT", store.link("new", method="PUT"), b"new", {}
    assert store.rest("POST", "/v1/keys/owner/rotate", {"overlap": 5}).status < 300
    store.cluster.pass_time(9)
    assert store.rest("GET", "/v1/buckets", token=OWNER).status == 403
    assert send(store, upload, IN_TIME).status == 200
    assert store.rest("POST", "/v1/keys/owner/rotate", {}).status < 300
    assert send(store, upload, IN_TIME).status == 403


def presign(store, method, path, headers=None, **query):
    now = store.cluster.nodes["n1"].kernel.coordinator.wall_ms() / 1000
    signer = Signer("owner", SECRET, "localhost")
    return signer.link(method, path, now, headers, X_Amz_Expires="5", **query)


def start_upload(store):
    answer = store.s3("POST", "/box/parts?uploads", token=OWNER)
    return answer.text("UploadId")


def test_the_delay_counts_for_parts_and_for_the_forms_of_the_api_port(store):
    part = presign(store, "PUT", "/box/parts", partNumber="1", uploadId=start_upload(store))
    upload_id = json.loads(store.rest("POST", "/v1/buckets/box/uploads/b", token=OWNER).body)[
        "upload"
    ]
    rest_part = presign(store, "PUT", "/v1/buckets/box/parts/b", part="1", upload=upload_id)
    fields = form(bucket="box", name="by-form", file="x")
    is_form = {"Content-Type": "multipart/form-data; boundary=b"}
    uploads = [
        (S3_PORT, "PUT", part, b"x", {}),
        (API_PORT, "PUT", rest_part, b"x", {}),
        (API_PORT, "POST", presign(store, "POST", "/create/file/"), fields, is_form),
        (API_PORT, "POST", presign(store, "POST", "/update/file/"), fields, is_form),
    ]
    store.cluster.pass_time(9)
    for upload in uploads:
        assert send(store, upload, "192.0.2.1").status in (401, 403), upload
        assert send(store, upload, IN_TIME).status < 300, upload


def test_the_delay_revives_no_request_that_is_not_an_upload(store):
    source = {"x-amz-copy-source": "/box/a"}
    part = {"partNumber": "1", "uploadId": start_upload(store)}
    requests = [
        (API_PORT, "GET", presign(store, "GET", f"{FILES}/a"), {}),
        (API_PORT, "DELETE", presign(store, "DELETE", f"{FILES}/a"), {}),
        *(
            (API_PORT, "POST", presign(store, "POST", path), {})
            for path in (
                "/v1/links",
                "/v1/buckets/box/zip",
                "/v1/buckets/box/copy/a",
                "/read/file/",
            )
        ),
        (S3_PORT, "GET", presign(store, "GET", "/box/a"), {}),
        (S3_PORT, "POST", presign(store, "POST", "/box", delete=""), {}),
        (S3_PORT, "PUT", presign(store, "PUT", "/box/a", acl=""), {}),
        (S3_PORT, "PUT", presign(store, "PUT", "/box", policy=""), {}),
        (S3_PORT, "PUT", presign(store, "PUT", "/box/copy", source), source),
        (S3_PORT, "PUT", presign(store, "PUT", "/box/copy", X_Amz_Copy_Source="/box/a"), {}),
        (S3_PORT, "PUT", presign(store, "PUT", "/box/parts", source, **part), source),
    ]
    store.cluster.pass_time(9)
    for port, method, target, headers in requests:
        answer = send(store, (port, method, target, batch("a"), headers), IN_TIME)
        assert b"URL has expired" in answer.body, (method, target, answer)


def test_the_delay_revives_no_secret_for_a_download():
    store = LinkedStore(http={"trusted_proxies": ["127.0.0.1"]})
    download = API_PORT, "GET", store.link("a"), b"x", {}
    assert store.rest("POST", "/v1/keys/owner/rotate", {"overlap": 5}).status < 300
    assert send(store, download, IN_TIME).status == 200
    store.cluster.pass_time(9)
    assert send(store, download, IN_TIME).status == 403


@pytest.mark.parametrize(
    ("age_s", "statuses"), [(BUFFERED_S_MAX, {200, 204}), (BUFFERED_S_MAX + 3600, {403})]
)
def test_the_delay_counts_up_to_its_maximum(store, age_s, statuses):
    began_at = store.cluster.nodes["n1"].kernel.coordinator.wall_ms() / 1000 - age_s
    signed = Signer("owner", SECRET, "localhost").headers("PUT", "/box/new", b"new", now=began_at)
    uploads = [sign_upload(store, kind, age_s) for kind in ("s3", "form")]
    uploads.append((S3_PORT, "PUT", "/box/new", b"new", signed))
    assert {send(store, each, f"192.0.2.1%age={age_s}s").status for each in uploads} == statuses
