"""Options that `/v1` would ignore are rejected where that could delete or expose data."""

from functools import partial

from tests.support.s3 import API_PORT, S3Cluster


def test_options_in_the_wrong_place_change_nothing() -> None:
    s3 = S3Cluster(1)
    s3.make_bucket()
    s3.put("kept", b"old")
    ask = partial(s3.ask, port=API_PORT)
    encrypted = "X-Amz-Signature=0&X-Amz-Server-Side-Encryption=AES256"
    assert ask("PUT", f"/v1/buckets/box/objects/kept?{encrypted}", b"new").status == 400
    assert ask("DELETE", "/v1/buckets/box?recursive=true", b'{"prefix": "tmp/"}').status == 400
    assert ask("DELETE", "/v1/buckets/box?recursive=true", b"{}").status == 204
    assert ask("POST", "/v1/deleted-buckets/box/purge", b'{"id": 7}').status == 400
    assert ask("POST", "/v1/deleted-buckets/box/purge", headers={"If-Match": '"7"'}).status == 501
    assert ask("POST", "/v1/deleted-buckets/box/undelete").status == 204
    assert s3.get("kept").body == b"old"


def test_only_a_body_that_restricts_the_deletion_of_a_bucket_is_rejected() -> None:
    s3 = S3Cluster(1)
    s3.make_bucket()
    s3.put("counted")
    ask = partial(s3.ask, path="/v1/buckets/box?recursive=true", port=API_PORT)
    for body in (
        *(b'["a"]', b"prefix=tmp/", b"{prefix: tmp/}", b'{"force": false}', b'{"dryRun": true}'),
        *(b"<Delete><Object><Key>a</Key></Object></Delete>", b"[" * 9000),
    ):
        assert ask("DELETE", body=body).status == 400, body
    for body in (ask("GET").body, b'{"force": true}', b"reason=unused", b"\xff", b'""'):
        assert ask("DELETE", body=body).status == 204, body
        s3.make_bucket()
