"""The diagnosis names a host name that does not resolve, and blames nothing else."""

import pytest
from msgspec.structs import replace

from dynamo.config.first_start import Preparation
from dynamo.ops.problems.rules.snapshot import PeerSnapshot
from tests.ops.test_problems import found, neighbour
from tests.support.commanded_cluster import CommandedCluster

UNRESOLVED = {"address": "s2.test:7001", "is_unresolved": True}


@pytest.mark.long
def test_nodes_that_restart_without_dns_say_so_until_it_is_back() -> None:
    cluster = CommandedCluster(3)
    world = cluster.world
    addresses = {f"{name}.test": host.machine.ip for name, host in world.hosts.items()}

    def restart() -> None:
        for name in reversed(world.names):
            cluster.stop(name)
        for name, host in world.hosts.items():
            config = host.config
            address = config.listen.cluster._replace(host=f"{name}.test")
            seeds = tuple(address._replace(host=seed) for seed in addresses)
            config = replace(
                config,
                advertise=replace(config.advertise, cluster=address),
                cluster=replace(config.cluster, seeds=seeds),
            )
            assert world.start(name, Preparation(config))
        cluster.run(20)

    world.network.names.update(addresses)
    restart()
    assert cluster.dynamo("wait").exit_code == 0
    world.network.names.clear()
    restart()
    report = cluster.dynamo("doctor", at="n1").stdout
    assert "DNS gives n1 no address for n2.test and n3.test." in report.splitlines()[0]
    assert [words for words in ("was stopped", "ring replace") if words in report] == []
    world.network.names.update(addresses)
    assert cluster.dynamo("wait").exit_code == 0
    assert "DNS" not in cluster.dynamo("doctor").stdout


def test_a_stopped_container_raises_no_further_problem() -> None:
    (problem,) = neighbour(liveness="left", downtime_s=5, **UNRESOLVED)
    assert problem.says == "n2 was stopped. All data is still available."
    assert "DNS" not in repr(problem)


def test_no_switch_is_blamed_for_members_without_an_address() -> None:
    fields = {"liveness": "dead", "downtime_s": 5, "died_s": 5, "has_answered": False, **UNRESOLVED}
    problems = found(peers=tuple(PeerSnapshot(name=name, **fields) for name in ("n2", "n3")))
    assert [problem.code for problem in problems] == ["node_away", "node_away"]


def test_dns_is_named_if_only_gossip_still_has_the_address() -> None:
    (problem,) = neighbour(tcp_blocked=True, **UNRESOLVED)
    assert "DNS gives n1 no address for s2.test." in problem.says
    assert "firewall" not in repr(problem)
