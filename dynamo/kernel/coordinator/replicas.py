"""Quorum reads, writes and scans of individual records.

`Coordinator` and the features build on this layer, which knows nothing of versioning, conditions or
bodies.
"""

from collections.abc import Awaitable, Callable
from random import Random

from dynamo.errors import NotReady
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotalsCollector
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.quorum_options import QuorumOptions, max_replicas, resolve_options
from dynamo.kernel.coordinator.read_repair import ReadRepair
from dynamo.kernel.coordinator.reads import ReplicaResponses
from dynamo.kernel.coordinator.requests import Attempt, ReadResult, RequestOptions, WriteResult
from dynamo.kernel.coordinator.scans import Scanner
from dynamo.kernel.coordinator.write_back import MajorityWriteBack
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import record_key
from dynamo.kernel.model.record import WRITE_BYTES, RecordId
from dynamo.kernel.wire.peer_messages import Scan


class Replicas:
    """A node's entry point for quorum operations on records."""

    def __init__(self, buckets: BucketCoordinator, writer: WriteCoordinator, rng: Random) -> None:
        self.buckets = buckets
        self.writer = writer
        self.reader = writer.reader
        self.rng = rng
        self.replication = replication = writer.replication
        self.view = replication.view
        self.clock = replication.clock
        self.preferences = replication.preferences
        self.in_flight = replication.in_flight
        self.totals = BucketTotalsCollector(self.view, self.clock, buckets.defaults)
        self.scanner = Scanner(self.view, self.clock, self.reader)
        self.repairer = ReadRepair(replication)
        self.write_back = MajorityWriteBack(replication)

    def wall_ms(self) -> int:
        """Return the Unix time in milliseconds."""
        return self.replication.stamps.wall_ms()

    def stamp(self, after: int = 0) -> int:
        """Return a new hybrid logical clock timestamp greater than `after`."""
        return self.replication.stamps.tick(after)

    def write_id(self, attempt: Attempt | None) -> bytes:
        """Return the write id derived from the idempotency key, or a random id if there is none."""
        return self.rng.randbytes(WRITE_BYTES) if attempt is None else attempt.write

    def require_joined(self) -> None:
        """Raise `NotReady` if this node has not joined its cluster yet."""
        if not self.view.joined:
            raise NotReady(self.view.not_joined_reason())

    def find_bucket(self, name: str) -> Awaitable[Bucket]:
        """Look up a bucket by name. Raise `NotReady` if this node has not joined its cluster."""
        self.require_joined()
        return self.buckets.find(name)

    def refresh_bucket(self, bucket: Bucket) -> Bucket:
        """Return the newest locally known state of `bucket`, unless it was deleted or recreated."""
        local_state = self.buckets.table.get(bucket.name)
        return (
            local_state
            if local_state.generation == bucket.generation and local_state.exists
            else bucket
        )

    def quorum_for(self, bucket: Bucket, options: RequestOptions, operation: str) -> QuorumOptions:
        """Return the replication options of a request."""
        host_count = max_replicas(self.view.ring, self.view.second_ring, operation)
        defaults = self.buckets.defaults
        return resolve_options(options, bucket.properties, defaults, host_count, operation)

    def write(self, request: WriteRequest) -> Awaitable[WriteResult]:
        """Write one record, and return when W replicas have it (`WriteCoordinator.write`)."""
        return self.writer.write(request)

    async def read(
        self, bucket: Bucket, key: str, options: RequestOptions, version_id: str = ""
    ) -> ReadResult:
        """Read a key, or one of its object versions, from R replicas. Raises `QuorumNotMet`.

        Stale owners are repaired. The read waits for the repair only if it must be linearizable and
        no majority has the record yet.
        """
        quorum = self.quorum_for(bucket, options, "read")
        encoded_key = (record_key(key, version_id) if version_id else key).encode()
        epoch = self.in_flight.enter()
        try:
            responses = await self.reader.read(
                bucket.bucket_id, encoded_key, quorum, True, options.brief
            )
            if not responses.are_equal or self.view.second_ring is not None:
                await self._repair_owners((bucket.bucket_id, encoded_key), responses, quorum, epoch)
        finally:
            self.in_flight.leave(epoch)
        return ReadResult(
            bucket=bucket,
            key=key,
            coordinator=self.view.name,
            replicas=responses.replicas,
            record=responses.record,
            clocks={name: record.context for name, record in responses.records.items()},
            version_id=version_id,
        )

    async def _repair_owners(
        self, record_id: RecordId, responses: ReplicaResponses, quorum: QuorumOptions, epoch: int
    ) -> None:
        """Send the merged result of a read to stale owners."""
        record = responses.record
        copies = responses.records
        updated_names = tuple[str, ...]()
        if quorum.is_exact:
            updated_names = await self.write_back.ensure_majority(
                record_id, record, copies, quorum, epoch
            )
        if not all(
            name in updated_names or c.has_same_versions(record) for name, c in copies.items()
        ):
            self.repairer.repair(*record_id, responses, quorum, epoch)

    def scan_file[T](
        self,
        bucket_id: bytes,
        quorum: QuorumOptions,
        key: str,
        page_size: int,
        consume: Callable[[MergedScan], Awaitable[T]],
        *,
        full: bool = False,
        with_body: bool = False,
    ) -> Awaitable[T]:
        """Scan the records of one file, including its object versions, and return `consume(scan)`.

        `page_size` is the size of the first page. See `Scan` for `full` and `with_body`.
        """
        first_request = Scan(
            bucket_id,
            b"",
            key.encode(),
            page_size,
            quorum.strict,
            file=True,
            full=full,
            with_body=with_body,
        )
        return self.scanner.scan(quorum, first_request, consume)
