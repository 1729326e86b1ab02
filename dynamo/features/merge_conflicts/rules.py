"""Describes a merge conflict, and derives the settings that settle it."""

from collections.abc import Sequence
from shlex import quote
from typing import get_args

import msgspec

from dynamo.api.merging import Choice
from dynamo.api.model import SettingDifference, SettingValue
from dynamo.api.problems import Remedy
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.access.rules.entries import Right, parse_grant_entry_name
from dynamo.features.access.rules.grant_review import is_raw_prefix
from dynamo.features.feed.rules.subscriptions import REPLICATION
from dynamo.features.mirrors.rules.configuration import mirrors_of, replace_mirrors
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import permissions_prefix
from dynamo.kernel.model.formats.settings import CONFLICT, label_of
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING
from dynamo.kernel.model.merging.merge_conflicts import (
    GRANTS,
    encode_settled,
    list_open_differences,
    read_conflict,
)
from dynamo.kernel.model.merging.merged_settings import LEAST_VALUES, Settings
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_names
from dynamo.text.timestamps import timestamp

_QUOTED = ("n", "r", "w", "conflicts", "quorum", "public", "max_bytes", VERSIONING, LOCK)
"""The settings whose values are short, and name no key or file."""


def choose_settings(properties: BucketProperties, choice: Choice, now_ms: int) -> Settings:
    """Return the changes that end a bucket's conflict."""
    if (conflict := read_conflict(properties)) is None:
        return {}
    changes: dict[str, SettingValue] = {CONFLICT: encode_settled(conflict)}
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


def decode_grants(bucket: Bucket, value: SettingValue) -> list[Right]:
    """Return the grants in a value of the difference `GRANTS`."""
    prefix = permissions_prefix(bucket.bucket_id)
    grants = msgspec.json.decode(str(value or "[]"), type=list[str])
    return list(filter(None, (parse_grant_entry_name(prefix + grant) for grant in grants)))


def describe_conflict(bucket: Bucket) -> Problem | None:
    conflict = read_conflict(bucket.properties)
    if conflict is None or not (differences := list_open_differences(bucket.properties)):
        return None
    description = (
        f"Two clusters have merged, and their settings of bucket {bucket.name!r} differ: "
        f"{'; '.join(map(_describe_difference, differences))}."
    )
    grants = next((d for d in differences if d.setting == GRANTS), None)
    older, younger, current = (
        decode_grants(bucket, getattr(grants, choice, None)) for choice in get_args(Choice)
    )
    remedies = [Remedy("Compare the settings.", _format_command(bucket.name))]
    if lost := [right for right in younger if right not in current]:
        description += f" The merge has revoked {_describe_grants(lost)}."
        remedies.append(_offer_grant(lost[0], bucket.name))
    times = [f"which created the bucket at {timestamp(ms)}" for ms in conflict.created_ms]
    choices = [
        ("older", f"Apply the settings of the older cluster, {times[0]}.", younger),
        ("younger", f"Apply the settings of the younger cluster, {times[1]}.", older),
    ]
    for choice, text, dropped in sorted(choices, key=lambda choice: bool(choice[2])):
        loss = f" This drops {_describe_grants(dropped)}." if dropped else ""
        remedies.append(Remedy(text + loss, _format_command(bucket.name, f"--keep {choice}")))
    keep = Remedy("Keep the current settings.", _format_command(bucket.name, "--keep current"))
    remedies.insert(-2 if older and younger else len(remedies), keep)
    return Problem(
        "merge_conflict",
        "note" if all(map(_is_minor, differences)) else "warn",
        bucket.name,
        description,
        "Until you choose, the bucket has settings that are safe for the files of both. Rules that "
        "are now unset expire, publish and send nothing. Your choice applies to all its files.",
        tuple(remedies),
    )


def describe_lost_grants(rights: Sequence[Right]) -> Problem:
    """Report grants for all buckets that a merge has revoked."""
    return Problem(
        "merge_revoked_grants",
        "note",
        "",
        f"Two clusters have merged, which has revoked {_describe_grants(rights)} for all buckets.",
        "These grants would have opened the files of the other cluster.",
        (
            _offer_grant(rights[0], "*"),
            Remedy("Or revoke the key.", f"dynamo key rm {quote(rights[0].key_id)}"),
        ),
    )


def _describe_grants(rights: Sequence[Right]) -> str:
    return format_names(
        f"the {right.right} grant of {right.key_id!r}"
        + (f" on {right.prefix!r}" if right.prefix else "")
        for right in rights
    )


def _offer_grant(right: Right, bucket: str) -> Remedy:
    scope = f"{bucket}/{right.prefix}" if right.prefix else bucket
    text = "Give back each grant that a client needs. It then covers the files of both clusters."
    if is_raw_prefix(right.prefix):
        scope += "/"
        text += " If this one was not meant for a folder, omit the slash and add --raw-prefix."
    return Remedy(text, f"dynamo key allow {quote(right.key_id)} --{right.right} {quote(scope)}")


def _is_minor(difference: SettingDifference) -> bool:
    """Return True if the merge has dropped nothing, and has added no Deny or retention."""
    if difference.setting in (POLICY, LOCK) and difference.current != LEAST_VALUES[LOCK]:
        return False
    return difference.younger is None and difference.current == difference.older


def _describe_difference(difference: SettingDifference) -> str:
    name = difference.setting
    values = (difference.older, difference.younger, difference.current)
    labels: dict[SettingValue, str] = {}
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
