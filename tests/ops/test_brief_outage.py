"""Requests that fail once, as when a secret rotation reopens the connections, are no outage."""

from unittest.mock import patch

from tests.support.operated_fleet import OperatedFleet


def test_members_that_are_suspected_for_a_moment_are_not_logged_as_an_outage():
    cluster = OperatedFleet(1, 3, rebuild_after=None)
    cluster.create_bucket(1, "b")
    cluster.run(10)
    node = cluster.world.node("n1")
    for name in ("n2", "n3"):
        node.view.report_request(name, False)
    assert node.self_check.readiness_problem().code == "quorum_lost"
    with patch.object(type(node.kernel.env.journal), "publish") as publish:
        node.self_check.run_check()
    assert not publish.called
