"""Multipart uploads and streams under `/v1`."""

from random import Random

import pytest
from blake3 import blake3

from dynamo.features.s3.checksum_algorithms import new_checksum
from dynamo.features.s3.checksums import encode_digest
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.timeouts import SILENCE_S
from tests.features.file_operations.store import (
    KINDS,
    REQUEST_BYTES,
    S3,
    Rest,
    Store,
    decode,
    problem,
)
from tests.support.cluster import API_PORT
from tests.support.http import Client
from tests.support.keyed_store import ROOT
from tests.support.s3 import ADMIN, LOOPBACK

LONG = Random(1).randbytes(REQUEST_BYTES + 9)


@pytest.mark.parametrize("kind", KINDS)
def test_the_listed_parts_become_a_file_with_the_headers_of_the_upload(store, kind):
    bucket = store.add_bucket(kind)
    upload, _ = bucket.send_parts("a", b"head", b"end", content_type="a/b", x_dynamo_meta_by="me")
    assert bucket.get("a").status == 404
    parts = decode(bucket.list_parts("a", upload))
    file = decode(bucket.call(f"POST parts/a?upload={upload}&w=3", parts))
    answer = bucket.get("a", file["id"])
    assert (answer.body, answer.headers["etag"]) == (b"headend", f'"{file["etag"]}"')
    assert (answer.headers["content-type"], answer.headers["x-dynamo-meta-by"]) == ("a/b", "me")
    assert bucket.upload_ids() == set()


def test_a_completion_replaces_only_what_its_context_covers(store):
    bucket = store.add_bucket("siblings")
    bucket.put("a", b"seen")
    context = bucket.get("a").headers["x-dynamo-context"]
    upload = bucket.send_parts("a", b"parts")
    bucket.put("a", b"before", x_dynamo_context=context)
    file = decode(bucket.complete("a", *upload, x_dynamo_context=context))
    bucket.put("a", b"after", x_dynamo_context=context)
    siblings = decode(bucket.get("a"), 409)["versions"]
    assert [bucket.get("a", each["id"]).body for each in siblings] == [
        b"after",
        b"parts",
        b"before",
    ]
    assert decode(bucket.complete("a", *upload, x_dynamo_context=context)) == file


def test_a_failed_condition_keeps_the_file_and_the_upload(store):
    bucket = store.add_bucket()
    etag = bucket.put("a", b"old").headers["etag"]
    upload = bucket.send_parts("a", b"new")
    assert bucket.complete("a", *upload, if_none_match="*").status == 412
    assert bucket.get("a").body == b"old"
    assert bucket.complete("a", *upload, if_match=etag).status == 200
    assert bucket.get("a").body == b"new"


@pytest.mark.parametrize("kind", ["siblings", "latest"])
def test_a_retried_completion_does_not_replace_a_later_write(store, kind):
    bucket = store.add_bucket(kind)
    upload = bucket.send_parts("a", b"parts")
    file = decode(bucket.complete("a", *upload, idempotency_key="k"))
    assert decode(bucket.complete("a", *upload, idempotency_key="k")) == file
    bucket.put("a", b"later")
    assert problem(bucket.complete("a", *upload, idempotency_key="k")) == (409, "replaced")
    assert problem(bucket.complete("a", *upload, idempotency_key="l")) == (404, "no_such_upload")
    assert bucket.get("a").body == b"later"


@pytest.mark.parametrize("api", [Rest, S3])
def test_a_repeated_start_keeps_the_encryption_key_of_the_stored_parts(store, api):
    bucket = api(store, store.add_bucket(encryption=True).name)
    upload, etags = bucket.send_parts("a", b"secret", idempotency_key="k")
    assert bucket.upload_id(bucket.begin("a", idempotency_key="k")) == upload
    bucket.complete("a", upload, etags)
    assert bucket.get("a").body == b"secret"
    assert bucket.upload_id(bucket.begin("a", idempotency_key="k")) != upload


def test_two_keys_with_one_idempotency_key_get_two_uploads(store):
    owner, guest = store.share_bucket()
    upload = owner.upload_id(owner.begin("a", idempotency_key="k"))
    assert guest.upload_id(guest.begin("a", idempotency_key="k")) != upload
    assert owner.upload_id(owner.begin("a", idempotency_key="k")) == upload


def test_an_upload_is_not_resumed_without_the_encryption_that_the_bucket_now_has(store):
    bucket = store.add_bucket()
    plain_upload, _ = bucket.send_parts("a", b"secret", idempotency_key="k")
    decode(bucket.call("PUT settings", {"encryption": True}))
    store.cluster.pass_time(1)
    upload, etags = bucket.send_parts("a", b"secret", idempotency_key="k")
    assert upload != plain_upload
    assert bucket.upload_id(bucket.begin("a", idempotency_key="k")) == upload
    bucket.complete("a", upload, etags)
    assert bucket.s3.call("GET a").headers["x-amz-server-side-encryption"] == "AES256"


