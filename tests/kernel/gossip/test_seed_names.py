"""Tests of clusters whose only seed is one DNS name with several addresses."""

from itertools import permutations
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.address import IPv4Address, IPv6Address

from dynamo.kernel.gossip.resolver import TTL_S
from dynamo.kernel.gossip.seeds import SeedResolver
from dynamo.kernel.settings import Address
from sim.world.reactor import MachineResolver
from tests.support.cluster import CLUSTER_PORT, SECRET, GossipCluster

IPS = {"n1": "10.0.0.1", "n2": "10.0.0.2", "n3": "10.0.0.3"}
SEEDS = {"seeds": [f"store.test:{CLUSTER_PORT}"]}


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses that every host name resolves to."""
    ips: list[str] = []

    def resolve(self: object, receiver: Any, host: str, port: int, *more: object) -> None:
        for ip in ips:
            receiver.addressResolved((IPv6Address if ":" in ip else IPv4Address)("UDP", ip, port))
        receiver.resolutionComplete()

    monkeypatch.setattr(MachineResolver, "resolveHostName", resolve)
    return ips


@pytest.mark.parametrize("order", list(permutations(IPS)), ids="-".join)
@pytest.mark.parametrize(("pause_s", "secret"), [(0, {}), (0, SECRET["cluster"]), (5, {})])
@pytest.mark.long
def test_nodes_form_one_cluster_in_any_order(
    dns: list[str], order: tuple[str, ...], pause_s: float, secret: dict[str, Any]
) -> None:
    cluster = GossipCluster()
    dns += IPS.values()
    for name in order:
        cluster.start(name, cluster=SEEDS | secret)
        cluster.pass_time(pause_s)
    cluster.until(cluster.whole, "one cluster", 15)


def test_a_node_bootstraps_no_cluster_while_dns_fails_or_names_other_nodes(dns: list[str]) -> None:
    cluster = GossipCluster()
    node = cluster.start("n1", cluster=SEEDS)
    cluster.pass_time(30)
    assert "DNS has returned no address for store.test" in node.view.not_joined_reason()
    dns += IPS.values()
    cluster.pass_time(30)
    silent = f"store.test:{CLUSTER_PORT} (at 10.0.0.2:{CLUSTER_PORT}, 10.0.0.3:{CLUSTER_PORT})"
    assert node.view.not_joined_reason().startswith(f"The seed {silent} has not answered.")


@pytest.mark.parametrize("last", IPS)
def test_a_first_start_waits_for_a_name_that_resolves_late(monkeypatch, last: str) -> None:
    records = {f"{name}.test": [ip, f"2001:db8::{name[1:]}"] for name, ip in IPS.items()}
    seeds = {"seeds": [f"{host}:{CLUSTER_PORT}" for host in records]}
    late_ips = records.pop(f"{last}.test")
    monkeypatch.setattr(
        "dynamo.kernel.gossip.seeds.resolve_host",
        lambda _, host, port, on_complete: on_complete(records.get(host, [])),
    )
    cluster = GossipCluster()
    nodes = [cluster.start(name, cluster=seeds) for name in IPS]
    cluster.pass_time(2 * TTL_S + 5)
    for node in nodes:
        assert f"The seed {last}.test:{CLUSTER_PORT} has not" in node.view.not_joined_reason()
    records[f"{last}.test"] = late_ips  # No node listens at its IPv6 address.
    cluster.until(cluster.whole, "one cluster", 3)


@pytest.mark.parametrize("own_ips", [[], ["127.0.0.1"]], ids=["unresolved", "loopback"])
def test_a_node_does_not_wait_for_a_name_at_which_others_reach_it(monkeypatch, own_ips) -> None:
    def resolve(reactor, host, port, on_complete):
        ip = IPS[host.partition(".")[0]]
        on_complete(own_ips if ip == reactor.machine.ip else [ip])

    monkeypatch.setattr("dynamo.kernel.gossip.seeds.resolve_host", resolve)
    seeds = {"seeds": [f"{name}.test:{CLUSTER_PORT}" for name in IPS]}
    cluster = GossipCluster()
    nodes = [cluster.start(name, cluster=seeds) for name in ("n1", "n2")]
    cluster.pass_time(15)
    for node in nodes:
        assert node.view.not_joined_reason().startswith(f"The seed n3.test:{CLUSTER_PORT} (at ")
    cluster.start("n3", cluster=seeds)
    cluster.until(cluster.whole, "one cluster", 3)


def test_a_peer_that_knows_one_address_of_a_name_does_not_excuse_the_others(monkeypatch) -> None:
    def resolve(reactor, host, port, on_complete):
        on_complete(list(IPS.values()) if reactor.machine.ip == IPS["n2"] else [IPS["n2"]])

    monkeypatch.setattr("dynamo.kernel.gossip.seeds.resolve_host", resolve)
    cluster = GossipCluster()
    nodes = [cluster.start(name, cluster=SEEDS) for name in ("n2", "n3")]
    cluster.pass_time(15)
    for node in nodes:
        assert f"(at {IPS['n1']}:{CLUSTER_PORT}) has not answered" in node.view.not_joined_reason()


def test_a_node_that_has_waited_founds_no_cluster_when_dns_lists_it_alone(dns: list[str]) -> None:
    cluster = GossipCluster()
    dns += IPS.values()
    for name in ("n1", "n2"):
        cluster.start(name, cluster=SEEDS)
    cluster.pass_time(5)
    cluster.nodes["n2"].kill()
    dns[:] = [IPS["n1"]]
    node = cluster.start("n1", cluster=SEEDS)
    cluster.pass_time(30)
    assert not node.view.layout.version
    reason = node.view.not_joined_reason()
    assert ("has met before: n2." in reason, "empty cluster.seeds" in reason) == (True, True)
    node = cluster.start("n1")
    cluster.until(lambda: node.view.joined, "the advice works", 5)


def test_nodes_that_were_alone_in_dns_merge_when_it_changes(dns: list[str]) -> None:
    cluster = GossipCluster()
    for name, ip in IPS.items():
        dns[:] = [ip]
        node = cluster.start(name, cluster=SEEDS)
        cluster.pass_time(3)
        assert node.view.joined
        assert node.ring() == {name}
    dns[:] = IPS.values()
    cluster.until(cluster.whole, "one cluster", 2 * TTL_S)


def test_a_node_starts_if_its_only_seed_is_another_address_of_itself(dns: list[str]) -> None:
    cluster = GossipCluster()
    dns.append("10.0.0.9")
    node = cluster.hosts[f"10.0.0.9:{CLUSTER_PORT}"] = cluster.start("n1", cluster=SEEDS)
    cluster.until(lambda: node.view.joined, "n1 serves", 5)


@pytest.mark.parametrize(
    ("bound", "ips", "kept"),
    [
        (("127.0.0.1", 1), "127.0.0.1 ::1", "127.0.0.1:1"),
        (("::1", 1), "127.0.0.1 ::1", "[::1]:1"),
        (("0.0.0.0", 1), "127.0.0.1 2001:db8::1", "127.0.0.1:1 [2001:db8::1]:1"),
        (("127.0.0.1", 1), "127.0.0.1 127.0.0.2", "127.0.0.1:1 127.0.0.2:1"),
        (("127.0.0.1", 2), "127.0.0.1 ::1", "127.0.0.1:1 [::1]:1"),
        (("127.0.0.1", 1), "::1", "[::1]:1"),
    ],
)
def test_a_node_does_not_wait_for_its_own_address_in_the_other_family(
    dns, bound, ips, kept
) -> None:
    cluster = GossipCluster()
    is_local = {"127.0.0.1", "127.0.0.2", "::1"}.__contains__
    seeds = SeedResolver([("store.test", 1)], cluster.clock, Mock(), bound, is_local)
    dns += ips.split()
    seeds.start()
    cluster.pass_time(1)
    assert seeds.addresses == kept.split()


def test_addresses_of_both_families_follow_dns_and_outlast_its_failure(dns: list[str]) -> None:
    cluster = GossipCluster()
    seeds = SeedResolver([Address("store.test", 1)], cluster.clock, Mock(needs_seeds=False))
    dns += ["192.0.2.1", "2001:db8::1"]
    seeds.start()
    cluster.pass_time(1)
    dns.clear()
    cluster.pass_time(TTL_S + 1)
    assert seeds.addresses == ["192.0.2.1:1", "[2001:db8::1]:1"]
    dns.append("192.0.2.2")
    cluster.pass_time(TTL_S)
    assert seeds.addresses == ["192.0.2.2:1"]
