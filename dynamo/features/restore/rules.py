"""Infers a file's state at a past time from its retained versions and the lifecycle rules."""

from math import inf
from typing import Literal

import attrs

from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.lifecycle.rules import LIFECYCLE, LifecycleRule, decode_rules
from dynamo.features.tags.rules import TAGS
from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.features.versioning.rules.history import (
    RESTORED,
    original_version_id,
    read_history_summary,
    written_ms,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.merge_attributes import LOCKS
from dynamo.kernel.model.formats.metadata import visible_meta
from dynamo.kernel.model.formats.versions import NULL, VERSIONING
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version

Finding = Literal["kept", "maybe_older", "absent", "not_kept", "maybe_not_kept"]
"""What is known about a file at the restore point.

    kept             the selected version was current
    maybe_older      as `kept`, unless a later version, since removed, was current
    absent           the file did not exist
    not_kept         the file existed, but that version was removed
    maybe_not_kept   either `absent` or `not_kept`
"""


@attrs.frozen
class VersionRetention:
    """How long a bucket retains noncurrent versions, and when its settings last changed."""

    enabled_ms: int
    """When versioning was last enabled."""

    rules: tuple[LifecycleRule, ...]
    rules_changed_ms: int
    """When the lifecycle rules last changed. Earlier rules may have expired versions after a
    day."""

    now_ms: int
    day_ms: int

    @classmethod
    def from_properties(
        cls, properties: BucketProperties, now_ms: int, day_ms: int
    ) -> VersionRetention:
        changed_ms = {doc.name: wall_ms_of(doc.stamp) for doc in properties.documents}
        rules = decode_rules(properties.document(LIFECYCLE))
        return cls(
            changed_ms.get(VERSIONING, 0), rules, changed_ms.get(LIFECYCLE, 0), now_ms, day_ms
        )

    def noncurrent_days(self, key: str, *, is_folder: bool = False) -> float:
        """Return the days after which a rule may remove an old version of a file."""

        def matches_prefix(prefix: str) -> bool:
            return key.startswith(prefix) or (is_folder and prefix.startswith(key))

        rules = (r for r in self.rules if r.is_enabled and matches_prefix(r.filter.prefix or ""))
        return min((r.noncurrent_days for r in rules if r.noncurrent_days is not None), default=inf)

    def history_complete_since_ms(
        self, key: str, until_ms: int, *, is_folder: bool = False
    ) -> float:
        """Return how far back a file's history was guaranteed to be complete at `until_ms`."""
        rules_limit_ms = until_ms - self.noncurrent_days(key, is_folder=is_folder) * self.day_ms
        old_rules_limit_ms = min(until_ms, self.rules_changed_ms) - self.day_ms
        return max(self.enabled_ms, rules_limit_ms, old_rules_limit_ms)


@attrs.define
class FileHistory:
    """Selects the version to restore while scanning a file's versions, newest first."""

    newest: FileVersion
    as_of_ms: int | None
    """The restore point. None selects the newest version that is not a delete marker."""

    target: FileVersion | None = None
    """The newest retained version at or before the restore point. May be a delete marker."""

    _successor: FileVersion | None = None
    """The oldest retained version that is newer than the one to restore."""

    def add_version(self, file_version: FileVersion) -> None:
        """Process the next version, in order from newest to oldest."""
        if self.target is not None:
            return
        as_of_ms = self.as_of_ms
        if (
            not file_version.is_delete_marker
            if as_of_ms is None
            else written_ms(file_version) <= as_of_ms
        ):
            self.target = file_version
        else:
            self._successor = file_version

    @property
    def content(self) -> FileVersion | None:
        """The version to restore, or None if it is missing or a delete marker."""
        return None if self.target is None or self.target.is_delete_marker else self.target

    def classify(self, retention: VersionRetention) -> Finding:
        """Classify the file's state at the restore point, after all calls to `add_version`."""
        has_content = self.content is not None
        finding: Finding = "kept" if has_content else "absent"
        weak_finding: Finding = "maybe_older" if has_content else "maybe_not_kept"
        successor = self._successor
        as_of_ms = self.as_of_ms
        key = self.newest.key
        if successor is None:
            return finding
        history = read_history_summary(successor.version)
        successor_ms = written_ms(successor)
        target_ms = 0 if self.target is None else written_ms(self.target)
        has_gap = history is not None and history.previous_ms > target_ms
        if as_of_ms is None:
            if has_content:
                return weak_finding if has_gap else finding
            return "not_kept" if has_gap else weak_finding if history is None else finding
        if history is None:
            has_expired = successor_ms <= retention.history_complete_since_ms(key, retention.now_ms)
            is_complete = as_of_ms >= retention.history_complete_since_ms(key, successor_ms)
            return (
                weak_finding if has_expired or successor.id == NULL or not is_complete else finding
            )
        if has_gap and history.previous_ms <= as_of_ms:
            return "absent" if history.was_deleted else "not_kept"
        if self.target is not None:
            return weak_finding if has_gap else finding
        # An earlier file with this name may have expired along with its delete marker.
        first_ms = history.first_ms if has_gap else successor_ms
        return (
            finding
            if retention.history_complete_since_ms(key, first_ms) <= as_of_ms < first_ms
            else weak_finding
        )

    @property
    def matches_target(self) -> bool:
        """True if the current version already matches the target, which makes restores
        idempotent."""
        target = self.content
        newest = self.newest
        if target is newest:
            return True
        if target is None or newest.is_delete_marker:
            return False
        current = newest.version
        original = target.version
        if not (
            current.is_readable
            and original.is_readable
            and _visible_fields(current) == _visible_fields(original)
        ):
            return False
        # An earlier restore may have been unable to copy the ACL, locks or parts.
        is_restored = current.meta.get(RESTORED) == original_version_id(target.id, original)
        return is_restored or _internal_fields(current) == _internal_fields(original)


def _visible_fields(version: Version) -> tuple[object, ...]:
    headers = version.content_type, visible_meta(version.meta), text_of(version.notes, TAGS)
    return version.etag, version.size, *headers


def _internal_fields(version: Version) -> tuple[object, ...]:
    """Return a version's ACL, locks and internal metadata names, for comparison."""
    notes = [text_of(version.notes, name) for name in (ACL, *LOCKS)]
    return *notes, {name for name in version.meta if name.startswith(_CONTENT_META_PREFIXES)}


_CONTENT_META_PREFIXES = ("::checksum-", "::content-key", "::parts")
