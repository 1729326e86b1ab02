"""Deletes a bucket only if it is empty, safely against concurrent writes.

The bucket is first marked as closing, after which members acknowledge no writes. A scan then sees
every acknowledged write. If it finds none, members are told that the deletion may take effect at
any later time.

If the coordinator fails, each member reopens the bucket a minute after it first rejected a write,
by its monotonic clock. The coordinator times out after half that.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress

from dynamo.errors import DynamoError, NoSuchBucket, NotReady
from dynamo.kernel.coordinator.buckets.bucket_changes import earlier_stamp
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.node_scan import FETCH_KEYS
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import STRICT, Attempt, never_disconnects
from dynamo.kernel.coordinator.skipping_scan import TOMBSTONES, DeadKeySkippingScan
from dynamo.kernel.model.bucket import CLOSING, DELETION, Bucket, BucketProperties
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.wire.peer_messages import BucketClaimReply, Scan

CLOSING_S = 60.0
"""Seconds after which a bucket that is marked as closing accepts writes again."""

MARKER_EXPIRY_MS = 10 * 60_000
"""A closing marker older than this was left by a failed coordinator, and is ignored."""


class BucketCloser:
    """Deletes empty buckets, and rejects writes to them meanwhile."""

    def __init__(self, replicas: Replicas) -> None:
        self.replicas = replicas
        self.buckets = replicas.buckets
        self.clock = replicas.clock
        self._blocked_since: dict[str, tuple[str, float]] = {}
        """By bucket name: the pending deletion's marker, and when it first blocked a local
        write."""

    @property
    def blocked_buckets(self) -> list[str]:
        """The names of the buckets whose closing has refused a write."""
        return list(self._blocked_since)

    async def delete_if_empty(
        self,
        name: str,
        refusal: Exception,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> BucketClaimReply:
        """Delete a bucket. If it has files, old versions or delete markers, raise `refusal`.

        Also raises `NotReady` on a concurrent deletion, and the errors of
        `BucketCoordinator.delete`.
        """

        def reject(bucket: Bucket) -> None:
            raise NotReady(f"The bucket {name!r} was created during this request. Try again.")

        if not await self._needs_closing(name, refusal, attempt):
            return await self.buckets.delete(
                name, require=reject, attempt=attempt, client_left=client_left
            )
        # The marker is the current time plus jitter, which identifies this request and gives its
        # age.
        marker = str(self.replicas.wall_ms() + self.replicas.rng.randrange(1000))
        deadline = self.clock.seconds() + CLOSING_S / 2

        def require_closed(properties: BucketProperties) -> None:
            if properties.document(CLOSING) != marker or self.clock.seconds() > deadline:
                raise NotReady(f"Deleting the bucket {name!r} was interrupted. Try again.")

        def announce_deletion(properties: BucketProperties) -> Mapping[str, str]:
            require_closed(properties)
            return {CLOSING: marker, DELETION: marker}

        def reopen(properties: BucketProperties) -> Mapping[str, str]:
            return {CLOSING: ""} if properties.document(CLOSING) == marker else {}

        await self.buckets.change_documents(
            name, lambda _: {CLOSING: marker}, client_left=client_left
        )
        try:
            await self.require_empty(name, refusal)
            await self.buckets.change_documents(name, announce_deletion, client_left=client_left)
            return await self.buckets.delete(
                name,
                require=lambda bucket: require_closed(bucket.properties),
                purge=True,
                attempt=attempt,
                client_left=client_left,
            )
        except Exception:
            with suppress(DynamoError):
                await self.buckets.change_documents(name, reopen)
            raise

    async def _needs_closing(self, name: str, refusal: Exception, attempt: Attempt | None) -> bool:
        """Return False if an earlier attempt may have deleted the bucket, and True if it is empty.

        Otherwise raise `refusal` or `NoSuchBucket`.
        """
        if earlier_stamp(self.buckets.table.get(name), attempt) is not None:
            return False  # The bucket may have been recreated and filled since.
        try:
            await self.require_empty(name, refusal)
        except NoSuchBucket:
            if attempt is None:
                raise
            return False
        return True

    async def require_empty(self, name: str, refusal: Exception) -> None:
        """Raise `refusal` if a bucket has files, old versions or delete markers."""

        async def reject_any_file(scan: MergedScan) -> None:
            records = DeadKeySkippingScan(scan, TOMBSTONES, is_bounded=True)
            while (entry := await records.next()) is not None:
                if version_id_of(entry[0].decode()) and entry[1].siblings():
                    raise refusal

        bucket = await self.replicas.find_bucket(name)
        quorum = self.replicas.quorum_for(bucket, STRICT, "listing")
        first_request = Scan(bucket.bucket_id, b"", b"", FETCH_KEYS, quorum.strict)
        with self.replicas.in_flight.track():
            await self.replicas.scanner.scan(quorum, first_request, reject_any_file)

    async def require_open(self, bucket: Bucket) -> None:
        """Raise `NotReady` if a bucket is closing, so that a write must not be acknowledged.

        Raise `NoSuchBucket` if it was deleted during the write, and another bucket has its name.
        """
        view = self.buckets.view
        if view.check_missed_metadata():
            await view.require_metadata(needs_tcp=True)
            self.replicas.require_joined()
        local_state = self.buckets.table.get(bucket.name)
        if local_state.generation != bucket.generation:
            raise NoSuchBucket(bucket.name)
        marker = local_state.properties.document(CLOSING)
        if not marker or int(marker) < self.replicas.wall_ms() - MARKER_EXPIRY_MS:
            self._blocked_since.pop(bucket.name, None)
            return
        now = self.clock.seconds()
        while (
            self._blocked_since
            and next(iter(self._blocked_since.values()))[1] < now - MARKER_EXPIRY_MS / 1000
        ):
            del self._blocked_since[next(iter(self._blocked_since))]  # This bucket was deleted.
        if self._blocked_since.get(bucket.name, ("", 0.0))[0] != marker:
            self._blocked_since.pop(bucket.name, None)
            self._blocked_since[bucket.name] = (marker, now)
        if now < self._blocked_since[bucket.name][1] + CLOSING_S:
            raise NotReady(
                f"Writes to the bucket {bucket.name!r} are blocked while a delete request checks "
                "that it is empty. Try again in a moment."
            )