def test_bad_requests_leave_the_upload_usable(store):
    bucket = store.add_bucket()
    upload, etags = bucket.send_parts("a", b"head", b"x", b"end")
    first, second, third = decode(bucket.list_parts("a", upload))["parts"]
    path = f"parts/a?upload={upload}"
    for line, body, code in [
        (f"POST {path}", {"parts": []}, "invalid_part"),
        (f"POST {path}", {"parts": [first, third]}, "invalid_part"),
        (f"POST {path}", {"parts": [first | {"etag": "é"}]}, "invalid_part"),
        (f"POST {path}", {"parts": [first, second], "size": 8}, "invalid_part"),
        (f"POST {path}", {"parts": [first, second, third]}, "part_too_small"),
        (f"POST {path}", b"", "bad_body"),
        (f"POST {path}/00001", {"parts": [first]}, "no_such_upload"),
        (f"PUT {path}", b"x", "bad_parameter"),
        (f"PUT {path}&part=10001", b"x", "bad_parameter"),
        (f"PUT {path}&part=1&quorum=sloppy", b"x", "bad_parameter"),
        (f"PUT {path}&part=1", LONG, "too_large"),
        (f"PUT parts/b?upload={upload}&part=1", b"x", "no_such_upload"),
        ("DELETE parts/a", b"", "bad_parameter"),
        ("POST uploads/a", {"file": "content"}, "bad_body"),
    ]:
        assert problem(bucket.call(line, body))[1] == code, line
    answer = bucket.call(f"PUT {path}&part=1", b"other", x_dynamo_sha256="0" * 64)
    assert problem(answer) == (400, "digest_mismatch")
    assert bucket.get("a").status == 404
    bucket.complete("a", upload, etags[:2])
    assert bucket.get("a").body == b"headx"


def test_uploads_are_listed_in_pages_and_aborted_once(store):
    bucket = store.add_bucket()
    ids = [bucket.send_parts(key, b"x")[0] for key in ("d/a", "d/a", "d/b", "e")]
    first = decode(bucket.call("GET uploads?prefix=d/&limit=1"))
    second = decode(bucket.call(f"GET uploads?prefix=d/&start_after={first['next']}"))
    assert [upload["upload"] for upload in first["uploads"] + second["uploads"]] == ids[:3]
    statuses = [bucket.abort("e", ids[3], idempotency_key=key).status for key in "kkl"]
    assert statuses == [204, 204, 404]
    assert bucket.upload_ids() == set(ids[:3])


@pytest.mark.parametrize("size", [0, 9, REQUEST_BYTES])
def test_a_stream_within_the_limit_is_a_put(store, size):
    bucket = store.add_bucket("siblings")
    assert decode(bucket.stream("a", LONG[:size]))["etag"] == blake3(LONG[:size]).hexdigest()
    assert (bucket.get("a").body, bucket.upload_ids()) == (LONG[:size], set())


@pytest.mark.parametrize("encryption", [False, True])
def test_a_longer_stream_continues_in_parts(store, encryption):
    bucket = store.add_bucket(encryption=encryption)
    bucket.put("a", b"old")
    assert problem(bucket.stream("a", LONG)) == (413, "too_large")
    stream = decode(bucket.stream("a", LONG[: REQUEST_BYTES + 1]), 202)
    store.cluster.pass_time(30)
    assert (stream["part"]["size"], bucket.get("a").body) == (REQUEST_BYTES, b"old")
    last_part = decode(bucket.put_part("a", stream["upload"], 2, LONG[REQUEST_BYTES:]))
    bucket.complete("a", stream["upload"], [stream["part"]["etag"], last_part["etag"]])
    answer = bucket.s3.call("GET a", x_amz_checksum_mode="ENABLED")
    checksum = new_checksum("crc64nvme")
    checksum.update(LONG)
    assert answer.body == LONG
    assert answer.headers["x-amz-checksum-crc64nvme"] == encode_digest(checksum.digest())
    assert ("x-amz-server-side-encryption" in answer.headers) == encryption


def open_stream(store, bucket, data):
    """Begin a chunked PUT of the file `a`, and return the function that sends a further chunk."""
    sites = {address.port: site for address, site in store.cluster.nodes["n1"].client_ports.sites}
    client = Client(sites[API_PORT], LOOPBACK)

    def send_chunk(chunk, pause_s=1):
        client.send(b"%x\r\n%b\r\n" % (len(chunk), chunk))
        store.cluster.pass_time(pause_s)
        return client.wire.value()

    client.send(
        f"PUT /v1/buckets/{bucket.name}/objects/a HTTP/1.1\r\nHost: localhost\r\n"
        f"Authorization: Bearer {ROOT}\r\nPrefer: multipart\r\n"
        "Transfer-Encoding: chunked\r\n\r\n".encode()
    )
    assert send_chunk(data) == b""
    return send_chunk


def test_a_put_continues_in_parts_only_if_its_client_prefers_that(store):
    bucket = store.add_bucket()
    body = LONG[: REQUEST_BYTES + 1]
    assert problem(bucket.put("a", body)) == (413, "too_large")
    stream = decode(bucket.put("a", body, prefer="multipart"), 202)
    assert (bucket.upload_ids(), bucket.get("a").status) == ({stream["upload"]}, 404)


def test_a_stream_that_the_quota_refuses_leaves_no_upload(store):
    bucket = store.add_bucket()
    decode(store.call(f"PATCH /v1/buckets/{bucket.name}", {"max_bytes": 1000}, ADMIN))
    send_chunk = open_stream(store, bucket, LONG[: REQUEST_BYTES + 1])
    assert b"bucket_full" in send_chunk(b"")
    assert bucket.upload_ids() == set()


@pytest.mark.long
def test_a_stream_keeps_its_chunks_through_an_hour_of_single_bytes():
    store = Store(1)
    store.cluster.nodes["n1"].coordinator.bodies.max_bytes = 8 * CHUNK_BYTES
    bucket = store.add_bucket()
    send_chunk = open_stream(store, bucket, bytes(CHUNK_BYTES))
    for _ in range(200):
        send_chunk(b"x", SILENCE_S - 1)
    assert send_chunk(b"").startswith(b"HTTP/1.1 200")
    assert bucket.get("a").body == bytes(CHUNK_BYTES) + 200 * b"x"
