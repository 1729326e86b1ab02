"""The number of files in each bucket, and their size.

Each node counts the copies that it owns (`dynamo.kernel.storage.records.bucket_sizes`). The sum
over all nodes, divided by the number of copies of a file, is the number of files. No file is read
for that.

If a member does not answer, its part is estimated from those of the others, because the ring
spreads the keys evenly. The result is then not exact.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.kernel.replica.fan_out import ask_members
from dynamo.kernel.wire.peer_messages import BucketSizes

PATIENCE_S = 0.5
"""Seconds that a member has to answer."""
FRESH_S = 2.0
"""Seconds for which the answers of the members are used. So many clients that ask cost no more than
one."""


@attrs.frozen
class BucketTotal:
    """The files of a bucket."""

    objects: int
    """The number of files that exist."""
    bytes: int
    """The size of the bucket's contents, each of them counted once."""
    exact: bool
    """False if copies were missing or on their way when this was counted."""


@attrs.frozen
class VersionedTotal(BucketTotal):
    """The files of a bucket with versioning. Its `bytes` include the old versions."""

    versions: int
    """The number of all versions and delete markers."""


@attrs.define(eq=False)
class BucketTotals:
    """Adds up what the members own of each bucket."""

    view: ClusterView
    clock: IReactorTime
    defaults: Defaults
    _sizes: dict[str, dict[bytes, tuple[int, int]]] = attrs.field(factory=dict)
    """The last answer of each member by its name: files and bytes by bucket id."""
    _hidden: dict[str, dict[bytes, tuple[int, bool]]] = attrs.field(factory=dict)
    """The same for `BucketSizesReply.hidden`."""
    _are_complete: bool = False
    """True if no member that has answered knows of missed writes."""
    _fresh_until: float = 0.0

    async def of(self, buckets: Iterable[Bucket]) -> dict[str, BucketTotal]:
        """Return the total of each bucket by name. If no member answers, the result is empty."""
        if self.clock.seconds() >= self._fresh_until:
            await self._ask_all()
        ring, sizes = self.view.ring, self._sizes
        if not sizes:
            return {}
        owned = {member.name: ring.partitions_owned(member.name) for member in ring.members}
        share = sum(owned.get(name, 0) for name in sizes) / max(sum(owned.values()), 1)
        is_settled = (
            sizes.keys() >= owned.keys() and self._are_complete and self.view.second_ring is None
        )
        totals = {}
        for bucket in buckets:
            copies = min(bucket.properties.n or self.defaults.n, len(ring.hosts))
            found = [each.get(bucket.bucket_id, (0, 0)) for each in sizes.values()]
            files, size = sum(f for f, _ in found), sum(s for _, s in found)
            seen = max(copies * share, 1.0)
            total = BucketTotal(
                round(files / seen), round(size / seen), is_settled and files % copies == 0
            )
            if has_versions(bucket.properties):
                share_shown, is_counted = self._find_shown(bucket.bucket_id)
                shown, is_exact = round(files * share_shown / seen), total.exact and is_counted
                total = VersionedTotal(shown, total.bytes, is_exact, total.objects)
            totals[bucket.name] = total
        return totals

    def _find_shown(self, bucket_id: bytes) -> tuple[float, bool]:
        """Return the share of a bucket's versions that are files, and True if it is exact.

        A member of release 0.3 does not count them, so the others stand for it.
        """
        versions = hidden = 0
        is_exact = True
        for name, sizes in self._sizes.items():
            owned, counted = sizes.get(bucket_id, (0, 0))[0], self._hidden[name].get(bucket_id)
            if counted is not None:
                versions, hidden = versions + owned, hidden + min(counted[0], owned)
            is_exact &= not owned or (counted is not None and counted[1])
        return 1 - hidden / max(versions, 1), is_exact

    async def _ask_all(self) -> None:
        """Ask all members that seem to be up, and wait for their answers for a moment."""
        view = self.view
        names = [member.name for member in view.ring.members if view.is_healthy(member.name)]
        answers, _ = await ask_members(view, self.clock, names, BucketSizes(), PATIENCE_S)
        # A write into a bucket with a limit asks for one bucket. There may be thousands of others.
        self._sizes = {n: {row[0]: row[1:] for row in a.sizes} for n, a in answers.items()}
        self._hidden = {n: {row[0]: row[1:] for row in a.hidden} for n, a in answers.items()}
        self._are_complete = all(answer.complete for answer in answers.values())
        self._fresh_until = self.clock.seconds() + FRESH_S
