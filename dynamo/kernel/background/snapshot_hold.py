"""The hold under which no member frees data that has moved, so that snapshots may be minutes apart.

`dynamo.kernel.handover.gate` issues no receipt while it lasts. See
docs/internals/decisions/0025-snapshots-need-a-hold.md.
"""

from collections.abc import Callable

import attrs
import msgspec

from dynamo.api.limits import HOLD_MAX_S
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.entries import ADMIN
from dynamo.kernel.storage.bucket_table import BucketTable

HOLD_ENTRY = ADMIN + "/snapshot-hold"
"""The system entry. Its prefix excludes it from backups."""


HOLD_CLAUSE = "the hold for snapshots must end first"
HOLD_REASON = f"{HOLD_CLAUSE.capitalize()}."


class StoredHold(msgspec.Struct, frozen=True):
    until_ms: int


def encode_hold(until_ms: int) -> BucketProperties:
    return BucketProperties(entry=msgspec.json.encode(StoredHold(until_ms)))


def decode_hold(properties: BucketProperties) -> int:
    """Return the end of the last hold in Unix milliseconds, or 0."""
    entry = properties.entry
    return msgspec.json.decode(entry, type=StoredHold).until_ms if entry else 0


@attrs.frozen
class SnapshotHold:
    """The hold as this member knows it. `wall_ms` is the clock on which the hosts agree."""

    _buckets: BucketTable
    _wall_ms: Callable[[], int]

    def is_active(self) -> bool:
        return self.seconds_left() > 0

    def seconds_left(self) -> float:
        return self.seconds_until(decode_hold(self._buckets.get(HOLD_ENTRY).properties))

    def seconds_until(self, until_ms: int) -> float:
        """Return the rest of a hold. One that a wrong clock has put far ahead counts as ended."""
        remaining_s = (until_ms - self._wall_ms()) / 1000 if until_ms else 0.0
        return remaining_s if 0 < remaining_s < 2 * HOLD_MAX_S else 0.0
