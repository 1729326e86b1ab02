"""Records who was logged out, in the bucket table.

A session carries the timestamp of its holder's latest logout, and ends when there is a later one.
So no clocks are compared.

A logout has two entries. That of the issuer outlasts a change of its settings, and that of the
provider outlasts the removal of the issuer.
"""

import hashlib
from contextlib import suppress

import msgspec

from dynamo.api.issuers import DURATION_S_MAX
from dynamo.errors import NoSuchBucket, OperationRefused
from dynamo.features.identity.rules.trust import LOGOUT_PREFIX, LOGOUTS_MAX, Issuer
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties


class LogoutRegistry:
    def __init__(self, buckets: BucketCoordinator) -> None:
        self._buckets = buckets
        self._entries: dict[str, Bucket] = {}
        buckets.table.watch_entries(self._update)

    def _update(self, entry: Bucket) -> None:
        if entry.name.startswith(LOGOUT_PREFIX):
            self._entries.pop(entry.name, None)
            if entry.exists:
                self._entries[entry.name] = entry

    def latest_logout_stamp(self, issuer: Issuer, subject: str) -> int:
        """Return the timestamp of a person's latest logout, or 0."""
        return max((entry.stamp for entry in self._find_entries(issuer, subject)), default=0)

    def latest_logout_ms(self, issuer: Issuer, subject: str) -> int | None:
        """Return the time of a person's latest logout, if there was one."""
        return max(map(_logout_time_ms, self._find_entries(issuer, subject)), default=None)

    def _find_entries(self, issuer: Issuer, subject: str) -> list[Bucket]:
        names = _entry_names(issuer, subject)
        return [self._entries[name] for name in names if name in self._entries]

    async def add(self, issuer: Issuer, subject: str, now: float) -> None:
        """End a person's sessions. Raises `OperationRefused` and `QuorumNotMet`."""
        for name in _entry_names(issuer, subject):
            await self._store(name, int(now * 1000))

    async def _store(self, name: str, now_ms: int) -> None:
        if name not in self._entries and len(self._entries) >= LOGOUTS_MAX:
            await self._forget_oldest(now_ms)

        def advance_time(properties: BucketProperties) -> BucketProperties:
            # Unchanged content would keep its timestamp.
            return BucketProperties(entry=b"%d" % max(now_ms, int(properties.entry) + 1))

        content = BucketProperties(entry=b"%d" % now_ms)
        await self._buckets.create_or_update(name, content, change=True, edit=advance_time)

    async def _forget_oldest(self, now_ms: int) -> None:
        oldest_entry = min(self._entries.values(), key=_logout_time_ms)
        if now_ms <= _logout_time_ms(oldest_entry) + 2 * DURATION_S_MAX * 1000:
            raise OperationRefused(
                "too_many_logouts",
                "Too many people were logged out within a day. To end all sessions of a "
                "trust rule, run `dynamo key untrust`.",
            )
        with suppress(NoSuchBucket):
            await self._buckets.delete(oldest_entry.name)


def _entry_names(issuer: Issuer, subject: str) -> list[str]:
    scopes = (issuer.id, issuer.provider)
    digests = (hashlib.sha256(msgspec.msgpack.encode((scope, subject))) for scope in scopes)
    return [LOGOUT_PREFIX + digest.hexdigest()[:32] for digest in digests]


def _logout_time_ms(entry: Bucket) -> int:
    return int(entry.properties.entry)
