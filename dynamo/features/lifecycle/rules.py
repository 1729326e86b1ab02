"""The lifecycle rule model and its evaluation, without I/O.

The semantics follow "Managing the lifecycle of objects" in the AWS documentation.
"""

from collections import deque
from collections.abc import Sequence
from typing import Literal

import attrs
import msgspec

from dynamo.features.object_lock.rules import lock_reason
from dynamo.features.tags.rules import tags_of
from dynamo.features.versioning.rules.file_versions import FileVersion, Versioning
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version
from dynamo.text.cache import ParseCache

LIFECYCLE = "lifecycle"
"""The name of the bucket configuration entry with the rules."""


RULES_MAX = 1000
DAY_MS = 24 * 60 * 60 * 1000

ABANDONED_DAYS = 30
"""Days after which an incomplete multipart upload is aborted if no rule applies."""

FilterForm = Literal["", "Filter", "And"]


class Filter(msgspec.Struct, frozen=True, omit_defaults=True):
    """Selects the files to which a rule applies. All conditions must hold."""

    prefix: str | None = None
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None
    """Exclusive minimum size in bytes."""

    smaller_than: int | None = None
    """Exclusive maximum size in bytes."""

    form: FilterForm = "Filter"
    """The XML element that enclosed the conditions, or "" for a bare `Prefix`."""

    def matches(self, key: str, version: Version) -> bool:
        if not key.startswith(self.prefix or ""):
            return False
        if self.larger_than is not None and version.size <= self.larger_than:
            return False
        if self.smaller_than is not None and version.size >= self.smaller_than:
            return False
        if not self.tags:
            return True
        tags = tags_of(version)
        return all(tags.get(name) == value for name, value in self.tags)


class LifecycleRule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One lifecycle rule. An action whose field is None is disabled."""

    id: str
    is_enabled: bool
    filter: Filter
    days: int | None = None
    """Days after creation at which the current version expires."""

    date_ms: int | None = None
    """The time at which files expire, in milliseconds since the epoch."""

    removes_markers: bool | None = None
    """True to remove delete markers that have no noncurrent versions left."""

    noncurrent_days: int | None = None
    """Days for which a version is kept after a newer one was written."""

    noncurrent_kept: int | None = None
    """Noncurrent versions retained regardless of age. If a stored rule has this without
    `noncurrent_days`, nothing expires."""

    abort_days: int | None = None
    """Days after initiation at which an incomplete multipart upload is aborted."""

    is_count_only: bool = False
    """True if the client sent only `noncurrent_kept`, as MinIO allows. `noncurrent_days` is then 1,
    the minimum on which restores rely."""


decode_cached = ParseCache(msgspec.json.Decoder(tuple[LifecycleRule, ...]).decode)


def encode_rules(rules: Sequence[LifecycleRule]) -> str:
    return msgspec.json.encode(tuple(rules)).decode()


def decode_rules(text: str) -> tuple[LifecycleRule, ...]:
    return decode_cached(text) if text else ()


def add_days(start_ms: int, days: int, day_ms: int = DAY_MS) -> int:
    """Add `days` to a time and round up to midnight UTC, like AWS. Test days are not rounded."""
    end_ms = start_ms + days * day_ms
    return end_ms if day_ms != DAY_MS else (end_ms // DAY_MS + 1) * DAY_MS


def expiry_of(
    rules: Sequence[LifecycleRule], key: str, version: Version, day_ms: int = DAY_MS
) -> tuple[int, str] | None:
    """Return the expiration time of a current version and the rule's id, or None."""
    written_ms = wall_ms_of(version.stamp)
    expirations = []
    for rule in rules:
        if not rule.is_enabled or not rule.filter.matches(key, version):
            continue
        if rule.days is not None:
            expirations.append((add_days(written_ms, rule.days, day_ms), rule.id))
        elif rule.date_ms is not None:
            expirations.append((rule.date_ms, rule.id))
    return min(expirations, default=None)


def abort_time_of(
    rules: Sequence[LifecycleRule], key: str, initiated_ms: int, day_ms: int = DAY_MS
) -> tuple[int, str] | None:
    """Return the abort time of a multipart upload and the rule's id, or None."""
    abort_times = [
        (add_days(initiated_ms, rule.abort_days, day_ms), rule.id)
        for rule in rules
        if rule.is_enabled
        and rule.abort_days is not None
        and key.startswith(rule.filter.prefix or "")
    ]
    return min(abort_times, default=None)


def is_upload_expired(
    rules: Sequence[LifecycleRule], key: str, initiated_ms: int, now_ms: int, day_ms: int
) -> bool:
    """Return True if a multipart upload has expired, by a rule or by the default age limit."""
    rule_abort = abort_time_of(rules, key, initiated_ms, day_ms)
    return (
        add_days(initiated_ms, ABANDONED_DAYS, day_ms) if rule_abort is None else rule_abort[0]
    ) <= now_ms


