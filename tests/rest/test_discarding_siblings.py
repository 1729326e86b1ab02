"""A bucket changes to last-write-wins only when no node has missed a write."""

from __future__ import annotations

import json

import pytest

from tests.support.cluster import API_PORT
from tests.support.s3 import S3Cluster


def change(s3: S3Cluster, **properties: object) -> str:
    """Return the code of the refusal, or ""."""
    answer = s3.ask("PATCH", "/v1/buckets/b", json.dumps(properties).encode(), port=API_PORT)
    return str(json.loads(answer.body).get("code", ""))


@pytest.mark.parametrize("dry_run", [False, True])
def test_the_change_waits_until_a_missed_write_is_delivered(dry_run: bool) -> None:
    s3 = S3Cluster(3)
    assert s3.ask("PUT", "/v1/buckets/b", port=API_PORT).status == 201
    s3.cluster.apart("n3")
    s3.cluster.pass_time(30)
    assert change(s3, conflicts="latest", dry_run=dry_run) == "missed_writes"
    assert change(s3, max_bytes=1000) == ""
    assert s3.ask("PUT", "/v1/buckets/b/objects/a", b"1", port=API_PORT).status == 200
    s3.cluster.heal()
    assert change(s3, conflicts="latest", dry_run=dry_run) == "missed_writes"
    s3.cluster.hand_off()
    assert change(s3, conflicts="latest", dry_run=dry_run) == ""
