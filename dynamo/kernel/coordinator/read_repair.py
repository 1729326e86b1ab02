"""Asynchronous read repair: updates owners that returned a stale record (Dynamo §5).

Repairs start after the client's response. Beyond a concurrency limit they are skipped, so that a
burst of reads does not become a burst of writes.
"""

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.reads import ReplicaResponses
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.replica.transfer import deliver_record
from dynamo.kernel.storage.row_summaries import needs_row_summary
from dynamo.kernel.wire import peer_messages
from dynamo.log import make_logger

REPAIRS_MAX = 64
"""Maximum number of concurrent read repairs."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class ReadRepair:
    """Repairs stale replicas in the background after a read."""

    replication: ReplicationContext
    _in_flight: int = 0
    _transfers: set[tuple[str, bytes, bytes]] = attrs.field(factory=set)
    """The target, bucket id and key of each running repair of a file with many chunks."""

    def repair(
        self,
        bucket_id: bytes,
        key: bytes,
        responses: ReplicaResponses,
        quorum: QuorumOptions,
        epoch: int,
    ) -> None:
        """Send a read's merged record to each owner that returned a stale one.

        `epoch` is the read's token from `WorkInFlight.enter`.
        """
        record = responses.record
        if any(version.stripped for version in record.versions):
            return  # Fetching the content only for the repair would cost too much.
        preference_list = self.replication.preferences.preference_list
        owners = preference_list(bucket_id, key, quorum.permanent_n, quorum.strict).owners
        merge = peer_messages.Merge(bucket_id, key, record, quorum.keeps_latest, is_background=True)
        for name, copy in responses.records.items():
            if name not in owners or copy.has_same_versions(record):
                continue
            if self._in_flight >= REPAIRS_MAX or (name, bucket_id, key) in self._transfers:
                self.replication.metrics.operation_ended("repair", "skipped")
                continue
            self._in_flight += 1
            if needs_row_summary(record):
                self._transfers.add((name, bucket_id, key))
            self.replication.in_flight.enter(epoch)
            # Respond to the client first.
            self.replication.clock.callLater(0, self._send, name, merge, epoch)

    def _send(self, name: str, merge: peer_messages.Merge, epoch: int) -> None:
        view = self.replication.view
        deferred = Deferred.fromCoroutine(deliver_record(view, view.replica(name), merge))
        deferred.addCallbacks(self._on_success, self._on_failure)
        deferred.addErrback(lambda f: log.failure("Internal error during read repair", failure=f))
        deferred.addBoth(lambda _: self._transfers.discard((name, merge.bucket_id, merge.key)))
        deferred.addBoth(lambda _: self.replication.in_flight.leave(epoch))

    def _on_success(self, _: None) -> None:
        self._in_flight -= 1
        self.replication.metrics.operation_ended("repair", "ok")

    def _on_failure(self, failure: Failure) -> None:
        self._in_flight -= 1
        failure.trap(DynamoError)
        self.replication.metrics.operation_ended("repair", "failed")
