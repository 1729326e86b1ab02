"""Applies the operator's choice to a bucket with a merge conflict."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, takewhile

import attrs

from dynamo.api.merging import Choice
from dynamo.errors import CallersFault, Corrupt, NoSuchBucket
from dynamo.features.access.keys import AccessKeyManager, NoSuchKey
from dynamo.features.access.rules.entries import parse_grant_entry_name
from dynamo.features.merge_conflicts.rules import (
    choose_settings,
    decode_grants,
    describe_conflict,
    describe_lost_grants,
)
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import PAGE_BUCKETS_MAX, Bucket
from dynamo.kernel.model.merging.merge_conflicts import GRANTS, list_open_differences
from dynamo.kernel.model.merging.store_contents import ALL_BUCKETS_PREFIX
from dynamo.kernel.model.merging.table_merge import MERGE_PREFIX, select_revoked_unasked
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
        table = self._coordinator.buckets.table
        yield from islice(filter(None, map(describe_conflict, table.live.values())), PROBLEMS_MAX)
        with suppress(Corrupt):  # The node reports that by itself.
            yield from self._report_revoked_grants()

    def _report_revoked_grants(self) -> Iterator[Problem]:
        if records := list(self._scan(MERGE_PREFIX)):
            states = select_revoked_unasked(records, self._scan(ALL_BUCKETS_PREFIX))
            rights = filter(None, (parse_grant_entry_name(state.name) for state in states))
            if lost := [right for right in rights if right.key_id in self._keys.table.keys]:
                yield describe_lost_grants(lost)

    def _scan(self, prefix: str) -> Iterator[Bucket]:
        table = self._coordinator.buckets.table
        states = islice(table.scan(table.engine.view(), prefix), PAGE_BUCKETS_MAX)
        return takewhile(lambda state: state.name.startswith(prefix), states)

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
                for right in decode_grants(bucket, difference.younger):
                    await self._keys.disallow(right)
            elif difference.setting == GRANTS and choice == "younger":
                for right in decode_grants(bucket, difference.older):
                    await self._keys.disallow(right)
                for right in decode_grants(bucket, difference.younger):
                    with suppress(NoSuchKey):
                        await self._keys.allow(right)
        now_ms = self._coordinator.wall_ms()
        await self._coordinator.buckets.change_settings(
            bucket.name, lambda properties: choose_settings(properties, choice, now_ms)
        )
