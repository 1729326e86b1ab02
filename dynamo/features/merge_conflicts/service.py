"""Applies the operator's choice to a bucket with a merge conflict."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

import attrs
import msgspec

from dynamo.errors import CallersFault, NoSuchBucket
from dynamo.features.access.keys import AccessKeyManager, NoSuchKey
from dynamo.features.access.rules.entries import Right, parse_grant_entry_name
from dynamo.features.merge_conflicts.rules import Choice, choose_settings, describe_conflict
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import permissions_prefix
from dynamo.kernel.model.merge_conflicts import GRANTS, list_open_differences
from dynamo.kernel.model.merged_settings import Value
from dynamo.ops.problems.rules.snapshot import Problem

PROBLEMS_MAX = 100


class NoMergeConflict(CallersFault):
    code = "no_merge_conflict"
    http_status = 404

    def __init__(self, bucket: str) -> None:
        super().__init__(f"Bucket {bucket!r} has no conflict to settle.")


@attrs.frozen
class MergeConflictService:
    """Implements `ProblemSource`."""

    _coordinator: Coordinator
    _keys: AccessKeyManager

    def problems(self) -> Iterator[Problem]:
        buckets = self._coordinator.buckets.table.live.values()
        return islice(filter(None, map(describe_conflict, buckets)), PROBLEMS_MAX)

    async def find_bucket(self, name: str) -> Bucket:
        """Return a bucket that has a conflict. Raises `NoSuchBucket` and `NoMergeConflict`."""
        self._coordinator.replicas.require_joined()
        bucket = await self._coordinator.buckets.read_latest(name)
        if not bucket.exists:
            raise NoSuchBucket(name)
        if not list_open_differences(bucket.properties):
            raise NoMergeConflict(name)
        return bucket

    async def settle(self, bucket: Bucket, choice: Choice) -> None:
        """End the conflict last, so that a request that fails can be repeated."""
        for difference in list_open_differences(bucket.properties):
            if difference.setting == GRANTS and choice == "older":
                for right in _decode_grants(bucket, difference.younger):
                    await self._keys.disallow(right)
            elif difference.setting == GRANTS and choice == "younger":
                for right in _decode_grants(bucket, difference.older):
                    await self._keys.disallow(right)
                for right in _decode_grants(bucket, difference.younger):
                    with suppress(NoSuchKey):
                        await self._keys.allow(right)
        now_ms = self._coordinator.wall_ms()
        await self._coordinator.buckets.change_settings(
            bucket.name, lambda properties: choose_settings(properties, choice, now_ms)
        )


def _decode_grants(bucket: Bucket, value: Value) -> Iterator[Right]:
    prefix = permissions_prefix(bucket.bucket_id)
    grants = msgspec.json.decode(str(value or "[]"), type=list[str])
    return filter(None, (parse_grant_entry_name(prefix + grant) for grant in grants))
