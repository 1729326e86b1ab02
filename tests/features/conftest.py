"""A cluster for the tests that speak S3."""

import pytest

from tests.support.s3 import S3Cluster


@pytest.fixture(scope="module")
def s3() -> S3Cluster:
    """Return a cluster with a bucket, where everybody may do everything."""
    cluster = S3Cluster()
    cluster.make_bucket()
    return cluster
