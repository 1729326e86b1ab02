"""A node with access keys, and a locked bucket for each test."""

from itertools import count

import pytest

from tests.support.s3_commands import CommandedS3Cluster

_numbers = count()


@pytest.fixture(scope="module")
def node() -> CommandedS3Cluster:
    node = CommandedS3Cluster(1)
    node.wall_clock = lambda: node.cluster.nodes["n1"].coordinator.wall_ms() / 1000
    return node


@pytest.fixture(scope="module")
def owner(node: CommandedS3Cluster) -> str:
    return node.succeed("key make owner --create-buckets").stdout.strip()


@pytest.fixture(scope="module")
def writer(node: CommandedS3Cluster) -> str:
    return node.succeed("key make writer --write '*'").stdout.strip()


@pytest.fixture
def bucket(node: CommandedS3Cluster, owner: str) -> str:
    """A bucket with object lock, no default retention, and the file `a`."""
    name = f"locked{next(_numbers)}"
    node.s3("PUT", f"/{name}", b"", owner, x_amz_bucket_object_lock_enabled="true")
    assert node.s3("PUT", f"/{name}/a", b"text", owner).status == 200
    return name
