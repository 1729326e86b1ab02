"""Delivery checkpoints, from which any member can resume.

A checkpoint is a hidden record in the bucket, replicated and deleted with it. Its metadata holds
the feed position, and its body any failed changes. A stale checkpoint only causes duplicates, so
last-write-wins suffices and workers need no lock.
"""

from collections.abc import Sequence

import attrs
import msgspec

from dynamo.features.deliveries.rules.deliveries import Delivery
from dynamo.features.feed.rules.changes import Change
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.formats.deliveries import CHECKPOINT_PREFIX

_META = "::progress"
_OPTIONS = RequestOptions(r="quorum", w="quorum", quorum="strict")


class DeliveryProgress(msgspec.Struct, kw_only=True, omit_defaults=True):
    """A delivery's feed position, and the persistent fields of its `DeliveryStatus`."""

    position: str
    since_ms: int
    """Approximate time up to which the change feed has been delivered."""

    skips_before_ms: int = 0
    """Changes before this time are skipped. Set while a webhook rescans the whole bucket."""

    sent: int = 0
    failed: int = 0
    last_success_ms: int = 0
    failing_since_ms: int = 0
    last_error: str = ""
    last_error_ms: int = 0
    gap_ms: int = 0
    has_more_refused: bool = False

    refused: int = 0
    """Number of repeatedly rejected changes at the start of the stored retry list."""


@attrs.frozen
class DeliveryCheckpointStore:
    """Stores one delivery's checkpoint. Methods propagate `Coordinator` errors."""

    coordinator: Coordinator
    bucket: str
    delivery: Delivery

    @property
    def key(self) -> str:
        return f"{CHECKPOINT_PREFIX}{self.delivery.kind}/{self.delivery.id}"

    async def load(self) -> tuple[DeliveryProgress, list[Change]]:
        """Return the checkpoint, or the initial position, and the changes awaiting retry."""
        read_result = await self.coordinator.get(self.bucket, self.key, options=_OPTIONS)
        if not read_result.record.siblings():
            delivery = self.delivery
            return DeliveryProgress(position=delivery.start, since_ms=delivery.created_ms), []
        version = read_result.record.siblings()[0]
        progress = msgspec.json.decode(version.meta[_META], type=DeliveryProgress)
        if not version.size:
            return progress, []
        pieces = [
            piece async for piece in self.coordinator.stream(read_result, version, 0, version.size)
        ]
        return progress, msgspec.msgpack.decode(b"".join(pieces), type=list[Change])

    async def save(self, progress: DeliveryProgress, retry_list: Sequence[Change]) -> None:
        upload = Upload(
            body=BufferedBody(msgspec.msgpack.encode(retry_list) if retry_list else b""),
            meta={_META: msgspec.json.encode(progress).decode()},
            is_counted=True,  # Bypass the quota, so that a full bucket still reports deletes.
            is_plain=True,
        )
        await self.coordinator.put(PutRequest(self.bucket, self.key, upload, options=_OPTIONS))

    async def delete(self) -> None:
        await self.coordinator.delete(self.bucket, self.key, options=_OPTIONS)
