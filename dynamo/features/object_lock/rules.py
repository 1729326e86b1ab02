"""Retention and legal hold rules, per "Locking objects with Object Lock" in the AWS documentation.

`GOVERNANCE` retention can be bypassed with a special permission. `COMPLIANCE` retention can only be
extended. A legal hold lasts until it is removed.
"""

from typing import Literal, get_args

import attrs

from dynamo.api.locks import Mode
from dynamo.features.object_lock.years import count_days, day_range
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION
from dynamo.kernel.model.formats.versions import LOCK, LOCK_WITHOUT_DEFAULT
from dynamo.kernel.model.record import Version
from dynamo.text.timestamps import timestamp

MODES: tuple[Mode, ...] = get_args(Mode)

EARLIER_CONFIG = "earlier-lock"
"""An attribute of an unfinished upload: the bucket's lock configuration when it began.

It also says that the client has not chosen the upload's retention, which is then only a minimum.
"""

_DAY_MS = 24 * 60 * 60 * 1000
_END_OF_9999_MS = 253_402_300_799_999


@attrs.frozen
class Retention:
    mode: Mode
    until_ms: int
    """The end of the protection, in milliseconds since the epoch."""

    @property
    def until(self) -> str:
        """The end in RFC 3339 form, which has no year after 9999."""
        return timestamp(min(self.until_ms, _END_OF_9999_MS))

    def encode(self) -> str:
        return f"{self.mode} {self.until_ms}"

    def covers(self, other: Retention) -> bool:
        """Return True if this lasts at least as long as `other`, in a mode that is no weaker."""
        return self.until_ms >= other.until_ms and self.mode in (other.mode, "COMPLIANCE")


@attrs.frozen
class DefaultRetention:
    """The retention applied to uploads that specify none."""

    mode: Mode
    unit: Literal["Days", "Years"]
    count: int

    def encode(self) -> str:
        return f"{self.mode} {self.unit} {self.count}"

    def retention_from(self, now_ms: int) -> Retention:
        """Return the retention of an object that is written now."""
        days = count_days(now_ms, self.count) if self.unit == "Years" else self.count
        return Retention(self.mode, now_ms + days * _DAY_MS)

    def can_end_before(self, other: DefaultRetention) -> bool:
        """Return True if this period is shorter than `other` for the uploads of some day."""
        if self.unit == other.unit:
            return self.count < other.count
        if self.unit == "Days":
            return self.count < max(day_range(other.count))
        return min(day_range(self.count)) < other.count


def encode_lock_config(default: DefaultRetention | None) -> str:
    """Encode a bucket's object lock configuration."""
    return LOCK_WITHOUT_DEFAULT if default is None else default.encode()


def default_retention(properties: BucketProperties) -> DefaultRetention | None:
    """Return the retention that new objects of the bucket get, or None."""
    return decode_lock_config(properties.document(LOCK))


def decode_lock_config(text: str) -> DefaultRetention | None:
    mode, _, period = text.partition(" ")
    unit, _, count = period.partition(" ")
    if not count:
        return None
    return DefaultRetention(_decode_mode(mode), "Years" if unit == "Years" else "Days", int(count))


def retention_of(version: Version) -> Retention | None:
    """Return a version's retention, or None if it has none."""
    mode, _, until_ms = text_of(version.notes, RETENTION).partition(" ")
    return Retention(_decode_mode(mode), int(until_ms)) if until_ms else None


def lock_reason(version: Version, now_ms: int, *, bypass: bool) -> str:
    """Return why a version cannot be deleted, or "". `bypass` overrides GOVERNANCE mode."""
    if text_of(version.notes, LEGAL_HOLD) == "ON":
        return "A legal hold protects this version."
    retention = retention_of(version)
    if retention is None or retention.until_ms <= now_ms:
        return ""
    if retention.mode == "GOVERNANCE" and bypass:
        return ""
    return f"The retention mode {retention.mode} still protects this version."


def can_change_retention(
    old: Retention | None, new: Retention | None, now_ms: int, *, bypass: bool
) -> bool:
    """Return True if retention may change from `old` to `new`. None means no retention."""
    if old is None or old.until_ms <= now_ms:
        return True
    if new is not None and new.mode == old.mode and new.until_ms >= old.until_ms:
        return True
    return old.mode == "GOVERNANCE" and bypass


def _decode_mode(text: str) -> Mode:
    return "COMPLIANCE" if text == "COMPLIANCE" else "GOVERNANCE"
