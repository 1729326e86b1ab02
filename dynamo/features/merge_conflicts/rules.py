"""Describes a merge conflict, and derives the settings that settle it."""

from __future__ import annotations

from shlex import quote
from typing import Literal

from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.feed.rules.subscriptions import REPLICATION
from dynamo.features.mirrors.rules.configuration import mirrors_of, replace_mirrors
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.settings import CONFLICT, label_of
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING
from dynamo.kernel.model.merge_conflicts import (
    GRANTS,
    SettingDifference,
    encode_settled,
    list_open_differences,
    read_conflict,
)
from dynamo.kernel.model.merged_settings import LEAST_VALUES, Settings, Value
from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.text.timestamps import timestamp

Choice = Literal["older", "younger", "current"]

_QUOTED = ("n", "r", "w", "conflicts", "quorum", "public", "max_bytes", VERSIONING, LOCK)
"""The settings whose values are short, and name no key or file."""


def choose_settings(properties: BucketProperties, choice: Choice, now_ms: int) -> Settings:
    """Return the changes that end a bucket's conflict."""
    if (conflict := read_conflict(properties)) is None:
        return {}
    changes: dict[str, Value] = {CONFLICT: encode_settled(conflict)}
    for difference in list_open_differences(properties):
        name = difference.setting
        value = getattr(difference, choice)
        if name == REPLICATION and value and value != difference.current:
            # No changes were logged while the mirrors were withheld, so they start with a scan.
            mirrors = mirrors_of(BucketProperties().with_documents(0, {name: value}))
            changes |= replace_mirrors(properties, mirrors, now_ms)
        elif name != GRANTS:
            changes[name] = value or (difference.current and LEAST_VALUES.get(name))
    return changes


def describe_conflict(bucket: Bucket) -> Problem | None:
    conflict = read_conflict(bucket.properties)
    if conflict is None or not (differences := list_open_differences(bucket.properties)):
        return None
    older_time, younger_time = map(timestamp, conflict.created_ms)
    return Problem(
        "merge_conflict",
        "note" if all(map(_is_minor, differences)) else "warn",
        bucket.name,
        f"Two clusters have merged, and their settings of bucket {bucket.name!r} differ: "
        f"{'; '.join(map(_describe_difference, differences))}.",
        "Until you choose, the bucket has settings that are safe for the files of both. Rules that "
        "are now unset expire, publish and send nothing. Your choice applies to all its files.",
        (
            Remedy("Compare the settings.", _format_command(bucket.name)),
            Remedy(
                f"Apply those of the older cluster, which created the bucket at {older_time}.",
                _format_command(bucket.name, "--keep older"),
            ),
            Remedy(
                f"Or apply those of the younger one, which created it at {younger_time}.",
                _format_command(bucket.name, "--keep younger"),
            ),
            Remedy("Or keep the current ones.", _format_command(bucket.name, "--keep current")),
        ),
    )


def _is_minor(difference: SettingDifference) -> bool:
    """Return True if the merge has dropped nothing, and has added no Deny or retention."""
    if difference.setting in (POLICY, LOCK) and difference.current != LEAST_VALUES[LOCK]:
        return False
    return difference.younger is None and difference.current == difference.older


def _describe_difference(difference: SettingDifference) -> str:
    name = difference.setting
    values = (difference.older, difference.younger, difference.current)
    labels: dict[Value, str] = {}
    if name not in _QUOTED:
        labels[difference.current] = "combined"
        labels[difference.younger] = "set differently" if difference.older else "set"
        labels[difference.older] = "set"
    labels[None] = "siblings" if name == "conflicts" else "unset"
    older, younger, current = (labels.get(value, value) for value in values)
    return f"{label_of(name)} (older: {older}, younger: {younger}, now: {current})"


def _format_command(bucket: str, *options: str) -> str:
    words = (*options, "--", quote(bucket)) if bucket.startswith("-") else (quote(bucket), *options)
    return " ".join(("dynamo bucket settle", *words))
