"""Tracks the erasure-coded buckets and their current fragment placement."""

from collections.abc import Callable, Iterable

import attrs

from dynamo.features.erasure_coding.rules.placement import CodePlan, Terms, ring_for_fragments
from dynamo.features.erasure_coding.rules.scheme import CODE
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.redundancy.locator import ErasureSchemeProvider
from dynamo.kernel.redundancy.rules.shards import FragmentPlacement
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.storage.records.record_store import RecordStore

NEAR_HOSTS = 2
"""Extra hosts in a key's preference list to search, because they may be former holders."""


@attrs.define(eq=False, repr=False)
class CodePlanRegistry(ErasureSchemeProvider):
    """Computes and caches each bucket's `CodePlan`."""

    view: ClusterView
    records: RecordStore
    watched_buckets: dict[bytes, None] = attrs.field(factory=dict)
    """The ids of buckets that have ever used erasure coding, or have fragments on this member."""

    revision: int = 0
    """Incremented when a watched bucket is added or changed."""

    watchers: list[Callable[[], None]] = attrs.field(factory=list)
    """Callbacks that run when an erasure-coded bucket is added or changed."""

    _cache: dict[bytes, tuple[object, CodePlan]] = attrs.field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self.watched_buckets = dict.fromkeys(
            fragment_rows.list_bucket_ids(self.records.engine.view())
        )
        self.records.buckets.watchers.append(self._bucket_changed)
        for bucket in self.records.buckets.by_id.values():
            self._bucket_changed(bucket)

    def watch(self, bucket_id: bytes) -> None:
        """Start tracking a bucket, or signal that its configuration has changed."""
        self.watched_buckets[bucket_id] = None
        self.revision += 1
        for watcher in self.watchers:
            watcher()

    def forget(self, bucket_id: bytes) -> None:
        """Stop tracking a deleted bucket that has no local fragments left."""
        self.watched_buckets.pop(bucket_id, None)
        self._cache.pop(bucket_id, None)

    def _bucket_changed(self, bucket: Bucket) -> None:
        for generation in (bucket, *(retained.bucket for retained in bucket.retained)):
            if generation.properties.document(CODE) or generation.bucket_id in self.watched_buckets:
                self.watch(generation.bucket_id)

    def plan_for(self, bucket_id: bytes) -> CodePlan | None:
        """Return the plan of a bucket, or None if this node knows no such bucket."""
        bucket = self.records.buckets.by_id.get(bucket_id)
        view = self.view
        if bucket is None or not view.ring.members:
            return None
        layout_key = (view.layout.order, view.ring.version)
        cache_entry = self._cache.get(bucket_id)
        if (
            cache_entry is None
            or cache_entry[0] != layout_key
            or cache_entry[1].bucket is not bucket
        ):
            cache_entry = self._cache[bucket_id] = layout_key, self.make_plan(bucket)
        return cache_entry[1]

    def list_watched(self) -> list[CodePlan]:
        """Return the plans of the watched buckets."""
        return list(filter(None, map(self.plan_for, self.watched_buckets)))

    def schemes(self) -> dict[bytes, FragmentPlacement]:
        plans = self.list_watched()
        return {
            p.bucket_id: FragmentPlacement(p.ring, p.k, p.terms.holders, p.copies) for p in plans
        }

    def make_plan(self, bucket: Bucket) -> CodePlan:
        """Return the plan that a bucket in this state would have."""
        view = self.view
        copies = self.records.buckets.default_copies
        ring = ring_for_fragments(view.layout, view.ring, view.second_ring)
        return CodePlan.make(bucket, copies, view.layout.version, ring)

    def are_current(self, bucket_id: bytes, terms: Terms) -> bool:
        """Return True if `terms` are still the bucket's placement parameters."""
        plan = self.plan_for(bucket_id)
        return plan is not None and plan.terms == terms

    def owners(self, plan: CodePlan, key: bytes) -> tuple[str, ...]:
        """Return the owners of a key's record."""
        ring = self.view.ring
        return ring.owners(ring.partition(plan.bucket_id, key), plan.copies)

    def purge_leader(self, plan: CodePlan, key: bytes) -> str:
        """Return the member that leads a key's purge: the first owner not being removed."""
        removed = self.view.layout.removed
        names = (name for name in self.owners(plan, key) if name not in removed)
        return next(names, None) or next(iter(plan.holders(key)))

    def down_members(self, names: Iterable[str]) -> list[str]:
        """Return the members in `names` that are not healthy."""
        return [name for name in names if not self.view.is_healthy(name)]

    def are_members(self, names: Iterable[str]) -> bool:
        """Return True if all these members have finished joining, and can safely hold fragments."""
        return all(map(self.view.ring.has_member, names))

    def likely_holders(self, bucket_id: bytes, key: bytes) -> list[str]:
        """Return the members most likely to store fragments or replicas of a key."""
        plan = self.plan_for(bucket_id)
        members = list[str]()
        host_count = 0 if plan is None else max(plan.terms.holders, plan.copies) + NEAR_HOSTS
        for ring in filter(None, (self.view.ring, self.view.second_ring)):
            for name in ring.owners(ring.partition(bucket_id, key), host_count):
                members += ring.members_of(host_of(name))
        return list(dict.fromkeys(members))

    def all_members(self) -> list[str]:
        """Return the members of both rings, except those that are down and being removed."""
        view = self.view
        rings = filter(None, (view.ring, view.second_ring))
        names = dict.fromkeys(member.name for ring in rings for member in ring.members)
        return [name for name in names if name not in view.layout.removed or view.is_healthy(name)]
