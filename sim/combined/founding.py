"""Checks that no store is founded while a seed of a founder has one, or is silent (I36)."""

import attrs

from dynamo.kernel.hosts import is_first
from dynamo.kernel.settings import Address
from sim.combined.cluster import OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.world.open_node import InspectableNode


@attrs.define(eq=False)
class FoundingWatch:
    """Each seed must have run without a store beside the founder. It may have failed since."""

    cluster: OperatedCluster
    checks: DurabilityChecker

    _unmet_seeds: dict[InspectableNode, set[Address]] = attrs.field(factory=dict)
    """For each process that has started without a store, the seeds that have not done so yet."""

    _lineages: set[int] = attrs.field(factory=lambda: {0})

    @property
    def store_count(self) -> int:
        return len(self._lineages - {0})

    def observe(self) -> None:
        """Check the stores that are new. This must follow each start of a process."""
        hosts = self.cluster.world.hosts.values()
        nodes = [host.node for host in hosts if host.node and is_first(host.node.view.name)]
        empty_nodes = [node for node in nodes if not node.layout_store.layout.version]
        addresses = {node.config.listen.cluster for node in empty_nodes}
        for node in empty_nodes:
            seeds = self._unmet_seeds.setdefault(node, set(node.config.cluster.seeds))
            seeds -= addresses
        for lineage in sorted(
            {node.layout_store.layout.lineage for node in nodes} - self._lineages
        ):
            self._lineages.add(lineage)
            self._check_store([n for n in nodes if n.layout_store.layout.lineage == lineage])

    def _check_store(self, nodes: list[InspectableNode]) -> None:
        for node in nodes:
            layout = node.layout_store.layout
            is_founder = layout.version == 1 and layout.has_member(node.view.name)
            if is_founder and node in self._unmet_seeds:
                seeds = sorted(self._unmet_seeds[node])
                symptom = f"has founded a store, although {seeds} are silent or have one"
                self.checks.judge("I36", bool(seeds), None, node.view.name, symptom)
