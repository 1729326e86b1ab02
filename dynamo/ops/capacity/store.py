"""Persists this node's disk usage history, and derives its growth rate.

The history is one `meta` row of at most 3 kB. It is only advisory, and is reset if corrupt.
"""

import struct
from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred

from dynamo.api.model import DiskSpace
from dynamo.errors import Corrupt
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES, Disk
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.log import make_logger
from dynamo.ops.capacity.rules import GrowthRate, UsageHistory, UsageSample

USAGE_HISTORY_KEY = b"room:1"
"""Key of the usage history in the `meta` table. A format change needs a new suffix.

The value is `steady_since` followed by the samples.
"""

_STEADY_SINCE = struct.Struct(">q")
_SAMPLE = struct.Struct(">qqq")

log = make_logger()


def usable_bytes(space: DiskSpace) -> int:
    """Return the free bytes available for new replicas, excluding the reserve for deletes.

    Free inodes also limit the result, at one chunk each. Once half of the inodes are used, the
    average size per used inode is assumed instead.
    """
    free_bytes = max(space.free - RESERVE_BYTES, 0)
    used_inodes = space.inodes - space.inodes_free
    if not space.inodes:
        return free_bytes
    bytes_per_inode = (
        (space.size - space.free) // used_inodes if used_inodes > space.inodes_free else CHUNK_BYTES
    )
    return min(free_bytes, space.inodes_free * min(bytes_per_inode, CHUNK_BYTES))


def usable_metadata_bytes(space: DiskSpace) -> int:
    """Return the free bytes available for new records, excluding the reserve for deletes."""
    return max(space.store_free - RESERVE_BYTES, 0)


@attrs.define(eq=False, repr=False)
class UsageHistoryStore:
    """One node's usage history. `wall_clock` returns Unix time."""

    disk: Disk
    committer: GroupCommitter
    wall_clock: Callable[[], float]
    history: UsageHistory = attrs.field(factory=UsageHistory)

    growth_rate: GrowthRate | None = None
    """The disk's growth rate at the last `measure`."""

    def load(self) -> None:
        try:
            data = read_fact(self.disk.engine.view(), USAGE_HISTORY_KEY)
            if data is not None:
                rows = _SAMPLE.iter_unpack(data[_STEADY_SINCE.size :])
                samples = tuple(map(UsageSample._make, rows))
                self.history = UsageHistory(samples, *_STEADY_SINCE.unpack_from(data))
        except Corrupt, struct.error:
            log.warn("The disk usage history is corrupt and has been reset. No file is lost.")
        self.measure()

    def measure(self) -> None:
        """Recompute the disk's growth rate from the history and the current usage."""
        space = self.disk.health.space
        if space is not None:
            used_bytes = space.size - space.free
            free_bytes = usable_bytes(space)
            self.growth_rate = self.history.disk_growth_rate(
                self.wall_clock(), used_bytes, free_bytes
            )
            self.disk.health.bytes_per_day = (
                None if self.growth_rate is None else self.growth_rate.bytes_per_day
            )

    def record_rebalancing(self) -> None:
        """Record that rebalancing is in progress. This is persisted with the next sample."""
        self.history = attrs.evolve(self.history, steady_since=int(self.wall_clock()))

    def add(self, file_bytes: int, space: DiskSpace) -> Deferred[None]:
        """Add a sample for this moment, and store the history. This works on a full disk too."""
        sample = UsageSample(int(self.wall_clock()), file_bytes, space.size - space.free)
        self.history = history = self.history.add(sample)
        rows = (_SAMPLE.pack(*sample) for sample in history.samples)
        data = _STEADY_SINCE.pack(history.steady_since) + b"".join(rows)
        return self.committer.submit(
            frees_space(lambda txn: write_fact(txn, USAGE_HISTORY_KEY, data))
        )
