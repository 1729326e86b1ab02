"""Records who was logged out, in the bucket table.

A session carries the timestamp of its holder's latest logout, and ends when there is a later one.
So no clocks are compared.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress

from dynamo.errors import NoSuchBucket, Refused
from dynamo.features.identity.rules.sts_requests import DURATION_S_MAX
from dynamo.features.identity.rules.trust import LOGOUT_PREFIX, Issuer
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.wire.protocol import RELEASE_0_7

LOGOUTS_MAX = 10_000
"""Beyond this number, the oldest logout is forgotten once all its sessions have expired."""


class Logouts:
    def __init__(self, buckets: BucketCoordinator) -> None:
        self._buckets = buckets
        self._entries: dict[str, Bucket] = {}
        buckets.table.watch_entries(self._update)

    def _update(self, entry: Bucket) -> None:
        if entry.name.startswith(LOGOUT_PREFIX):
            self._entries.pop(entry.name, None)
            if entry.exists:
                self._entries[entry.name] = entry

    def find_stamp(self, issuer: Issuer, subject: str) -> int:
        """Return the timestamp of a person's latest logout, or 0."""
        entry = self._entries.get(_name_entry(issuer, subject))
        return 0 if entry is None else entry.stamp

    def has_happened_since(self, issuer: Issuer, subject: str, time_s: float) -> bool:
        entry = self._entries.get(_name_entry(issuer, subject))
        return entry is not None and _time_ms_of(entry) >= time_s * 1000

    async def add(self, issuer: Issuer, subject: str, now: float) -> None:
        """End a person's sessions. Raises `NotOffered`, `Refused` and `QuorumNotMet`."""
        self._buckets.require_version(RELEASE_0_7, "Logging out a person needs release 0.7")
        name = _name_entry(issuer, subject)
        now_ms = int(now * 1000)
        if name not in self._entries and len(self._entries) >= LOGOUTS_MAX:
            await self._forget_oldest(now_ms)

        def advance(former: BucketProperties) -> BucketProperties:
            # Unchanged content would keep its timestamp.
            return BucketProperties(entry=b"%d" % max(now_ms, int(former.entry) + 1))

        content = BucketProperties(entry=b"%d" % now_ms)
        await self._buckets.make(name, content, change=True, edit=advance)

    async def _forget_oldest(self, now_ms: int) -> None:
        oldest = min(self._entries.values(), key=_time_ms_of)
        if now_ms <= _time_ms_of(oldest) + 2 * DURATION_S_MAX * 1000:
            raise Refused(
                "too_many_logouts",
                f"{LOGOUTS_MAX} people were logged out within a day. To end all sessions of a "
                "trust rule, run `dynamo key untrust`.",
            )
        with suppress(NoSuchBucket):
            await self._buckets.delete(oldest.name)


def _name_entry(issuer: Issuer, subject: str) -> str:
    return LOGOUT_PREFIX + hashlib.sha256(f"{issuer.id} {subject}".encode()).hexdigest()[:32]


def _time_ms_of(entry: Bucket) -> int:
    return int(entry.properties.entry)
