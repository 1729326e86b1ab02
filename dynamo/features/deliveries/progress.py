"""The stored progress of deliveries, from which any member can go on.

It is a companion record in the bucket, so it has as many copies as the files, and goes with them.
Feeds, listings and sizes leave it out. The position is in its metadata. Its body has the changes
that are set aside, and is empty nearly always.

An outdated progress only causes repeats. So the last write wins, and no worker needs a lock.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs
import msgspec

from dynamo.features.deliveries.rules.deliveries import Delivery
from dynamo.features.feed.rules.changes import Change
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions, Upload
from dynamo.kernel.model.formats.deliveries import PROGRESS_MARK

_META = "::progress"
_OPTIONS = RequestOptions(r="quorum", w="quorum", quorum="strict")


class DeliveryProgress(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The position of a delivery, and the fields of `DeliveryStatus` that outlive a worker."""

    position: str
    since_ms: int
    """The `ChangePage.since_ms` of the position."""

    skips_before_ms: int = 0
    """Older changes are left out. This is set while a webhook has to read all files."""

    sent: int = 0
    failed: int = 0
    last_success_ms: int = 0
    failing_since_ms: int = 0
    last_error: str = ""
    last_error_ms: int = 0
    gap_ms: int = 0
    has_more_refused: bool = False

    refused: int = 0
    """So many of the changes that are set aside count as refused. They come first."""


@attrs.frozen
class ProgressRecord:
    """The record with one delivery's progress. All methods raise the errors of `Coordinator`."""

    coordinator: Coordinator
    bucket: str
    delivery: Delivery

    @property
    def _key(self) -> str:
        return f"{PROGRESS_MARK}{self.delivery.kind}/{self.delivery.id}"

    async def load(self) -> tuple[DeliveryProgress, list[Change]]:
        """Return the progress and the changes that are set aside, or else the delivery's start."""
        found = await self.coordinator.get(self.bucket, self._key, options=_OPTIONS)
        if not found.record.siblings():
            delivery = self.delivery
            return DeliveryProgress(position=delivery.start, since_ms=delivery.created_ms), []
        version = found.record.siblings()[0]
        progress = msgspec.json.decode(version.meta[_META], type=DeliveryProgress)
        if not version.size:
            return progress, []
        pieces = [each async for each in self.coordinator.stream(found, version, 0, version.size)]
        return progress, msgspec.msgpack.decode(b"".join(pieces), type=list[Change])

    async def save(self, progress: DeliveryProgress, set_aside: Sequence[Change]) -> None:
        """Store both as they are at the moment of the call."""
        upload = Upload(
            body=BufferedBody(msgspec.msgpack.encode(set_aside) if set_aside else b""),
            meta={_META: msgspec.json.encode(progress).decode()},
            is_counted=True,  # A full bucket still reports its deletes.
            is_plain=True,
        )
        await self.coordinator.put(self.bucket, self._key, upload, options=_OPTIONS)

    async def delete(self) -> None:
        """Delete the progress of a delivery that has ended."""
        await self.coordinator.delete(self.bucket, self._key, options=_OPTIONS)
