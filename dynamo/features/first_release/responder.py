"""Handles writes and bucket changes forwarded by members that run the first release."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from dynamo.errors import NotReady
from dynamo.features.first_release.messages import BucketMake, Coordinate, CoordinateReply
from dynamo.features.first_release.service import FORWARD_S
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.wire.message import AnyRequest
from dynamo.kernel.wire.peer_messages import BucketClaimReply


@attrs.frozen
class FirstReleaseResponder:
    """Executes forwarded requests as if they came from this node's own clients."""

    writer: WriteCoordinator
    buckets: BucketCoordinator

    def handlers(self) -> dict[type[AnyRequest], Callable[[Any], Any]]:
        return {Coordinate: self._write, BucketMake: self._change_bucket}

    async def _write(self, op: Coordinate) -> CoordinateReply:
        self._require_joined()
        age_s = (self.writer.replication.stamps.wall_ms() - wall_ms_of(op.stamp)) / 1000
        if age_s > FORWARD_S and self.buckets.view.check_stale():
            # The sender has since failed over, so this attempt could overwrite a newer write.
            raise NotReady("This node stalled while the write was queued.")
        copies = self.buckets.table.copies_of(op.bucket_id, self.buckets.defaults.n)
        quorum = QuorumOptions(
            n=op.n,
            permanent_n=min(op.n, copies),
            r=1,
            w=op.w,
            strict=op.strict,
            keeps_latest=op.latest,
            timeout=min(op.timeout, self.buckets.defaults.timeout),
        )
        result = await self.writer.write(
            WriteRequest(
                bucket_id=op.bucket_id,
                key=op.key,
                draft=None if op.draft is None else op.draft.draft(),
                context=op.context,
                quorum=quorum,
                after=op.stamp,
            )
        )
        clocks = {name: dict(context) for name, context in result.clocks.items()}
        return CoordinateReply(
            result.coordinator, clocks, result.replicas, dict(result.context), result.version
        )

    async def _change_bucket(self, op: BucketMake) -> BucketClaimReply:
        self._require_joined()
        if op.change == "delete":
            return await self.buckets.delete(op.name)
        properties = BucketProperties(op.n, op.r, op.w, op.conflicts, op.quorum)
        return await self.buckets.create_or_update(op.name, properties, change=op.change == "put")

    def _require_joined(self) -> None:
        view = self.buckets.view
        if not view.joined:
            raise NotReady(view.not_joined_reason())
