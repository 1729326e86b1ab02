"""Fixtures of all tests with real processes."""

from __future__ import annotations

import pytest

from tests.support import fork_server


@pytest.fixture(scope="session", autouse=True)
def _fork_server() -> None:
    """Start the fork server first. Later it would block the reactor while requests are open."""
    fork_server.prepare()
