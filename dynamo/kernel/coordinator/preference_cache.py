"""Caches each partition's preference list until the ring or a node's health changes."""

import attrs

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.preference_list import PreferenceList, make_preference_list
from dynamo.kernel.ring.ring import Ring


@attrs.define(eq=False, repr=False)
class PreferenceCache:
    """Preference lists by partition, invalidated when `view.revision` changes."""

    view: ClusterView
    is_isolated: bool = False
    """True if, at the last lookup, this node could not reach a majority of hosts."""

    _revision: int = -1
    _by_partition: dict[tuple[int, int, bool], PreferenceList] = attrs.field(factory=dict)
    _by_ranking: dict[object, PreferenceList] = attrs.field(factory=dict)
    """Shares one preference list among partitions that rank the nodes identically."""

    def preference_list(self, bucket_id: bytes, key: bytes, n: int, strict: bool) -> PreferenceList:
        """Return a key's preference list for replication factor `n`, capped at the number of
        hosts."""
        view = self.view
        ring = self.view.ring
        if view.revision != self._revision:
            self._revision = view.revision
            self._by_partition.clear()
            self._by_ranking.clear()
            healthy_count = sum(map(view.is_healthy, ring.hosts))
            self.is_isolated = healthy_count < majority(len(ring.hosts))
        cache_key = (ring.partition(bucket_id, key), n, strict)
        preference = self._by_partition.get(cache_key)
        if preference is None:
            preference = self._preference_in_ring(ring, *cache_key)
            if self.view.second_ring is not None:
                preference = attrs.evolve(
                    preference,
                    second_ring=self._preference_in_ring(self.view.second_ring, *cache_key),
                )
            self._by_partition[cache_key] = preference
        return preference

    def _preference_in_ring(
        self, ring: Ring, partition: int, n: int, strict: bool
    ) -> PreferenceList:
        view = self.view
        cache_key = (ring.ranking(partition), n, strict)
        if cache_key not in self._by_ranking:
            preference = make_preference_list(
                cache_key[0], n, view.is_healthy, strict, view.may_respond
            )
            self._by_ranking[cache_key] = preference
        return self._by_ranking[cache_key]
