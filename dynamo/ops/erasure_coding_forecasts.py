"""The extension point through which capacity reports and ring plans account for erasure coding.

`dynamo.features.erasure_coding` overrides these defaults, which assume replication only.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from dynamo.kernel.ring.ring import Ring


class FragmentMoveEstimate(NamedTuple):
    """The estimated effect of a ring change on erasure-coded files, in bytes."""

    bytes: int = 0
    most_bytes: int = 0
    """The most bytes that any one member receives."""

    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    fit: bool = True
    """False if a disk lacks free space for its new fragments."""


class ErasureCodingForecast:
    """A snapshot of erasure coding statistics. Its methods are slow and may run in threads."""

    def coded_bytes(self, member: str) -> int:
        """Return the size of the files for which a member has the record but no full replica."""
        return 0

    def coded_size(self, bucket_id: bytes) -> int:
        """Return the size of a bucket's coded files, each counted once."""
        return 0

    def load(self, ring: Ring) -> Mapping[str, float]:
        """Return the bytes of the fragments that each member of a ring would have."""
        return Counter()

    def plan_change(
        self, before: Ring, after: Ring, healthy_members: Collection[str]
    ) -> FragmentMoveEstimate:
        """Estimate fragment transfers. `healthy_members` are live and fully recovered."""
        return FragmentMoveEstimate()


class ErasureCodingForecaster:
    async def forecast(self) -> ErasureCodingForecast | None:
        """Collect statistics from the members. Return None if erasure coding was never used."""
        return None

    async def storage_shares(self) -> Mapping[str, Mapping[str, float]]:
        """Return, per scheme, the bytes that each member stores per byte of large files."""
        return {}
