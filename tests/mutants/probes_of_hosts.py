"""The probes of the mutants in `tests.mutants.of_hosts`; see `tests.mutants.probes`."""

from __future__ import annotations

from dynamo.core.layout import paxos
from dynamo.core.layout.layout import Layout
from dynamo.core.ring.hosts import hosts_of
from dynamo.core.ring.ring import Ring
from tests.core.test_ring_hosts import members
from tests.mutants.probes import probe
from tests.mutants.probes_of_rings import PROBES
from tests.shell.test_host_processes import formed, start
from tests.support.cluster import GossipCluster

__all__ = ["PROBES"]


@probe("two-copies-on-a-host")
def _() -> bool:
    return len(hosts_of(Ring(members(a=2, b=2, c=2), 8, 3).owners(0, 3))) == 3


@probe("owners-host-stands-in")
def _() -> bool:
    return len(Ring(members(a=2, b=2, c=2), 8, 3).ranking(0)) == 3


@probe("every-process-votes")
def _() -> bool:
    layout = Layout(1, 1, members(a=3, b=1, c=1))
    return paxos.acceptors(layout, layout.renew(), "b")[1] == 2


@probe("surplus-process-stays")
def _() -> bool:
    cluster = formed(n1=2)
    first, _ = start(cluster, "n1", 1, running=2)
    cluster.pass_time(5)
    return first.ring() == {"n1"}


@probe("process-comes-uninvited")
def _() -> bool:
    cluster = GossipCluster()
    first, _ = start(cluster, "n2", 2)
    cluster.pass_time(5)
    return not first.actor
