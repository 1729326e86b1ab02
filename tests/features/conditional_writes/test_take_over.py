"""A new owner needs the promises of every member that it takes over from."""

from unittest.mock import Mock

from dynamo.errors import PeerRefused
from dynamo.features.conditional_writes.messages import TakeOver
from dynamo.features.conditional_writes.take_over import ProposalTakeOver
from tests.support.cluster import TestCluster


def test_a_member_that_refuses_the_request_may_still_have_promises() -> None:
    cluster = TestCluster(3)
    refusal = Mock(side_effect=PeerRefused("n2", "refuses"))
    cluster.nodes["n2"].local.handlers[TakeOver] = refusal
    node = cluster.nodes["n1"]
    take_over = ProposalTakeOver(node.view, Mock(), node.kernel.env.reactor, Mock())
    assert list(cluster.run(take_over.copy_from(["n2", "n3"]))) == ["n2"]
