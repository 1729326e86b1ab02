"""Which cluster a node with an empty data directory follows."""

import pytest

from dynamo.kernel.gossip.swim.member import Liveness, Update
from tests.support.swim_machine import Bed, record

LINEAGE = 7
NAMESAKE = record("n1", 9, address="other:7000", layout=1, lineage=LINEAGE)


def gossip(bed, sender, *members):
    bed.hear(*map(Update, (sender, *members)), by=sender)


def exchange(bed, sender, *members):
    bed.exchange(sender, *members, by=sender.name)


@pytest.mark.parametrize("send", [gossip, exchange])
def test_a_second_running_node_of_one_name_reveals_another_cluster(send):
    bed = Bed().know(record("n1", identity=1))
    send(bed, NAMESAKE, record("n2", layout=1, lineage=LINEAGE))
    assert not bed.swim.lineages.is_admitted(LINEAGE)
    assert (bed.swim.member("n1").identity, bed.liveness("n2")) == (1, "unknown")


@pytest.mark.parametrize("send", [gossip, exchange])
def test_a_survivor_may_still_list_the_predecessor_of_a_replaced_node(send):
    bed = Bed().know(record("n1", identity=1))
    send(bed, record("n2", layout=1, lineage=LINEAGE), NAMESAKE)
    assert bed.swim.lineages.is_admitted(LINEAGE)
    assert bed.liveness("n2") == "alive"


@pytest.mark.parametrize("send", [gossip, exchange])
@pytest.mark.parametrize(
    "predecessor",
    [
        record("n1"),
        record("n1", identity=1, address=NAMESAKE.address),
        record("n1", 1, Liveness.DEAD, identity=1),
    ],
    ids=["moved", "volume mounted", "dead"],
)
def test_a_node_that_follows_another_of_its_name_is_admitted(send, predecessor):
    bed = Bed().know(predecessor)
    send(bed, NAMESAKE)
    assert bed.swim.member("n1").lineage == LINEAGE
