"""The state of a mirror that outlives its worker: what it has sent, and what its audit has found.

It lies in companion records of the bucket. They are named after the destination of the copies, and
stay when the mirror ends. So a mirror that is added again knows its old copies. They are put back
from snapshots with the files, and that is their purpose.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TypeVar

import attrs
import msgspec
from twisted.internet.defer import DeferredLock

from dynamo.features.mirrors.rules.audit_findings import AuditFindings
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions, Upload
from dynamo.kernel.model.formats.deliveries import PROGRESS_MARK
from dynamo.kernel.model.hybrid_clock import wall_ms_of

RENEW_MS = 1000
"""A mirror that sends old states notes that this often, for stores that keep no labels."""

_READ = RequestOptions(r="quorum", quorum="strict")
_WRITE = RequestOptions(w="quorum", quorum="sloppy")

T = TypeVar("T")


@attrs.define(eq=False)
class StoredState:
    """The records of one mirror. All methods raise the errors of `Coordinator`."""

    coordinator: Coordinator
    bucket: str

    destination: tuple[str, str, str]
    """The URL, the bucket there, and the prefix."""

    _announced_ms: int = 0
    _announcing: DeferredLock = attrs.field(factory=DeferredLock)

    async def announce(self, stamp: int) -> None:
        """Return when it is stored that states up to this stamp may have been sent."""
        needed_ms = max(wall_ms_of(stamp), self.coordinator.wall_ms() - RENEW_MS)
        if needed_ms > self._announced_ms:
            await self._announcing.run(self._save_announced, needed_ms)

    async def _save_announced(self, needed_ms: int) -> None:
        if needed_ms > self._announced_ms:
            until_ms = max(needed_ms, self.coordinator.wall_ms())
            await self._save("sent", until_ms)
            self._announced_ms = until_ms

    async def load_announced_ms(self) -> int:
        """Return the time of the youngest state that may have been sent, or 0."""
        return await self._load("sent", int) or 0

    async def load_findings(self) -> AuditFindings:
        """Return what the mirror's audits have found."""
        return await self._load("findings", AuditFindings) or AuditFindings()

    async def save_findings(self, findings: AuditFindings) -> None:
        """Store the findings as they are at the moment of the call."""
        await self._save("findings", findings)

    def _key(self, name: str) -> str:
        digest = blake2b(msgspec.json.encode(self.destination), digest_size=8).hexdigest()
        return f"{PROGRESS_MARK}place/{digest}/{name}"

    async def _load(self, name: str, kind: type[T]) -> T | None:
        found = await self.coordinator.get(self.bucket, self._key(name), options=_READ)
        for version in found.record.siblings():
            pieces = self.coordinator.stream(found, version, 0, version.size)
            return msgspec.json.decode(b"".join([each async for each in pieces]), type=kind)
        return None

    async def _save(self, name: str, value: object) -> None:
        upload = Upload(
            body=BufferedBody(msgspec.json.encode(value)), is_counted=True, is_plain=True
        )
        await self.coordinator.put(self.bucket, self._key(name), upload, options=_WRITE)
