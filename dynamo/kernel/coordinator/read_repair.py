"""Read repair: update owners that answered a read with an outdated record (Dynamo §5).

The repair starts after the client got its answer, so it does not slow the read down. The number of
repairs at a time is limited, so that many reads do not cause as many writes. If the limit is
reached, the record is left to a later read.
"""

from __future__ import annotations

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.reads import ReplicaAnswers
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.replica.transfer import deliver_record
from dynamo.kernel.wire import peer_messages
from dynamo.log import make_logger

UNDER_WAY_MAX = 64
"""Repairs that may be in progress at the same time."""

log = make_logger()


@attrs.define(eq=False)
class ReadRepair:
    """The part of a node that repairs outdated replicas after a read."""

    replication: ReplicationContext
    _under_way: int = 0

    def repair(
        self,
        bucket_id: bytes,
        key: bytes,
        answers: ReplicaAnswers,
        quorum: QuorumOptions,
        since: int,
    ) -> None:
        """Send the merge of a read to every owner whose record lacked something.

        `since` is the moment at which the read began, from `WorkInFlight.enter`.
        """
        record = answers.record
        if any(version.stripped for version in record.versions):
            return  # The read did not need the contents, and fetching them would cost too much.
        prefer = self.replication.preferences.preference_list
        owners = prefer(bucket_id, key, quorum.kept, quorum.strict).owners
        merge = peer_messages.Merge(bucket_id, key, record, quorum.keeps_latest)
        for name, known in answers.records.items():
            if name not in owners or known.has_same_versions(record):
                continue
            if self._under_way >= UNDER_WAY_MAX:
                self.replication.metrics.operation_ended("repair", "skipped")
                continue
            self._under_way += 1
            self.replication.in_flight.enter(since)
            # The client comes first.
            self.replication.clock.callLater(0, self._send, name, merge, since)

    def _send(self, name: str, merge: peer_messages.Merge, since: int) -> None:
        view = self.replication.view
        sent = Deferred.fromCoroutine(deliver_record(view, view.replica(name), merge))
        sent.addCallbacks(self._mended, self._failed)
        sent.addErrback(
            lambda f: log.failure("A bug in this program stopped a read repair", failure=f)
        )
        sent.addBoth(lambda _: self.replication.in_flight.leave(since))

    def _mended(self, _: None) -> None:
        self._under_way -= 1
        self.replication.metrics.operation_ended("repair", "ok")

    def _failed(self, failure: Failure) -> None:
        self._under_way -= 1
        failure.trap(DynamoError)
        self.replication.metrics.operation_ended("repair", "failed")
