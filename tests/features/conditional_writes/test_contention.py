"""Proposers that compete for one file all get a result, in few rounds."""

from collections import Counter

import pytest

from dynamo.features.conditional_writes.messages import Prepare
from tests.features.s3.test_conditional_writes import ABSENT, set_versioning
from tests.support.s3 import BUCKET, S3Cluster, request_of

pytestmark = pytest.mark.long

CLIENTS = 51


@pytest.mark.parametrize(
    ("size", "versioning", "commit_s"),
    [(3, "Enabled", 0.002), (12, "Enabled", 0.01), (12, "", 0.01)],
)
def test_all_losers_of_a_race_get_412(size, versioning, commit_s):
    """With an idempotency key, as a load balancer adds it, each rejection needs a decision."""
    s3 = S3Cluster(size)
    s3.make_bucket()
    if versioning:
        set_versioning(s3, BUCKET, versioning)
    for node in s3.cluster.up:
        node.drive.delay = commit_s
    for race, has_keys in enumerate((False, False, True)):
        s3.cluster.sent.clear()
        assert create_concurrently(s3, f"/{BUCKET}/{race}", has_keys) == {200: 1, 412: CLIENTS - 1}
        assert sum(type(sent) is Prepare for _, _, sent in s3.cluster.sent) < 12 * CLIENTS


def create_concurrently(s3, path, has_keys):
    nodes = list(s3.cluster.nodes)
    responses = []
    for client in range(CLIENTS):
        key = {"Idempotency-Key": f"balancer-{client}"} if has_keys else {}
        request = request_of("PUT", path, b"%d" % client, ABSENT | key)
        responses.append(s3.begin_sending(request, at=nodes[client % len(nodes)]))
    s3.cluster.until(lambda: all(responses), "all are answered")
    return Counter(each[0].status for each in responses)
