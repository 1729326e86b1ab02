"""A bucket changes to last-write-wins only when no node has missed a write."""

import json
from unittest import mock

import pytest

from tests.support.cluster import API_PORT
from tests.support.s3 import S3Cluster


async def do_nothing(_: object) -> bool:
    return False


def change(s3: S3Cluster, **properties: object) -> str:
    """Return the reason for a refusal, or ""."""
    answer = s3.ask("PATCH", "/v1/buckets/b", json.dumps(properties).encode(), port=API_PORT)
    assert answer.status in (200, 409)
    return str(json.loads(answer.body).get("detail", ""))


@pytest.mark.parametrize("dry_run", [False, True])
def test_the_change_waits_until_a_missed_write_is_delivered(dry_run: bool) -> None:
    s3 = S3Cluster(3)
    assert s3.ask("PUT", "/v1/buckets/b", port=API_PORT).status == 201
    s3.cluster.apart("n3")
    s3.cluster.pass_time(30)
    assert "n3 cannot be reached" in change(s3, conflicts="latest", dry_run=dry_run)
    assert change(s3, max_bytes=1000) == ""
    assert s3.ask("PUT", "/v1/buckets/b/objects/a", b"1", port=API_PORT).status == 200
    with mock.patch.object(type(s3.cluster.nodes["n1"].hinted_handoff), "step", do_nothing):
        s3.cluster.heal()
        s3.cluster.pass_time(30)
        assert "writes that it missed" in change(s3, conflicts="latest", dry_run=dry_run)
    s3.cluster.hand_off()
    s3.cluster.pass_time(30)
    assert change(s3, conflicts="latest", dry_run=dry_run) == ""
