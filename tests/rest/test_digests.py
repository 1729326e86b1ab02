"""The check of a body against its digests, which all APIs share."""

import hashlib
from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import BadRequest
from dynamo.http.request_body import BufferedBody
from dynamo.rest.digests import DigestClaim, DigestVerifyingBody
from dynamo.runtime.worker_threads import LARGE_BYTES
from tests.support.s3 import BUCKET, S3Cluster


def refusal(claim: DigestClaim, found: bytes) -> BadRequest:
    return BadRequest("digest_mismatch", claim.algorithm)


@pytest.mark.parametrize("is_right", [True, False])
@pytest.mark.parametrize("size", [LARGE_BYTES, 2 * LARGE_BYTES, 3 * LARGE_BYTES + 1])
def test_the_end_of_a_body_waits_for_the_thread_that_hashes_it(size: int, is_right: bool) -> None:
    data, jobs, ended = bytes(size), [], []

    def in_thread(call: Callable[[], Any], /) -> Deferred[Any]:
        jobs.append(Deferred().addCallback(lambda _: call()))
        return jobs[-1]

    async def read(body: DigestVerifyingBody) -> None:
        while len(await body.read(2 * LARGE_BYTES)) == 2 * LARGE_BYTES:
            pass

    claim = DigestClaim("sha256", hashlib.sha256(data if is_right else b"").digest(), refusal)
    body = DigestVerifyingBody(BufferedBody(data), [claim], in_thread=in_thread)
    Deferred.fromCoroutine(read(body)).addBoth(ended.append)
    while jobs:
        assert not ended
        jobs.pop().callback(None)
    assert ended == [None] if is_right else ended[0].check(BadRequest)


def test_checksum_has_one_canonical_encoding() -> None:
    """The CRC-32 of an empty body is 0. A lenient decoder would find it in each of these texts."""
    s3 = S3Cluster(1)
    s3.make_bucket()
    for text, code in (("AAAAAA==", ""), ("AAAAAB==", "BadDigest"), ("AAAAAA==-1", "BadDigest")):
        assert s3.ask("PUT", f"/{BUCKET}/k", b"", {"x-amz-checksum-crc32": text}).code == code
