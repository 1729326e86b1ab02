"""Replaces a node's guess of which hosts lag by a random one, on which no result may depend."""

from random import Random

from dynamo.kernel.coordinator.replica_lag import LaggingHosts, LagTracker
from dynamo.kernel.coordinator.replication import ReplicationContext


class RandomLagTracker(LagTracker):
    def __init__(self, replication: ReplicationContext, rng: Random) -> None:
        hints = replication.records.hints
        super().__init__(replication.view, replication.clock, replication.stamps, hints)
        self._rng = rng

    def find_lagging(self) -> LaggingHosts:
        return LaggingHosts(self._draw_hosts(), self._draw_hosts())

    def _draw_hosts(self) -> tuple[str, ...]:
        hosts = sorted(self._view.ring.hosts)
        return tuple(self._rng.sample(hosts, self._rng.randint(0, len(hosts))))
