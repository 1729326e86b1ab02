"""Fixtures of all tests with real processes."""

import pytest

from tests.support import fork_server
from tests.support.balancers import PROGRAMS
from tests.support.processes import ROOT


@pytest.fixture(scope="session", autouse=True)
def _fork_server() -> None:
    """Start the fork server first. Later it would block the reactor while requests are open."""
    fork_server.prepare(ROOT)


@pytest.fixture(scope="module", params=["direct", *PROGRAMS])
def balancer(request: pytest.FixtureRequest) -> str:
    """How clients reach the nodes. See `tests.support.balancers.cluster_behind`."""
    return str(request.param)
