"""Takes the steps of a plan on a copy of the bucket table, with the checks of the real requests."""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress

from dynamo.api.apply import PlannedGrant, PlannedStep
from dynamo.api.buckets import BucketChangeJson
from dynamo.errors import CallersFault, SettingsFull
from dynamo.features.access.keys import AccessKeyManager, RawPrefix
from dynamo.features.access.rules.entries import ALL_BUCKETS, KeyPolicy, Right
from dynamo.features.access.rules.grant_review import is_raw_prefix
from dynamo.features.bucket_settings.rules.request import encode_documents
from dynamo.features.bucket_settings.rules.validation import check_documents
from dynamo.features.erasure_coding.api import ErasureCodingApi
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.bucket_limits import (
    bucket_id_of,
    check_configuration_size,
    estimate_entry_size,
)
from dynamo.kernel.model.names import check_bucket
from dynamo.rest.bucket_properties import apply_change, overlay_documents


class Rehearsal:
    def __init__(self, keys: AccessKeyManager, codes: ErasureCodingApi) -> None:
        self._keys = keys
        self._codes = codes
        self._buckets = keys.buckets
        self._live_buckets = dict(keys.buckets.table.live)
        self._sizes = keys.buckets.table.sizes.copy()
        self._changed_entries: dict[str, Bucket] = {}
        self._added_grants = Counter[tuple[bytes, str]]()
        self._refused_buckets = set[str]()

    async def take(self, step: PlannedStep) -> None:
        """Raise `CallersFault` as the request would, but only once for each bucket."""
        if step.key_policy is not None:
            self._keys.check_policy(KeyPolicy((("", step.key_policy),)))
        if step.bucket in self._refused_buckets:
            return
        try:
            if step.properties:
                await self._change_properties(check_bucket(step.bucket), step.properties)
            if step.settings:
                bucket = await self._find_bucket(step.bucket)
                self._change_documents(bucket, encode_documents(step.settings, bucket.properties))
            if step.code:
                bucket = await self._find_bucket(step.bucket)
                self._change_documents(bucket, await self._codes.check_change(bucket, step.code))
            if step.disallow:
                await self._change_grant(step.bucket, step.disallow, is_added=False)
            if step.allow:
                await self._change_grant(step.bucket, step.allow, is_added=True)
        except CallersFault:
            self._refused_buckets.add(step.bucket)
            raise

    def list_replication_factors(self) -> dict[str, int | None]:
        """Return the `n` of the buckets that the steps have changed."""
        entries = self._changed_entries.values()
        return {entry.name: entry.properties.n for entry in entries if not entry.is_system_entry}

    async def _change_properties(self, name: str, change: BucketChangeJson) -> None:
        bucket = self._get_entry(name)
        properties = apply_change(
            change, bucket.properties if bucket.exists else BucketProperties()
        )
        with suppress(SettingsFull):  # Only `_store` knows what the earlier steps have freed.
            await self._buckets.check_change(bucket, properties)
        self._store(bucket, properties)

    def _change_documents(self, bucket: Bucket, documents: Mapping[str, str]) -> None:
        properties = overlay_documents(bucket.properties, documents)
        check_documents(bucket.name, properties, documents)
        check_configuration_size(properties)
        self._store(bucket, properties)

    async def _change_grant(self, bucket: str, grant: PlannedGrant, *, is_added: bool) -> None:
        bucket_id = (await self._find_bucket(bucket)).bucket_id if bucket else ALL_BUCKETS
        right = Right(bucket_id, grant.key, grant.right, grant.prefix)
        entry = self._get_entry(right.entry_name)
        if entry.exists == is_added:
            return
        if is_added:
            if is_raw_prefix(grant.prefix) and not grant.raw_prefix:
                raise RawPrefix(bucket or "*", grant.prefix)
            stored_count = self._keys.table.count_grants(bucket_id, grant.key)
            self._keys.check_grant(right, stored_count + self._added_grants[bucket_id, grant.key])
        self._store(entry, BucketProperties() if is_added else None)
        self._added_grants[bucket_id, grant.key] += 1 if is_added else -1

    def _get_entry(self, name: str) -> Bucket:
        return self._changed_entries.get(name) or self._buckets.table.get(name)

    async def _find_bucket(self, name: str) -> Bucket:
        return self._changed_entries.get(check_bucket(name)) or await self._buckets.find(name)

    def _store(self, old: Bucket, properties: BucketProperties | None) -> None:
        """Create, change or, without `properties`, delete an entry, if the limits allow it."""
        if properties is None:
            new = old.delete(old.stamp)
        elif old.exists:
            new = old.change(old.stamp, properties)
        else:
            new = old.create(old.stamp, 0, properties)
        self._buckets.limits.require_capacity(self._live_buckets, self._sizes, old, new)
        self._changed_entries[new.name] = new
        self._sizes[bucket_id_of(new) or ALL_BUCKETS] += estimate_entry_size(
            new
        ) - estimate_entry_size(old)
        if not new.is_system_entry:
            self._live_buckets[new.bucket_id] = new