Action = Literal["hide", "delete"]
"""`hide` puts a delete marker on top of the current version. `delete` removes a version."""


@attrs.define(repr=False)
class FileExpiryEvaluator:
    """Evaluates the rules for one file. Call `review` per version, newest first, then `finish`.

    A noncurrent version that is due counts as removed when the older ones are evaluated. Omitting
    versions never makes a noncurrent one due, because it then has fewer and later successors.
    """

    rules: Sequence[LifecycleRule]
    versioning: Versioning
    now_ms: int
    day_ms: int = DAY_MS
    _last_retained: FileVersion | None = None
    """The last reviewed version that stays."""

    _noncurrent_count: int = 0
    """Number of noncurrent versions so far that stay."""

    _has_unreadable: bool = False
    """True if a version is unreadable on all replicas. Such a version never expires."""

    _noncurrent_rules: Sequence[LifecycleRule] = ()
    """The rules that can remove noncurrent versions of this file."""

    _kept_max: int = 0
    _successors: deque[str] = attrs.field(factory=deque)

    @property
    def successors(self) -> tuple[str, ...]:
        """The ids of the newer versions whose existence proves that the last one is due."""
        return tuple(self._successors)

    def review(self, file: FileVersion) -> Action | None:
        """Return the action that is due for a version, or None."""
        if not file.version.is_readable:
            self._has_unreadable = True
            return None
        if self._last_retained is None:
            self._select_rules(file.key)
            self._retain(file)
            return None if file.is_delete_marker else self._review_current(file)
        replaced_ms = wall_ms_of(self._last_retained.version.stamp)
        if self._is_noncurrent_expired(file, replaced_ms) and not self._is_locked(file):
            return "delete"
        self._noncurrent_count += 1
        self._retain(file)
        return None

    def skippable_after_ms(self) -> int | None:
        """Return a time such that the remaining versions written after it need no review, or None.

        They were replaced too recently to be due, and enough newer ones have been counted.
        """
        if self._noncurrent_count <= self._kept_max:
            return None
        days = [rule.noncurrent_days or 0 for rule in self._noncurrent_rules]
        return max(self.now_ms - min(days) * self.day_ms, 0) if days else 0

    def finish(self) -> FileVersion | None:
        """Return the file's delete marker if it is the only version and has expired."""
        marker = self._last_retained
        if marker is None or self._noncurrent_count or not marker.is_delete_marker:
            return None
        if self._has_unreadable:
            return None  # Removing the marker could resurrect the unreadable version.
        written_ms = wall_ms_of(marker.version.stamp)
        for rule in self.rules:
            if not rule.is_enabled or not rule.filter.matches(marker.key, marker.version):
                continue
            is_past_age = rule.days is not None and self._has_elapsed(written_ms, rule.days)
            is_past_date = rule.date_ms is not None and rule.date_ms <= self.now_ms
            if rule.removes_markers or is_past_age or is_past_date:
                return marker
        return None

    def _select_rules(self, key: str) -> None:
        self._noncurrent_rules = [
            rule
            for rule in self.rules
            if rule.is_enabled
            and rule.noncurrent_days is not None
            and key.startswith(rule.filter.prefix or "")
        ]
        counts = (rule.noncurrent_kept or 0 for rule in self._noncurrent_rules)
        self._kept_max = max(counts, default=0)

    def _retain(self, file: FileVersion) -> None:
        self._last_retained = file
        self._successors.append(file.id)
        if len(self._successors) > self._kept_max + 1:
            self._successors.popleft()

    def _review_current(self, file: FileVersion) -> Action | None:
        expiry = expiry_of(self.rules, file.key, file.version, self.day_ms)
        if expiry is None or expiry[0] > self.now_ms:
            return None
        if self.versioning == "Suspended" and self._has_unreadable:
            return None  # The delete marker would replace the version `null`, which may be newer.
        if self.versioning:
            return "hide"
        return None if self._is_locked(file) else "delete"

    def _is_noncurrent_expired(self, file: FileVersion, replaced_ms: int) -> bool:
        """Return True if a rule removes this version, which was replaced at `replaced_ms`."""
        return any(
            self._noncurrent_count >= (rule.noncurrent_kept or 0)
            and self._has_elapsed(replaced_ms, rule.noncurrent_days or 0)
            and rule.filter.matches(file.key, file.version)
            for rule in self._noncurrent_rules
        )

    def _has_elapsed(self, start_ms: int, days: int) -> bool:
        return add_days(start_ms, days, self.day_ms) <= self.now_ms

    def _is_locked(self, file: FileVersion) -> bool:
        return (
            bool(file.version.notes) and lock_reason(file.version, self.now_ms, bypass=False) != ""
        )
