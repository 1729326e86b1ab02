"""Remembers what clients without a key may do in each bucket, so that listing them is cheap."""

from collections.abc import Sequence

import attrs

from dynamo.api.buckets import AnonymousAccess
from dynamo.features.access.rules.anonymous_access import (
    describe_anonymous_access,
    find_extent,
    list_candidate_activities,
    summarize_extents,
)
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.runtime.steps import yield_to_reactor

_ONE_STEP_CHARS_MAX = 1000


@attrs.define(eq=False, repr=False)
class AnonymousAccessCache:
    """An entry is used only for the properties from which it was computed, so none is stale."""

    _entries: dict[str, tuple[BucketProperties, AnonymousAccess]] = attrs.field(factory=dict)

    async def describe(
        self, coordinator: Coordinator, buckets: Sequence[Bucket]
    ) -> dict[str, AnonymousAccess]:
        """Return the access by bucket name."""
        access_by_name = {}
        for bucket in buckets:
            entry = self._entries.get(bucket.name)
            if entry is None or entry[0] != bucket.properties:
                entry = bucket.properties, await _evaluate_in_steps(coordinator, bucket)
                self._entries[bucket.name] = entry
            access_by_name[bucket.name] = entry[1]
        table = coordinator.buckets.table
        if len(self._entries) > len(table.live):
            self._entries = {n: entry for n, entry in self._entries.items() if table.get(n).exists}
        return access_by_name


async def _evaluate_in_steps(coordinator: Coordinator, bucket: Bucket) -> AnonymousAccess:
    """Serve other requests after each policy, and after each activity of a large one."""
    policy = bucket.properties.document(POLICY)
    if not policy:
        return describe_anonymous_access(bucket.name, bucket.properties)
    extents = {}
    for activity in list_candidate_activities(bucket):
        extents[activity] = find_extent(bucket, activity)
        if len(policy) > _ONE_STEP_CHARS_MAX:
            await yield_to_reactor(coordinator.clock)
    await yield_to_reactor(coordinator.clock)
    return summarize_extents(bucket, extents)
