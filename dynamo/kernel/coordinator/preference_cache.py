"""Caches each partition's preference list until the ring or a node's health changes."""

from __future__ import annotations

import attrs

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.preference_list import PreferenceList, make_preference_list
from dynamo.kernel.ring.ring import Ring


@attrs.define(eq=False)
class PreferenceCache:
    """Preference lists by partition, invalidated when `view.revision` changes."""

    view: ClusterView
    is_isolated: bool = False
    """True if, at the last lookup, this node could not reach a majority of hosts."""

    _revision: int = -1
    _known: dict[tuple[int, int, bool], PreferenceList] = attrs.field(factory=dict)
    _by_ranking: dict[object, PreferenceList] = attrs.field(factory=dict)
    """Shares one preference list among partitions that rank the nodes identically."""

    def preference_list(self, bucket_id: bytes, key: bytes, n: int, strict: bool) -> PreferenceList:
        """Return a key's preference list for replication factor `n`, capped at the number of
        hosts."""
        view = self.view
        ring = self.view.ring
        if view.revision != self._revision:
            self._revision = view.revision
            self._known.clear()
            self._by_ranking.clear()
            healthy = sum(map(view.is_healthy, ring.hosts))
            self.is_isolated = healthy < majority(len(ring.hosts))
        case = (ring.partition(bucket_id, key), n, strict)
        found = self._known.get(case)
        if found is None:
            found = self._prefer(ring, *case)
            if self.view.second_ring is not None:
                found = attrs.evolve(found, second_ring=self._prefer(self.view.second_ring, *case))
            self._known[case] = found
        return found

    def _prefer(self, ring: Ring, partition: int, n: int, strict: bool) -> PreferenceList:
        view = self.view
        case = (ring.ranking(partition), n, strict)
        if case not in self._by_ranking:
            made = make_preference_list(case[0], n, view.is_healthy, strict, view.may_answer)
            self._by_ranking[case] = made
        return self._by_ranking[case]
