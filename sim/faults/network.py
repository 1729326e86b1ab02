"""Network fault injection.

Faults on a link may overlap, so its state is always recomputed from its baseline and all active
faults.
"""

from twisted.internet.error import ConnectionLost

from sim.world.network import Link
from sim.world.plan import PlannedFault
from sim.world.world import World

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

CUTTING_KINDS = frozenset(("partition", "one_way", "bridge", "client_cut"))
"""Fault types that block all traffic on a link."""


class LinkFaultInjector:
    def __init__(self, world: World) -> None:
        self._world = world
        self._active_faults: dict[Link, dict[int, PlannedFault]] = {}
        """Each link's active faults, by fault number."""
        self._baselines: dict[Link, tuple[float, float, float]] = {}
        """Each link's baseline latency, jitter and bandwidth."""

    def begin(self, fault_id: int, fault: PlannedFault) -> str:
        """Inject a fault. Return "", or the reason why it was skipped."""
        if not any(self._world.hosts[name].node for name in fault.targets):
            return f"{', '.join(fault.targets)} down"
        if fault.kind in ("reset", "half_open"):
            return self._break_connections(fault)
        links = self._affected_links(fault)
        for link in links:
            self._baselines.setdefault(link, (link.latency, link.jitter, link.bandwidth))
            self._active_faults.setdefault(link, {})[fault_id] = fault
            self._apply_faults(link)
        for name in fault.targets if fault.kind == "port_refuses" else ():
            self._reset_inbound_connections(name)
        return "" if links else "no such path"

    def end(self, fault_id: int) -> None:
        for link, faults in self._active_faults.items():
            if faults.pop(fault_id, None) is not None:
                self._apply_faults(link)

    def _apply_faults(self, link: Link) -> None:
        """Recompute a link's state from its baseline and its active faults."""
        was_blocked = link.is_blocked or link.firewall
        link.latency, link.jitter, link.bandwidth = self._baselines[link]
        delivery_rate = 1.0
        link.duplication = 0.0
        for fault in self._active_faults[link].values():
            if fault.kind == "loss":
                delivery_rate *= 1.0 - fault.amount
            elif fault.kind == "doubling":
                link.duplication = max(link.duplication, fault.amount)
            elif fault.kind == "latency":
                link.latency += fault.amount
                link.jitter += fault.amount
            elif fault.kind == "bandwidth":
                link.bandwidth = min(link.bandwidth, fault.amount)
        kinds = {fault.kind for fault in self._active_faults[link].values()}
        link.firewall = "refuse" if "port_refuses" in kinds else ""
        if kinds & {"port_closed", "calls_blocked"}:
            link.firewall = "drop"
        link.loss = 1.0 if "udp_closed" in kinds else 1.0 - delivery_rate
        link.cut = bool(kinds & CUTTING_KINDS)
        link.holding = "hold" in kinds
        link.stalled = link.holding or "stream_stall" in kinds
        if not link.holding and not link.cut:
            self._world.network.release_packets(link)
        if was_blocked and not link.is_blocked:
            self._world.network.open(link)

    # Targets.

    def _affected_links(self, fault: PlannedFault) -> list[Link]:
        """Return the one-way links that a fault affects."""
        network = self._world.network
        nodes = self._world.hosts
        ips = [nodes[name].machine.ip for name in fault.targets]
        other_ips = [host.machine.ip for name, host in nodes.items() if name not in fault.targets]
        if fault.kind in ("one_way", "calls_blocked"):
            return network.paths(ips, other_ips)
        if fault.kind in FIREWALLS:
            return network.paths(other_ips, ips)
        if fault.kind in ("partition", "bridge"):
            return network.links_both_ways(ips[1:] if fault.kind == "bridge" else ips, other_ips)
        if fault.kind == "client_cut":
            return self._client_links(ips[0], fault.amount)
        if len(ips) == 1:
            return network.links_both_ways(ips, list(network.machines))
        return network.paths(ips, ips)

    def _client_links(self, node_ip: str, amount: float) -> list[Link]:
        """Return the paths between a node and one client, which `amount` (0 to 1) selects."""
        network = self._world.network
        node_ips = {host.machine.ip for host in self._world.hosts.values()}
        client_ips = [ip for ip in network.machines if ip not in node_ips]
        if not client_ips:
            return []
        client_ip = client_ips[min(int(amount * len(client_ips)), len(client_ips) - 1)]
        return [network.path(client_ip, node_ip), network.path(node_ip, client_ip)]

    # Connections.

    def _break_connections(self, fault: PlannedFault) -> str:
        """Break the connections between two nodes. A half-open fault notifies only the first
        node."""
        network = self._world.network
        first_machine, second_machine = (self._world.hosts[name].machine for name in fault.targets)
        endpoints = network.endpoints_between(first_machine, second_machine)
        if fault.kind == "reset":
            endpoints += network.endpoints_between(second_machine, first_machine)
        for endpoint in endpoints:
            endpoint.outbound.drop()
            endpoint.fail_connection(ConnectionLost())
        return "" if endpoints else "no connections"

    def _reset_inbound_connections(self, name: str) -> None:
        """Reset the connections that other nodes have opened to a node."""
        hosts = self._world.hosts
        network = self._world.network
        for peer in hosts.values():
            for endpoint in network.endpoints_between(peer.machine, hosts[name].machine):
                if not endpoint.is_server:
                    endpoint.fail_connection(ConnectionLost())
