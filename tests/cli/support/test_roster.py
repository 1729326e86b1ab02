"""How commands find a node or a process by its name."""

import pytest

from dynamo.api.cluster import ClusterJson
from dynamo.cli.support.roster import find_node, find_processes, is_running, list_nodes
from dynamo.client.failure import Failure
from tests.support.replies import build

CLUSTER = build(
    ClusterJson,
    {
        "node": "n1",
        "members": [{"name": "n1", "liveness": "alive"}],
        "evicted": ["n1/2", "n4", "n4/2"],
        "evicted_members": [{"name": "n4", "liveness": "dead"}],
    },
)


def test_an_evicted_node_is_found():
    assert [node.name for node in list_nodes(CLUSTER)] == ["n1", "n4"]
    assert not is_running(find_node(CLUSTER, "n4"))
    assert find_processes(CLUSTER, "n4") == ["n4", "n4/2"]


@pytest.mark.parametrize(("name", "status"), [("n9", 3), ("n4/2", 2)])
def test_other_names_are_refused(name, status):
    with pytest.raises(Failure) as raised:
        find_node(CLUSTER, name)
    assert raised.value.exit_code == status
