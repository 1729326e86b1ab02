"""Network fault injection.

Faults on a link may overlap, so its state is always recomputed from its baseline and all active
faults.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.error import ConnectionLost

from dynamo.sim.world.network import Link
from dynamo.sim.world.plan import PlannedFault

if TYPE_CHECKING:
    from dynamo.sim.world.world import World


LINK_KINDS = {
    "loss": "The fraction `amount` of the datagrams is lost.",
    "doubling": "The fraction `amount` of the datagrams arrives twice.",
    "latency": "All data takes `amount` to twice `amount` seconds longer. Datagrams change order.",
    "bandwidth": "Connections carry no more than `amount` bytes a second.",
    "stream_stall": "Connections carry nothing, but datagrams arrive.",
    "hold": "All data is held back, and delivered at the end of the fault.",
    "reset": "Every connection between two nodes is reset.",
    "half_open": "One of two nodes loses its connections to the other, which does not notice.",
    "partition": "Two groups of nodes cannot reach each other.",
    "one_way": "Data from one group of nodes to the others is lost. The other direction works.",
    "bridge": "Two groups of nodes cannot reach each other, but one more node reaches both.",
    "port_closed": "TCP connections from other nodes to a node get no answer. All else passes.",
    "port_refuses": "TCP connections from other nodes to a node are refused. All else passes.",
    "calls_blocked": "TCP connections from a node to other nodes get no answer. All else passes.",
    "udp_closed": "Datagrams to a node are lost. All else passes.",
    "client_cut": "A client's machine and a node cannot reach each other.",
}
"""Network fault types. Their `targets` are:

- first six types: one node (all its links), or several (the links between them);
- firewall types: the processes of one host;
- `bridge`: the node that reaches both groups, followed by one group;
- `partition` and `one_way`: one of the two groups.
"""

FIREWALLS = ("port_closed", "port_refuses", "calls_blocked", "udp_closed")
"""Fault types that block only some of a node's peer traffic."""

CUTTING = frozenset(("partition", "one_way", "bridge", "client_cut"))
"""Fault types that block all traffic on a link."""


class Links:
    def __init__(self, world: World) -> None:
        self._world = world
        self._on: dict[Link, dict[int, PlannedFault]] = {}
        """Each link's active faults, by fault number."""
        self._own: dict[Link, tuple[float, float, float]] = {}
        """Each link's baseline latency, jitter and bandwidth."""

    def begin(self, number: int, fault: PlannedFault) -> str:
        """Inject a fault. Return "", or the reason why it was skipped."""
        if not any(self._world.hosts[name].node for name in fault.targets):
            return f"{', '.join(fault.targets)} down"
        if fault.kind in ("reset", "half_open"):
            return self._break(fault)
        paths = self._paths(fault)
        for path in paths:
            self._own.setdefault(path, (path.latency, path.jitter, path.bandwidth))
            self._on.setdefault(path, {})[number] = fault
            self._follow(path)
        for name in fault.targets if fault.kind == "port_refuses" else ():
            self._reset_accepted(name)
        return "" if paths else "no such path"

    def end(self, number: int) -> None:
        for path, faults in self._on.items():
            if faults.pop(number, None) is not None:
                self._follow(path)

    def _follow(self, path: Link) -> None:
        """Recompute a link's state from its baseline and its active faults."""
        was_blocked = path.cut or path.stalled or path.firewall
        path.latency, path.jitter, path.bandwidth = self._own[path]
        arriving = 1.0
        path.twice = 0.0
        for fault in self._on[path].values():
            if fault.kind == "loss":
                arriving *= 1.0 - fault.amount
            elif fault.kind == "doubling":
                path.twice = max(path.twice, fault.amount)
            elif fault.kind == "latency":
                path.latency += fault.amount
                path.jitter += fault.amount
            elif fault.kind == "bandwidth":
                path.bandwidth = min(path.bandwidth, fault.amount)
        kinds = {fault.kind for fault in self._on[path].values()}
        path.firewall = "refuse" if "port_refuses" in kinds else ""
        if kinds & {"port_closed", "calls_blocked"}:
            path.firewall = "drop"
        path.loss = 1.0 if "udp_closed" in kinds else 1.0 - arriving
        path.cut = bool(kinds & CUTTING)
        path.holding = "hold" in kinds
        path.stalled = path.holding or "stream_stall" in kinds
        if not path.holding and not path.cut:
            self._world.network.let_go(path)
        if was_blocked and not path.cut and not path.stalled:
            self._world.network.open(path)

    # Targets.

    def _paths(self, fault: PlannedFault) -> list[Link]:
        """Return the one-way links that a fault affects."""
        network = self._world.network
        nodes = self._world.hosts
        ips = [nodes[name].machine.ip for name in fault.targets]
        rest = [host.machine.ip for name, host in nodes.items() if name not in fault.targets]
        if fault.kind in ("one_way", "calls_blocked"):
            return network.paths(ips, rest)
        if fault.kind in FIREWALLS:
            return network.paths(rest, ips)
        if fault.kind in ("partition", "bridge"):
            return network.paths_both_ways(ips[1:] if fault.kind == "bridge" else ips, rest)
        if fault.kind == "client_cut":
            return self._to_client(ips[0], fault.amount)
        if len(ips) == 1:
            return network.paths_both_ways(ips, list(network.machines))
        return network.paths(ips, ips)

    def _to_client(self, node: str, amount: float) -> list[Link]:
        """Return the paths between a node and one client, which `amount` (0 to 1) selects."""
        network = self._world.network
        nodes = {host.machine.ip for host in self._world.hosts.values()}
        clients = [ip for ip in network.machines if ip not in nodes]
        if not clients:
            return []
        client = clients[min(int(amount * len(clients)), len(clients) - 1)]
        return [network.path(client, node), network.path(node, client)]

    # Connections.

    def _break(self, fault: PlannedFault) -> str:
        """Break the connections between two nodes. A half-open fault notifies only the first
        node."""
        network = self._world.network
        here, there = (self._world.hosts[name].machine for name in fault.targets)
        ends = network.between(here, there)
        if fault.kind == "reset":
            ends += network.between(there, here)
        for end in ends:
            end.out.drop()
            end.lost(ConnectionLost())
        return "" if ends else "no connections"

    def _reset_accepted(self, name: str) -> None:
        """Reset the connections that other nodes have opened to a node."""
        hosts = self._world.hosts
        network = self._world.network
        for other in hosts.values():
            for end in network.between(other.machine, hosts[name].machine):
                if not end.is_server:
                    end.lost(ConnectionLost())
