"""A node's API for clients, in front of a cluster in memory."""

import pytest

from tests.support.http import Client
from tests.support.rest import Calls, RestCluster

three_nodes = pytest.mark.parametrize("cluster", [3], indirect=True)
"""Marks a test whose `cluster` has three nodes."""


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> RestCluster:
    """Return one node with the bucket "b"."""
    return RestCluster(getattr(request, "param", 1))


@pytest.fixture
def client(cluster: RestCluster) -> Client:
    """Return a connection to the API port."""
    return cluster.connect()


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Calls:
    return Calls(monkeypatch)
