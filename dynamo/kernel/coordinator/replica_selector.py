"""Orders replicas by health, latency, lag and zone.

A peer is *slow* if a request to it would probably be hedged with another candidate. The others
count as equally fast, so that noise sends no traffic to other zones.
"""

from collections.abc import Collection, Iterable
from enum import IntEnum
from math import inf

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.coordinator.replica_lag import NO_LAG, LaggingHosts
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.hedging import JITTER_S, overdue_after_s
from dynamo.kernel.quorum.latency import LOOKUP_COST


class PreferenceTier(IntEnum):
    LOCAL = 0
    SAME_ZONE = 1
    OTHER_ZONE = 2
    SLOW = 3
    UNHEALTHY = 4


@attrs.frozen(eq=False)
class ReplicaSelector:
    _view: ClusterView
    _clock: IReactorTime

    def rank(self, names: Collection[str]) -> list[str]:
        """Return each node once, by `PreferenceTier`. Equal nodes keep their order.

        Slow peers are sorted by latency. Among the others, one that has just stalled comes last,
        and one with a pending batch first.
        Unhealthy nodes stay, because one may be up after all, and the only one with the file.
        """
        view = self._view
        latencies = self._expected_latencies(names)
        limit_s = overdue_after_s(min(latencies.values())) if latencies else 0.0
        zones = view.ring.zone_by_member
        zone = zones.get(view.name)
        ranks: dict[str, tuple[PreferenceTier, float]] = {}
        for name in names:
            if name not in latencies:
                ranks[name] = (
                    PreferenceTier.LOCAL if name == view.name else PreferenceTier.UNHEALTHY,
                    0,
                )
            elif latencies[name] > limit_s:
                ranks[name] = (PreferenceTier.SLOW, latencies[name])
            else:
                tier = (
                    PreferenceTier.SAME_ZONE
                    if zones.get(name) == zone
                    else PreferenceTier.OTHER_ZONE
                )
                has_stalled = latencies[name] > JITTER_S and name in self.find_overdue([name])
                ranks[name] = (tier, 2 if has_stalled else not view.replica(name).is_batching)
        return sorted(ranks, key=ranks.__getitem__)

    def prefer_current(self, names: list[str], lagging: LaggingHosts) -> None:
        """Move lagging nodes behind the other ranked ones, for a read of one file.

        They stay ahead of slow peers, because a stale record costs only one more round trip.
        """
        if lagging is NO_LAG:
            return
        slow_names = self.find_slow(names)
        names.sort(
            key=lambda name: (
                name in slow_names,
                host_of(name) in lagging.backlogged,
                host_of(name) in lagging.dependent,
            )
        )

    def rank_costly_hosts(self, names: Iterable[str], lagging: LaggingHosts) -> tuple[str, ...]:
        """Return the hosts that a listing should leave out, the costliest first.

        A backlog is worse than slowness, because the listing may have to merge all of it.
        """
        slow_hosts = map(host_of, self.find_slow_host(names))
        return tuple(dict.fromkeys((*lagging.backlogged, *slow_hosts, *lagging.dependent)))

    def is_in_own_zone(self, name: str) -> bool:
        zones = self._view.ring.zone_by_member
        return zones.get(name) == zones.get(self._view.name)

    def find_slow(self, names: Iterable[str]) -> list[str]:
        """Return the healthy peers that are slow compared with the fastest of `names`."""
        latencies = self._expected_latencies(names)
        limit_s = overdue_after_s(min(latencies.values(), default=0.0))
        return [name for name, latency_s in latencies.items() if latency_s > limit_s]

    def find_overdue(self, names: Collection[str]) -> set[str]:
        """Return the peers that are unhealthy, or take longer than the fastest has lately.

        Unlike `find_slow`, this finds a peer that has just stalled even if the others were slow.
        """
        latencies = self._expected_latencies(names)
        limit_s = overdue_after_s(self.fastest_s(names, LOOKUP_COST))
        peers = set(names) - {self._view.name}
        return {name for name in peers if latencies.get(name, inf) > limit_s}

    def find_slow_host(self, names: Iterable[str]) -> Collection[str]:
        """Return the members of the one host that is slow compared with all others, if any."""
        latencies = self._expected_latencies(names)
        slowest = max(latencies, key=latencies.__getitem__, default=None)
        if slowest is None or latencies[slowest] <= JITTER_S:
            return ()
        members = self._view.ring.members_of(host_of(slowest))
        other_latencies = [
            latency_s for name, latency_s in latencies.items() if name not in members
        ]
        return (
            members
            if other_latencies and latencies[slowest] > overdue_after_s(max(other_latencies))
            else ()
        )

    def fastest_s(self, names: Iterable[str], cost: float) -> float:
        """Return the lowest recent latency of the healthy peers among `names`, or else 0."""
        view = self._view
        now = self._clock.seconds()
        peers = [name for name in names if name != view.name and view.is_healthy(name)]
        return min(
            [view.replica(name).latency.recent_peak_s(now, cost) for name in peers], default=0.0
        )

    def _expected_latencies(self, names: Iterable[str]) -> dict[str, float]:
        view = self._view
        now = self._clock.seconds()
        return {
            name: view.replica(name).latency.expected_s(now)
            for name in names
            if name != view.name and view.is_healthy(name)
        }
