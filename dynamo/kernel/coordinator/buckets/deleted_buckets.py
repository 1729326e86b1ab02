"""Listing, undeleting and purging the deleted buckets whose data is retained."""

from collections.abc import Callable

import attrs

from dynamo.errors import BucketExists, CallersFault
from dynamo.kernel.coordinator.buckets.bucket_changes import (
    check_generation_limit,
    earlier_stamp,
    record_attempt,
)
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import Attempt, never_disconnects, reject_replaced_retry
from dynamo.kernel.events import bucket_purged, bucket_undeleted
from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, RetainedBucket


class NoSuchDeletedBucket(CallersFault):
    """No deleted bucket with this name and id is retained."""

    code = "no_such_deleted_bucket"
    http_status = 404

    def __init__(self, name: str, generation: int | None) -> None:
        id_clause = "" if generation is None else f" with id {generation}"
        super().__init__(
            f"No deleted bucket {name!r}{id_clause} is retained. It may have been purged or "
            "undeleted. `dynamo bucket ls --deleted` lists those that can be restored."
        )


@attrs.define(eq=False, repr=False)
class DeletedBucketService:
    replicas: Replicas

    async def list_restorable(self) -> list[RetainedBucket]:
        """Return the buckets that can be undeleted, the latest deletion first."""
        self.replicas.require_joined()
        if self.replicas.view.check_stale():
            await self.replicas.buckets.catch_up()
        restorable_buckets = (
            bucket for bucket in self.replicas.buckets.table.retained.values() if bucket.until_ms
        )
        return sorted(restorable_buckets, key=lambda bucket: -bucket.stamp)

    async def undelete(
        self,
        name: str,
        generation: int | None = None,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> Bucket:
        """Restore a deleted generation, by default the latest that is retained.

        Raises `NoSuchDeletedBucket`, `BucketExists` if the name is in use, and the other errors of
        a create.
        """
        buckets = self.replicas.buckets
        bucket, deadline = await self._read_bucket(name, client_left)
        if earlier_stamp(bucket, attempt) is not None:
            if not bucket.exists:
                reject_replaced_retry(attempt)
            await buckets.register.publish(bucket, deadline)
            return bucket
        target = _select_retained(bucket, generation)[-1]

        def derive(state: Bucket) -> Bucket:
            if state.exists and state.bucket_id == target.bucket.bucket_id:
                return state  # Another proposer has completed this undelete.
            (retained,) = _select_retained(state, target.generation)
            if state.exists:
                raise BucketExists(name)
            check_generation_limit(state)
            stamp = buckets.stamps.tick(after=max(state.last_stamp, retained.stamp))
            new_state = retention.undelete(state, retained, stamp)
            buckets.check_limits(state, new_state)
            return record_attempt(new_state, attempt, stamp)

        restored_bucket = await buckets.consensus.decide(bucket, derive, deadline)
        buckets.notify(bucket_undeleted(name, buckets.view.name))
        return restored_bucket

    async def purge(
        self,
        name: str,
        generation: int | None = None,
        *,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> None:
        """Free a deleted generation, by default all that are retained under the name.

        Raises `NoSuchDeletedBucket`, `ClientLeft`, `NotReady` and `QuorumNotMet`.
        """
        buckets = self.replicas.buckets
        bucket, deadline = await self._read_bucket(name, client_left)
        victims = _select_retained(bucket, generation)
        purged_buckets = await buckets.purge(bucket, victims, deadline)
        if purged_buckets:
            buckets.notify(bucket_purged(name, buckets.view.name, "a client requested it"))
        if survivors := [victim for victim in victims if victim not in purged_buckets]:
            raise NoSuchDeletedBucket(name, survivors[0].generation)

    async def _read_bucket(
        self, name: str, client_left: Callable[[], bool]
    ) -> tuple[Bucket, float]:
        """Read a bucket's metadata from a majority, and return it with the request's deadline."""
        self.replicas.require_joined()
        buckets = self.replicas.buckets
        deadline = buckets.make_deadline()
        return await buckets.read_for_change(name, deadline, client_left), deadline


def _select_retained(state: Bucket, generation: int | None) -> list[RetainedBucket]:
    matches = [r for r in state.retained if r.until_ms and generation in (None, r.generation)]
    if not matches:
        raise NoSuchDeletedBucket(state.name, generation)
    return matches
