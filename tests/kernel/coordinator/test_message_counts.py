"""The peer messages of each S3 operation on twelve nodes equal the table in the manual."""

from collections import Counter
from pathlib import Path

import pytest

from dynamo.kernel.wire.message import PeerRequest
from dynamo.kernel.wire.peer_messages import BucketRead, Scan
from tests.support.cluster import API_PORT, body_of
from tests.support.s3 import S3Cluster

MANUAL = Path(__file__).parents[3] / "docs/internals/kernel/messages.md"
SMALL = body_of(4096)
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"

OPERATIONS = {
    "GET": ("GET", "latest", b"", {}),
    "HEAD": ("HEAD", "latest", b"", {}),
    "PUT": ("PUT", "latest", SMALL, {}),
    "PUT of 1 MiB": ("PUT", "latest", body_of(1 << 20), {}),
    "DELETE": ("DELETE", "latest", b"", {}),
    "conditional PUT": ("PUT", "latest", SMALL, {"If-Match": "*"}),
    "PUT, siblings": ("PUT", "siblings", SMALL, {}),
    "DELETE, siblings": ("DELETE", "siblings", b"", {}),
    "GET, versioning": ("GET", "versioned", b"", {}),
    "PUT, versioning": ("PUT", "versioned", SMALL, {}),
}


def count_messages(s3: S3Cluster, operation: str, is_owner: bool, has_key: bool) -> Counter[str]:
    """Apply an operation to a small file, and count its messages by type."""
    method, bucket, body, headers = OPERATIONS[operation]
    cluster = s3.cluster
    key = f"{list(OPERATIONS).index(operation)}-{is_owner}-{has_key}"
    if has_key:
        headers = {**headers, "Idempotency-Key": f"balancer-{key}"}
    s3.put(key, SMALL, bucket)
    cluster.pass_time(0.05)
    node = cluster.nodes["n1"]
    ring = node.view.ring
    ranking = ring.ranking(ring.partition(node.buckets.get(bucket).bucket_id, key.encode()))
    cluster.sent.clear()
    answer = s3.ask(method, f"/{bucket}/{key}", body, headers, at=ranking[0 if is_owner else -1])
    assert answer.status in (200, 204), answer
    cluster.pass_time(0.05)
    return Counter(filter(None, (foreground_type(sent) for _, _, sent in cluster.sent)))


def foreground_type(sent: object) -> str:
    if isinstance(sent, Scan | BucketRead) or (isinstance(sent, PeerRequest) and sent.has_client()):
        return type(sent).__name__
    return "chunk" if isinstance(sent, tuple) else ""


def measure_row(s3: S3Cluster, operation: str) -> str:
    counts = [
        count_messages(s3, operation, is_owner, has_key)
        for is_owner in (True, False)
        for has_key in (False, True)
    ]
    types = ", ".join(f"{count} {name}" for name, count in sorted(counts[-1].items()))
    return f"| {operation} | {' | '.join(str(each.total()) for each in counts)} | {types} |"


@pytest.mark.long
def test_the_manual_lists_the_messages_of_each_operation() -> None:
    s3 = S3Cluster(12)
    s3.cluster.until(
        lambda: all(node.view.second_ring is None for node in s3.cluster.up), "the ring is stable"
    )
    s3.make_bucket("latest")
    s3.make_bucket("versioned")
    assert s3.ask("PUT", "/versioned?versioning", VERSIONING).status == 200
    assert s3.ask("PUT", "/v1/buckets/siblings", port=API_PORT).status == 201
    s3.cluster.pass_time(5)
    table = "\n".join(measure_row(s3, operation) for operation in OPERATIONS)
    assert table in MANUAL.read_text(), f"The table is now:\n{table}"
