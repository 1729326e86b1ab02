"""An upload is judged by the time at which it began, also behind a proxy that buffers it."""

from __future__ import annotations

import base64
import json

import pytest

from dynamo.features.access.rules.signature_v2 import sign_v2
from dynamo.text.timestamps import timestamp
from tests.support.cluster import API_PORT
from tests.support.linked_store import OWNER, LinkedStore
from tests.support.s3 import S3_PORT, request_of
from tests.support.signing import Signer

SECRET = "the-secret"
IN_TIME = "192.0.2.1%age=9.500s"


@pytest.fixture(scope="module")
def store() -> LinkedStore:
    return LinkedStore(http={"trusted_proxies": ["127.0.0.1"]})


def sign_upload(store, kind):
    """Return the port, method, target, body and headers of an upload that is valid for 5 s."""
    now = store.cluster.nodes["n1"].kernel.coordinator.wall_ms() / 1000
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
