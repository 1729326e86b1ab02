"""Tells what a change of bucket settings will do. A warning never prevents the change."""

from collections.abc import Iterator
from itertools import islice
from typing import Literal, NamedTuple

from dynamo.features.bucket_settings.rules.access_warnings import (
    find_ineffective_access,
    find_wider_access,
)
from dynamo.features.bucket_settings.rules.expiry_warnings import (
    find_earlier_deletions,
    find_ineffective_rules,
)
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
)
from dynamo.features.object_lock.rules import (
    DefaultRetention,
    default_retention,
)
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import (
    VERSIONING,
    supports_object_lock,
)
from dynamo.kernel.quorum.counting import majority
from dynamo.text.phrases import format_count
from dynamo.text.setting_changes import ChangeWarning

WARNINGS_PER_TOPIC_MAX = 20


class ReplicationDefaults(NamedTuple):
    """The cluster's values for a bucket that has none."""

    n: int = 3
    w: int | Literal["quorum"] = "quorum"


def list_warnings(
    name: str, old: BucketProperties | None, new: BucketProperties, defaults: ReplicationDefaults
) -> list[ChangeWarning]:
    """Return the warnings of a change. `old` is None for a new bucket, which has no files yet."""
    base = old or BucketProperties()
    topics = [
        _find_lock_changes(name, base, new),
        find_wider_access(name, base, new),
        _find_lower_redundancy(name, base, new, defaults),
    ]
    if old is not None:
        topics += [_find_lost_protection(name, old, new), find_earlier_deletions(name, old, new)]
    if any(base.document(entry) != new.document(entry) for entry in (LIFECYCLE, VERSIONING)):
        topics.append(find_ineffective_rules(name, new))
    known_warnings = set(find_ineffective_access(name, base))
    topics.append(w for w in find_ineffective_access(name, new) if w not in known_warnings)
    return _collect(*topics)


def list_contradictions(name: str, properties: BucketProperties) -> list[ChangeWarning]:
    """Return the warnings about settings that do not do what they suggest."""
    return _collect(
        find_ineffective_rules(name, properties), find_ineffective_access(name, properties)
    )


def _collect(*topics: Iterator[ChangeWarning]) -> list[ChangeWarning]:
    warnings = (warning for topic in topics for warning in islice(topic, WARNINGS_PER_TOPIC_MAX))
    return list(dict.fromkeys(warnings))


def _find_lower_redundancy(
    name: str, old: BucketProperties, new: BucketProperties, defaults: ReplicationDefaults
) -> Iterator[ChangeWarning]:
    old_n, old_w = _count_replicas(old, defaults)
    new_n, new_w = _count_replicas(new, defaults)
    if new_n < old_n:
        impact = "Fewer nodes may fail."
        if new_n == 1:
            impact = "Files are unreadable while their node is down, and are lost with its disk."
        replicas = format_count(new_n, "replica")
        message = f"Bucket {name} will keep {replicas} of each file instead of {old_n}. {impact}"
        yield ChangeWarning("lowers_redundancy", "n", message)
    if new_w < min(old_w, majority(new_n)):
        yield ChangeWarning(
            "lowers_redundancy",
            "w",
            f"Bucket {name} will acknowledge a write with {format_count(new_w, 'replica')} instead "
            f"of {old_w}. Reads may miss it, and fewer disk failures can lose it.",
        )


def _count_replicas(properties: BucketProperties, defaults: ReplicationDefaults) -> tuple[int, int]:
    n = properties.n or defaults.n
    w = properties.w or defaults.w
    return n, majority(n) if w == "quorum" else min(w, n)


def _find_lost_protection(
    name: str, old: BucketProperties, new: BucketProperties
) -> Iterator[ChangeWarning]:
    if old.conflicts != new.conflicts == "latest":
        message = (
            f"Files in {name} that have siblings keep only the newest one. Switching back does not "
            "restore the others."
        )
        yield ChangeWarning("deletes_sooner", "conflicts", message)
    if versioning_of(old) == "Enabled" != versioning_of(new):
        message = (
            f"New files in bucket {name} cannot be restored once they are replaced or deleted."
        )
        yield ChangeWarning("deletes_sooner", "versioning", message)
    if old.document(ENCRYPTION) and not new.document(ENCRYPTION):
        message = f"Bucket {name} will no longer encrypt new files by default."
        yield ChangeWarning("weakens_protection", "encryption", message)


def _find_lock_changes(
    name: str, old: BucketProperties, new: BucketProperties
) -> Iterator[ChangeWarning]:
    if supports_object_lock(new) and not supports_object_lock(old):
        message = f"Object lock and versioning can never be turned off in bucket {name}."
        yield ChangeWarning("irreversible", "locks", message)
    old_default = default_retention(old)
    new_default = default_retention(new)
    if new_default and new_default != old_default and new_default.mode == "COMPLIANCE":
        message = (
            "COMPLIANCE mode cannot be undone. Nobody, not even the admin, can delete a new "
            f"version in bucket {name} for {_describe_period(new_default)}, or shorten that period."
        )
        yield ChangeWarning("irreversible", "default_retention", message)
    if old_default and _is_weaker(new_default, old_default):
        message = (
            f"New files in bucket {name} will get {_describe_default(new_default)} instead of "
            f"{_describe_default(old_default)}."
        )
        yield ChangeWarning("weakens_protection", "default_retention", message)


def _is_weaker(new: DefaultRetention | None, old: DefaultRetention) -> bool:
    if new is None or old.mode == "COMPLIANCE" != new.mode:
        return True
    return new.can_end_before(old)


def _describe_default(retention: DefaultRetention | None) -> str:
    return f"{retention.mode} for {_describe_period(retention)}" if retention else "no retention"


def _describe_period(retention: DefaultRetention) -> str:
    return format_count(retention.count, "day" if retention.unit == "Days" else "year")
