"""A node's API for clients, in front of a coordinator in memory."""

from __future__ import annotations

import pytest

from tests.support.fake_coordinator import FakeCoordinator, client_site
from tests.support.http import Client


@pytest.fixture
def coordinator() -> FakeCoordinator:
    """Return a coordinator with the bucket "b"."""
    fake = FakeCoordinator()
    fake.bucket("b")
    return fake


@pytest.fixture
def client(coordinator: FakeCoordinator) -> Client:
    """Return a connection to the API port."""
    return Client(client_site(coordinator))
