"""Persists a mirror's replication watermark, audit findings and long uploads.

They are hidden records in the source bucket, so a snapshot rollback reverts them with the files,
which makes it detectable. They are keyed by target and outlive the mirror, so a re-added mirror
recognizes its earlier copies.
"""

from hashlib import blake2b

import attrs
import msgspec

from dynamo.features.mirrors.rules.audit_findings import AuditFindings
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.formats.deliveries import CHECKPOINT_PREFIX
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.runtime.locks import Lock

RENEW_MS = 1000
"""Maximum age of the replication watermark while sending. If a target drops metadata, its copies'
arrival times are compared with the watermark."""

_READ_OPTIONS = RequestOptions(r="quorum", quorum="strict")
_WRITE_OPTIONS = RequestOptions(w="quorum", quorum="sloppy")

UPLOAD_SLOTS = 16
"""The number of records for uploads. Files that share one displace each other's progress."""


class SavedUpload(msgspec.Struct, frozen=True):
    """The progress of a multipart upload to an S3 target, so that any member can resume it."""

    key: str
    content: str
    """Identifies the version, and the byte ranges of its parts."""

    id: str
    etags: list[str]


@attrs.define(eq=False, repr=False)
class MirrorStateStore:
    """The persistent state of one mirror. Methods propagate `Coordinator` errors."""

    coordinator: Coordinator
    bucket: str

    destination: tuple[str, str, str]
    """Target URL, bucket and prefix."""

    _watermark_ms: int = 0
    _watermark_lock: Lock = attrs.field(factory=Lock)

    async def raise_watermark(self, stamp: int) -> None:
        """Durably raise the watermark, an upper bound on the timestamps sent to the target."""
        needed_ms = max(wall_ms_of(stamp), self.coordinator.wall_ms() - RENEW_MS)
        if needed_ms > self._watermark_ms:
            await self._watermark_lock.run(self._save_watermark, needed_ms)

    async def _save_watermark(self, needed_ms: int) -> None:
        if needed_ms > self._watermark_ms:
            until_ms = max(needed_ms, self.coordinator.wall_ms())
            await self._save("sent", until_ms)
            self._watermark_ms = until_ms

    async def load_watermark_ms(self) -> int:
        """Return the time of the newest version that may have been sent, or 0."""
        return await self._load("sent", int) or 0

    async def load_findings(self) -> AuditFindings:
        return await self._load("findings", AuditFindings) or AuditFindings()

    async def save_findings(self, findings: AuditFindings) -> None:
        await self._save("findings", findings)

    async def load_upload(self, key: str) -> SavedUpload | None:
        upload = await self._load(_upload_slot(key), SavedUpload)
        return upload if upload is not None and upload.id and upload.key == key else None

    async def save_upload(self, upload: SavedUpload) -> None:
        await self._save(_upload_slot(upload.key), upload)

    async def clear_upload(self, key: str) -> None:
        if await self.load_upload(key) is not None:
            await self.save_upload(SavedUpload(key, "", "", []))

    def _make_key(self, name: str) -> str:
        digest = blake2b(msgspec.json.encode(self.destination), digest_size=8).hexdigest()
        return f"{CHECKPOINT_PREFIX}place/{digest}/{name}"

    async def _load[T](self, name: str, value_type: type[T]) -> T | None:
        read_result = await self.coordinator.get(
            self.bucket, self._make_key(name), options=_READ_OPTIONS
        )
        for version in read_result.record.siblings():
            pieces = self.coordinator.stream(read_result, version, 0, version.size)
            return msgspec.json.decode(b"".join([piece async for piece in pieces]), type=value_type)
        return None

    async def _save(self, name: str, value: object) -> None:
        upload = Upload(
            body=BufferedBody(msgspec.json.encode(value)), is_counted=True, is_plain=True
        )
        await self.coordinator.put(
            PutRequest(self.bucket, self._make_key(name), upload, options=_WRITE_OPTIONS)
        )


def _upload_slot(key: str) -> str:
    return f"upload-{blake2b(key.encode(), digest_size=1).digest()[0] % UPLOAD_SLOTS}"
