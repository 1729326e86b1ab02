"""Remembers what clients without a key may do in each bucket, so that listing them is cheap."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from dynamo.features.access.rules.anonymous_access import describe_anonymous_access
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.rest.anonymous_access import AnonymousAccess
from dynamo.runtime.steps import yield_to_reactor


@attrs.define(eq=False, repr=False)
class AnonymousAccessCache:
    """An entry is used only for the properties from which it was computed, so none is stale."""

    _entries: dict[str, tuple[BucketProperties, AnonymousAccess]] = attrs.field(factory=dict)

    async def describe(
        self, coordinator: Coordinator, buckets: Sequence[Bucket]
    ) -> dict[str, AnonymousAccess]:
        """Return the access by bucket name. Serve other requests after each evaluated policy."""
        access_by_name = {}
        for bucket in buckets:
            entry = self._entries.get(bucket.name)
            if entry is None or entry[0] != bucket.properties:
                entry = bucket.properties, describe_anonymous_access(bucket.name, bucket.properties)
                self._entries[bucket.name] = entry
                if bucket.properties.document(POLICY):
                    await yield_to_reactor(coordinator.clock)
            access_by_name[bucket.name] = entry[1]
        live_buckets = coordinator.buckets.table.live
        if len(self._entries) > len(live_buckets):
            self._entries = {n: entry for n, entry in self._entries.items() if n in live_buckets}
        return access_by_name
