"""The transitions of a deleted bucket whose data is retained: delete, undelete and purge.

An undelete starts a new generation that stores its keys under the old bucket id. So no data moves,
and a late copy of the deletion cannot affect it.
"""

from collections.abc import Container, Iterable

from msgspec.structs import replace

from dynamo.kernel.model.bucket import CLOSING, Bucket, RetainedBucket
from dynamo.kernel.model.bucket_limits import BucketLimits, estimate_entry_size

PER_NAME_MAX = 8
"""Maximum deleted buckets retained under one name. Their metadata must fit into one message."""


def delete(state: Bucket, stamp: int, until_ms: int) -> Bucket:
    """Return bucket metadata marked as deleted, with its data retained until `until_ms`."""
    retained = RetainedBucket(state.without_history(), stamp, until_ms)
    return replace(state.delete(stamp), retained=(*state.retained, retained))


def purge(state: Bucket, generations: Container[int]) -> Bucket:
    """Return bucket metadata that no longer retains these deleted generations."""
    remaining_buckets = tuple(
        retained for retained in state.retained if retained.generation not in generations
    )
    return replace(state, retained=remaining_buckets)


def undelete(state: Bucket, retained: RetainedBucket, stamp: int) -> Bucket:
    """Return metadata that restores a deleted bucket. No existing bucket may have its name."""
    old_bucket = retained.bucket
    properties = retained.bucket.properties
    if properties.document(CLOSING):
        properties = properties.with_documents(max(stamp, old_bucket.revision + 1), {CLOSING: ""})
    new_bucket = purge(state, [old_bucket.generation]).create(
        stamp, old_bucket.created_ms, properties
    )
    return replace(new_bucket, data_generation=old_bucket.data_generation or old_bucket.generation)


def revives_purged_data(state: Bucket, proposal: Bucket) -> bool:
    """Return True if `proposal` undeletes a bucket that `state` no longer retains."""
    is_undelete = proposal.generation > state.generation and proposal.data_generation > 0
    return is_undelete and proposal.bucket_id not in state.stored_buckets()


def over_per_name_limit(state: Bucket) -> list[RetainedBucket]:
    """Return the retained buckets beyond `PER_NAME_MAX`.

    The oldest is spared: it holds the real data if a faulty client recreates the name in a loop.
    """
    return [retained for retained in state.retained if retained.until_ms][1 : 1 - PER_NAME_MAX]


def over_cluster_limit(
    retained_buckets: Iterable[RetainedBucket], limits: BucketLimits
) -> list[RetainedBucket]:
    """Return the retained buckets that exceed the limits. The oldest are spared here too, so that
    a flood of deletions cannot displace earlier ones."""
    oldest_first = sorted(retained_buckets, key=lambda retained: retained.stamp)
    size = 0
    for count, retained in enumerate(oldest_first):
        size += estimate_entry_size(retained.bucket)
        if count >= limits.buckets or size > limits.settings_bytes:
            return oldest_first[count:]
    return []
