"""When a compaction is worth its cost, and where the copy goes.

The *gain* is the space that a compaction frees. It is worth the cost if it is a tenth of the file
and a fifth of the disk's remaining capacity. On a disk with more space, half of the file must be
free pages, and a day must have passed since the last compaction.

Only a compaction that ends a shortage may take the space of uploads. Any other gives way to them.
"""

from enum import Enum, auto
from math import inf

import attrs

from dynamo.kernel.storage.disk.engine import UPLOAD_ROOM_BYTES
from dynamo.text.quantities import DAY_S

GAIN_BYTES_MIN = 4 << 20
FILE_SHARE_MIN = 0.1
CAPACITY_SHARE_MIN = 0.2

ROUTINE_GAIN_BYTES_MIN = 64 << 20
"""The least gain on a disk with ample space."""

SHRINKAGE_MIN = 0.1
"""The fraction by which the rows must shrink before half-empty pages count as gain again. Steady
writes split the full pages of a copy, and would otherwise lead to one compaction after another."""

SETTLE_S = 10.0
SETTLED_GROWTH = 1.05
"""A compaction waits until its gain has grown by less than this factor for `SETTLE_S`, so that it
follows a mass delete instead of running several times during it."""

MARGIN_BYTES = 8 << 20
"""The space that must remain beside the copy."""


class Route(Enum):
    """Where a copy goes, and on which terms."""

    OPTIONAL = auto()
    """Beside the old file, until uploads need the space."""

    URGENT = auto()
    """Beside the old file, even into the reserve for deletes."""

    TO_SPARE = auto()
    FROM_SPARE = auto()


@attrs.frozen
class Usage:
    """A `dynamo.kernel.storage.disk.engine.StoreUsage`, with the disk's reserve for deletes."""

    file_bytes: int
    used_bytes: int
    packed_bytes: int
    free_bytes: int
    spare_free_bytes: int | None
    reserve_bytes: int
    spare_dir: str = ""
    spare_contents: tuple[str, ...] = ()

    @property
    def capacity_bytes(self) -> int:
        """The space that remains for uploads."""
        return max(self.free_bytes - self.reserve_bytes, 0)

    @property
    def free_page_bytes(self) -> int:
        return self.file_bytes - self.used_bytes

    @property
    def copy_bytes(self) -> int:
        """The space to allocate for the copy, which allows for the error of the estimate."""
        return self.packed_bytes + self.packed_bytes // 32

    @property
    def needed_bytes(self) -> int:
        return self.copy_bytes + MARGIN_BYTES

    @property
    def unused_bytes(self) -> int:
        """The most that a compaction can free."""
        return self.file_bytes - self.packed_bytes

    @property
    def is_short(self) -> bool:
        """True if the disk is nearly full, and a compaction frees more than uploads have left."""
        return self.capacity_bytes < min(self.reserve_bytes, self.unused_bytes)

    @property
    def optional_bytes(self) -> int:
        """The space for a copy and its margin that does not have to give way at once."""
        return max(self.capacity_bytes + MARGIN_BYTES - UPLOAD_ROOM_BYTES, 0)

    @property
    def available_bytes(self) -> int:
        """The space for a copy and its margin on the store's disk."""
        return self.free_bytes if self.is_short else self.optional_bytes

    @property
    def fits_home(self) -> bool:
        return self.needed_bytes <= self.available_bytes

    @property
    def missing_bytes(self) -> int:
        """The space to free until the copy fits. That may end the shortage, and bar the reserve."""
        if attrs.evolve(self, free_bytes=self.needed_bytes).is_short:
            return self.needed_bytes - self.free_bytes
        return self.copy_bytes + self.reserve_bytes + UPLOAD_ROOM_BYTES - self.free_bytes

    @property
    def can_return(self) -> bool:
        """True if the copy fits on the store's disk once the old file is gone."""
        return self.needed_bytes <= self.free_bytes + self.file_bytes

    @property
    def fits_spare(self) -> bool:
        return self.can_return and self.needed_bytes <= (self.spare_free_bytes or 0)


def choose_route(usage: Usage, *, is_away: bool, is_held: bool, lacked_space: bool) -> Route | None:
    """Return the route of the next copy, or None if it fits nowhere.

    `is_away` means that the store is in the spare directory. During a hold for snapshots it must
    not go there, because a snapshot would lack it. `lacked_space` describes the last attempt.
    """
    if is_away:
        return Route.FROM_SPARE if usage.needed_bytes <= usage.free_bytes else None
    if (lacked_space or not usage.fits_home) and usage.fits_spare and not is_held:
        return Route.TO_SPARE
    if not usage.fits_home:
        return None
    is_in_the_way = lacked_space or usage.needed_bytes > usage.optional_bytes
    return Route.URGENT if usage.is_short and is_in_the_way else Route.OPTIONAL


def must_give_way(free_bytes: int, reserve_bytes: int) -> bool:
    """Return True if uploads need the space of an optional copy."""
    return free_bytes - reserve_bytes < UPLOAD_ROOM_BYTES


@attrs.define
class CompactionPolicy:
    """Follows the measurements of one store. Times are seconds on a monotonic clock."""

    gain_bytes: int = 0
    """The gain at the last measurement if it is worth a compaction, otherwise 0."""

    _peak_packed_bytes: float = inf
    """The largest size of the rows since the last compaction."""

    _compacted_at: float = -inf
    _settling_gain_bytes: int = 0
    _settling_since: float = 0.0

    def observe(self, usage: Usage, now: float, *, is_hurried: bool = False) -> bool:
        """Take a measurement into account. Return True if a compaction is due."""
        self._peak_packed_bytes = max(self._peak_packed_bytes, usage.packed_bytes)
        has_shrunk = usage.packed_bytes <= (1 - SHRINKAGE_MIN) * self._peak_packed_bytes
        needed_bytes = usage.packed_bytes if has_shrunk or is_hurried else usage.used_bytes
        gain = usage.file_bytes - needed_bytes
        is_pressing = gain >= max(
            FILE_SHARE_MIN * usage.file_bytes, CAPACITY_SHARE_MIN * usage.capacity_bytes
        )
        is_routine = now >= self._compacted_at + DAY_S and usage.free_page_bytes >= max(
            usage.used_bytes, ROUTINE_GAIN_BYTES_MIN
        )
        is_worth = gain >= GAIN_BYTES_MIN and (is_pressing or is_routine or is_hurried)
        self.gain_bytes = gain if is_worth else 0
        if not 0 < self.gain_bytes <= SETTLED_GROWTH * self._settling_gain_bytes:
            self._settling_gain_bytes = self.gain_bytes
            self._settling_since = now
        return is_worth and (is_hurried or now >= self._settling_since + SETTLE_S)

    def record_compaction(self, now: float) -> None:
        self._compacted_at = now
        self._peak_packed_bytes = self.gain_bytes = self._settling_gain_bytes = 0
