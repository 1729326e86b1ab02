"""Client operations on buckets. The subclass `Coordinator` adds the file operations."""

from collections.abc import Callable, Mapping

from dynamo.errors import NoSuchBucket
from dynamo.kernel.coordinator.buckets.bucket_closing import BucketCloser
from dynamo.kernel.coordinator.buckets.deleted_buckets import DeletedBucketService
from dynamo.kernel.coordinator.extension_points import ObjectLockGuard
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import Attempt, never_disconnects
from dynamo.kernel.model.bucket import Bucket, BucketProperties


class BucketOperations:
    """The half of `Coordinator` that creates, changes, finds and deletes buckets."""

    def __init__(self, replicas: Replicas, locks: ObjectLockGuard | None) -> None:
        self.replicas = replicas
        self.locks = locks
        self.buckets = replicas.buckets
        self.totals = replicas.totals
        self.closer = BucketCloser(replicas)
        self.deleted_buckets = DeletedBucketService(replicas)

    async def create_bucket(
        self,
        name: str,
        properties: BucketProperties,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> tuple[str, Bucket]:
        """Create a bucket, and return when every member that is up has stored it.

        The result has the name of the coordinating node and the bucket. Raises `BucketExists` and
        `QuorumNotMet`.
        """
        self.replicas.require_joined()
        reply = await self.buckets.create_or_update(
            name, properties, change=False, attempt=attempt, client_left=client_left
        )
        return reply.coordinator, reply.bucket

    async def put_bucket(
        self,
        name: str,
        properties: BucketProperties,
        *,
        edit: Callable[[BucketProperties], BucketProperties] | None = None,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> tuple[str, Bucket, bool]:
        """Create a bucket, or update its properties, using the callback `edit` if one is passed.

        Return (coordinator name, bucket, whether it was created).
        """
        self.replicas.require_joined()
        reply = await self.buckets.create_or_update(
            name, properties, change=True, edit=edit, attempt=attempt, client_left=client_left
        )
        return reply.coordinator, reply.bucket, reply.new

    async def change_documents(
        self,
        name: str,
        edit: Callable[[BucketProperties], Mapping[str, str]],
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> Bucket:
        """Update a bucket's configuration; see `BucketCoordinator.change_documents`."""
        self.replicas.require_joined()
        return await self.buckets.change_documents(
            name, edit, attempt=attempt, client_left=client_left
        )

    async def delete_bucket(
        self,
        name: str,
        *,
        purge: bool = False,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> tuple[str, Bucket]:
        """Delete a bucket with all its files. Unless `purge` is true, it can be undeleted.

        A bucket with object lock must be empty. Raises `NoSuchBucket` and `QuorumNotMet`.
        """
        refusal = None
        try:
            bucket = await self.find_bucket(name)
        except NoSuchBucket:
            if attempt is None:  # A retry gets the response of its earlier attempt.
                raise
        else:
            refusal = None if self.locks is None else self.locks.refusal(bucket)
        if refusal is not None:
            return await self.delete_empty_bucket(
                name, refusal, attempt=attempt, client_left=client_left
            )
        reply = await self.buckets.delete(
            name, purge=purge, attempt=attempt, client_left=client_left
        )
        return reply.coordinator, reply.bucket

    async def delete_empty_bucket(
        self,
        name: str,
        refusal: Exception,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> tuple[str, Bucket]:
        """Delete a bucket unless it has files, as `BucketCloser.delete_if_empty` does."""
        self.replicas.require_joined()
        reply = await self.closer.delete_if_empty(
            name, refusal, attempt=attempt, client_left=client_left
        )
        return reply.coordinator, reply.bucket

    async def find_bucket(self, name: str) -> Bucket:
        """Look up a bucket. Raises `NoSuchBucket` only if a majority agrees, else
        `QuorumNotMet`."""
        return await self.replicas.find_bucket(name)

    async def list_buckets(self) -> list[Bucket]:
        """Return the existing buckets in the local table, sorted by name."""
        self.replicas.require_joined()
        return await self.buckets.list_all()
