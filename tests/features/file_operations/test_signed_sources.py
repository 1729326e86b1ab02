"""The holder of a presigned URL cannot choose the files that it acts on."""

import hashlib
import json
from urllib.parse import urlencode

import pytest

from dynamo.features.access.rules.signature_v2 import sign_v2
from tests.features.file_operations.store import problem
from tests.support.cluster import API_PORT
from tests.support.keyed_store import NOBODY, SECRET
from tests.support.signing import Signer

SIGNER = Signer("root", SECRET, "localhost")


def read_clock(store):
    return store.cluster.nodes["n1"].coordinator.wall_ms() / 1000


@pytest.mark.parametrize("route", ["copy/b", "move/b", "restore", "links", "objects"])
@pytest.mark.parametrize("signature", ["link", "header", "header without hash"])
def test_only_the_signer_chooses_the_body(store, route, signature):
    bucket = store.add_bucket("versioned")
    bucket.put("a", b"1")
    bucket.put("x", b"secret")
    path = "/v1/links" if route == "links" else f"/v1/buckets/{bucket.name}/{route}"
    fields = {"key": "a"} if route == "restore" else {"bucket": bucket.name, "key": "a"}
    method = "DELETE" if route == "objects" else "POST"
    body = json.dumps({"keys": ["a"]} if route == "objects" else fields).encode()
    now = read_clock(store)

    def send(url, data, headers):
        return store.ask(method, url, data, headers, port=API_PORT)

    if signature == "link":
        headers = {"x-amz-content-sha256": hashlib.sha256(body).hexdigest()}
        open_link = SIGNER.link(method, path, now)
        assert problem(send(open_link, body, {})) == (403, "bad_link")
        assert problem(send(open_link, body, headers)) == (403, "wrong_signature")
        path = SIGNER.link(method, path, now, headers)
    elif signature == "header":
        headers = SIGNER.headers(method, path, body, now=now)
    else:
        unsigned = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
        headers = SIGNER.headers(method, path, body, unsigned, now=now)
    if signature != "header without hash":
        other_body = body.replace(b'"a"', b'"x"')
        assert problem(send(path, other_body, headers)) == (400, "digest_mismatch")
    assert bucket.get("b").status == 404
    assert send(path, body, headers).status == 200


@pytest.mark.parametrize("version", [2, 4])
@pytest.mark.parametrize("is_part", [False, True])
def test_an_upload_link_of_s3_cannot_become_a_copy(store, version, is_part):
    bucket = store.add_bucket()
    bucket.put("a", b"secret")
    path = f"/{bucket.name}/b"
    query = {"partNumber": "1", "uploadId": bucket.s3.send_parts("b")[0]} if is_part else {}
    link = SIGNER.link("PUT", path, read_clock(store), **query)
    if version == 2:
        expires = int(read_clock(store)) + 60
        text = f"PUT\n\n\n{expires}\n{path}?{urlencode(query)}".removesuffix("?")
        signature = sign_v2(SECRET, text.encode())
        query |= {"AWSAccessKeyId": "root", "Expires": expires, "Signature": signature}
        link = f"{path}?{urlencode(query)}"
    source = f"{bucket.name}/a"
    assert store.call(f"PUT {link}", token=NOBODY, x_amz_copy_source=source).status == 403
    assert store.call(f"PUT {link}&x-amz-copy-source={source}", token=NOBODY).status == 403
    assert store.call(f"PUT {link}", token=NOBODY).status == 200
