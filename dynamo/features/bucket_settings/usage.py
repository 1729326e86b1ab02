"""Measures a bucket's size with a scan, for when the members' counters give only an estimate."""

from typing import NamedTuple

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.features.versioning.rules.history import RESTORED
from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S, TIMEOUT_S
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.node_scan import FETCH_KEYS
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.deliveries import CHECKPOINT_PREFIX
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.wire.peer_messages import Scan
from dynamo.log import make_logger

PAUSE_FACTOR = 10
"""The pause after a scan, as a multiple of its duration. This limits the cost of large buckets."""

_ANY_REPLICA = RequestOptions(r=1, quorum="sloppy")

log = make_logger()


class _Measurement(NamedTuple):
    """The result of a scan."""

    bytes: int | None
    """None if the scan failed."""

    replica_bytes: int
    """The sum of the members' counters when the scan began."""

    refresh_at: float
    expires_at: float


class _RunningScan(NamedTuple):
    """A scan, and the writes that wait for it."""

    started_at: float
    waiters: list[Deferred[None]]


@attrs.define(eq=False, repr=False)
class BucketUsageMeter:
    """Runs at most one scan of a bucket at a time, and shares its result."""

    replicas: Replicas
    _measurements: dict[bytes, _Measurement] = attrs.field(factory=dict)
    _scans: dict[bytes, _RunningScan] = attrs.field(factory=dict)

    async def measure(self, bucket: Bucket, replica_bytes: int) -> int | None:
        """Return a bucket's recent size, or None if it is not known within `TIMEOUT_S`.

        `replica_bytes` is the present sum of the counters. It reveals deletes since the scan.
        """
        clock = self.replicas.clock
        bucket_id = bucket.bucket_id
        measurement = self._measurements.get(bucket_id)
        is_due = measurement is None or clock.seconds() >= measurement.refresh_at
        if is_due and bucket_id not in self._scans:
            self._scans[bucket_id] = _RunningScan(clock.seconds(), [])
            Deferred.fromCoroutine(self._refresh(bucket, replica_bytes)).addErrback(
                lambda failure: log.failure("Could not measure the size of a bucket", failure)
            )
        scan = self._scans.get(bucket_id)
        if scan is not None and (wait_s := scan.started_at + TIMEOUT_S - clock.seconds()) > 0:
            scan.waiters.append(Deferred())
            await gather_replies(clock, {bucket.name: scan.waiters[-1]}, wait_s)
        measurement = self._measurements.get(bucket_id)
        if measurement is None or measurement.bytes is None:
            return None
        if clock.seconds() >= measurement.expires_at:
            return None
        return max(measurement.bytes - max(measurement.replica_bytes - replica_bytes, 0), 0)

    async def _refresh(self, bucket: Bucket, replica_bytes: int) -> None:
        replicas = self.replicas
        size = None
        try:
            quorum = replicas.quorum_for(bucket, _ANY_REPLICA, "listing")
            first_request = Scan(bucket.bucket_id, b"", b"", FETCH_KEYS)
            size = await replicas.scanner.scan(quorum, first_request, _sum_sizes)
        except DynamoError as error:
            log.debug("Could not measure bucket {name!r}: {why}", name=bucket.name, why=error)
        finally:
            scan = self._scans.pop(bucket.bucket_id)
            now = replicas.clock.seconds()
            duration_s = 0.0 if size is None else now - scan.started_at
            refresh_at = now + max(CACHE_S, PAUSE_FACTOR * duration_s)
            self._measurements = {
                bucket_id: measurement
                for bucket_id, measurement in self._measurements.items()
                if now < measurement.expires_at
            }
            # The result stays in use while the next scan runs.
            self._measurements[bucket.bucket_id] = _Measurement(
                size, replica_bytes, refresh_at, refresh_at + 2 * duration_s
            )
            for waiter in scan.waiters:
                waiter.callback(None)


async def _sum_sizes(scan: MergedScan) -> int:
    """Return the bytes of all records, by the rules of the counters (`list_bucket_usage`)."""
    size = 0
    current_file = ""
    contents: set[tuple[str, int]] = set()
    while (entry := await scan.next()) is not None:
        key = entry[0].decode()
        if key.startswith(CHECKPOINT_PREFIX):
            continue
        if (file := key.partition("\0")[0]) != current_file:
            current_file = file
            contents = set()
        # A restored version shares the content of its origin.
        record_contents = [
            (version.meta.get(RESTORED) or version_id_of(key) or key, version.size)
            for version in entry[1].siblings()
        ]
        size += sum(content[1] for content in record_contents if content not in contents)
        contents.update(record_contents)
    return size
