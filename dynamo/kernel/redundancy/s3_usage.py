"""Remembers which buckets are used through S3, whose requests always need a strict quorum.

The S3 port is open in many clusters that never use it, so only requests count as evidence. Members
pass it on in their redundancy reports. It is kept in memory, because the next request restores it.
"""

from collections.abc import Mapping
from math import ceil, inf

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.model.bucket import Bucket

EXPIRY_S = 8 * 86400.0
"""How long a request counts. A weekly job renews it in time."""


@attrs.define(eq=False, repr=False)
class S3UsageTracker:
    """The time of each bucket's last S3 request, on any member."""

    clock: IReactorTime

    revision: int = 0
    """Changes when a bucket begins or ceases to count as used."""

    _used_at: dict[bytes, float] = attrs.field(factory=dict)

    def is_used(self, bucket_id: bytes) -> bool:
        return bucket_id in self._used_at

    def record_request(self, bucket: Bucket) -> None:
        """Record a client's S3 request for the files of a bucket."""
        if bucket.properties.quorum != "strict":  # Otherwise all requests need the same.
            self._record_use(bucket.bucket_id, self.clock.seconds())

    def list_ages(self) -> dict[bytes, int]:
        """Forget expired requests, and return the seconds since the others, by bucket id."""
        now = self.clock.seconds()
        recent_uses = {key: at for key, at in self._used_at.items() if now - at < EXPIRY_S}
        self.revision += len(recent_uses) < len(self._used_at)
        self._used_at = recent_uses
        return {bucket_id: ceil(now - used_at) for bucket_id, used_at in recent_uses.items()}

    def merge(self, ages: Mapping[bytes, int], requested_at: float) -> None:
        """Add a member's `list_ages`. They count from `requested_at`, so delays renew none."""
        for bucket_id, age_s in ages.items():
            if age_s < EXPIRY_S:
                self._record_use(bucket_id, requested_at - age_s)

    def _record_use(self, bucket_id: bytes, used_at: float) -> None:
        self.revision += bucket_id not in self._used_at
        self._used_at[bucket_id] = max(used_at, self._used_at.get(bucket_id, -inf))
