"""Chooses bucket settings that are safe for the files of two clusters.

`dynamo.kernel.model.formats.settings` declares the rule of each setting. One that is *withheld*
gets its default, which deletes, shares and sends nothing.
"""

import json
from collections.abc import Callable, Mapping
from enum import Enum
from functools import partial
from typing import Any

from msgspec.structs import asdict, replace

from dynamo.api.model import SettingValue
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.settings import BOOKKEEPING, SETTINGS
from dynamo.kernel.model.formats.versions import LOCK, LOCK_WITHOUT_DEFAULT, VERSIONING

Settings = Mapping[str, SettingValue]

HARMLESS = frozenset(name for name in SETTINGS if SETTINGS[name].merge == "older silently")
"""The settings that affect no stored file. The older cluster's stay, and are not reported."""

LEAST_VALUES = {VERSIONING: "Suspended", LOCK: LOCK_WITHOUT_DEFAULT, "code": "off"}
"""What replaces the settings that cannot be removed, because stored files depend on them."""

_OF_CREATION = frozenset(("conflicts", "quorum", "owner"))
"""The settings that depend only on the API and the key with which a bucket was created."""

PROPERTY_DEFAULTS = {
    name: default
    for name, default in asdict(BucketProperties()).items()
    if name not in ("entry", "documents")
}


class Terms(Enum):
    """Why two clusters merge. A value is stored in the record of the merge, and has 8 bytes."""

    UNION = b""
    """The settings of neither cluster overrule those of the other."""

    REPLACEMENT = b"replaces"
    """The interim cluster has formed in place of the established one."""

    BLANK = b"is blank"
    """The interim cluster has only automatic state, which may stem from another configuration."""

    CONSENT = b"consents"
    """An operator has chosen the established cluster's settings and credentials."""


def is_configured(bucket: Bucket) -> bool:
    """Return True if a bucket has a setting that a plain creation does not give it."""
    return not read_settings(bucket.properties).keys() <= _OF_CREATION


def read_settings(properties: BucketProperties) -> dict[str, SettingValue]:
    """Return the settings that do not have their default."""
    return {
        name: value
        for name, default in PROPERTY_DEFAULTS.items()
        if (value := getattr(properties, name)) != default
    } | {
        document.name: document.text
        for document in properties.documents
        if document.text and document.name not in BOOKKEEPING
    }


def write_settings(bucket: Bucket, settings: Settings, stamp: int) -> Bucket:
    """Return a state in which these settings were changed at `stamp`."""
    values = {
        name: default if settings[name] is None else settings[name]
        for name, default in PROPERTY_DEFAULTS.items()
        if name in settings
    }
    texts = {name: str(text or "") for name, text in settings.items() if name not in values}
    properties = replace(bucket.properties, **values).with_documents(stamp, texts)
    return replace(bucket, stamp=stamp if values else bucket.stamp, properties=properties)


def stamp_of_setting(bucket: Bucket, name: str) -> int:
    if name in PROPERTY_DEFAULTS:
        return bucket.stamp
    return next((doc.stamp for doc in bucket.properties.documents if doc.name == name), 0)


def list_differing(first: Settings, second: Settings) -> list[str]:
    return sorted(name for name in {*first, *second} if first.get(name) != second.get(name))


def choose_safe_value(
    name: str, older: SettingValue, younger: SettingValue, default_n: int
) -> SettingValue:
    """Return the value of a setting that harms the files of neither cluster."""
    if older == younger:
        return older
    rule = SETTINGS[name].merge if name in SETTINGS else "withhold"
    if rule == "withhold":
        return None
    if rule == "either":
        return older or younger
    if rule != "combine":
        return older
    if name == "n":
        return max(older, younger, key=lambda n: n or default_n)
    return _COMBINERS[name](older, younger)


def list_lasting_settings(kept: Settings, replaced: Settings) -> dict[str, SettingValue]:
    """Return the changes to `kept` that the files of a bucket with other settings need."""
    values: dict[str, SettingValue] = {
        name: LEAST_VALUES[name] for name in (LEAST_VALUES.keys() & replaced) - kept.keys()
    }
    return values | {VERSIONING: "Enabled"} if LOCK in values else values


def has_new_allow(old_policy: str, new_policy: str) -> bool:
    """Return True if a policy has a statement that the old one lacks, and that is no Deny."""
    old, new = (_list_statements(_decode_object(text)) for text in (old_policy, new_policy))
    return any(s not in old and s.get("Effect") != "Deny" for s in new)


def _prefer(safest: str, older: SettingValue, younger: SettingValue) -> SettingValue:
    return safest if younger == safest else older or younger


def _keep_stricter_quorum(older: SettingValue, younger: SettingValue) -> SettingValue:
    return max(older, younger, key=("sloppy", None, "strict").index)


def _keep_lock_enabled(older: SettingValue, younger: SettingValue) -> SettingValue:
    """Keep existing locks. The younger default retention would lock the older cluster's files."""
    return older or LOCK_WITHOUT_DEFAULT


def _join_blocks(older: str | None, younger: str | None) -> SettingValue:
    first, second = map(_decode_object, (older, younger))
    flags = {name: bool(first.get(name) or second.get(name)) for name in first | second}
    return json.dumps(flags, separators=(",", ":"))


def _intersect_policies(older: str | None, younger: str | None) -> SettingValue:
    """Keep every Deny, and the statements that both policies have."""
    policies = [_decode_object(older), _decode_object(younger)]
    first, second = map(_list_statements, policies)
    # The version decides whether `${...}` is a variable, so it is part of what a statement means.
    versions = {policy.get("Version", "2008-10-17") for policy in policies}
    shared = second if len(versions) == 1 else []
    statements = [s for s in first if s.get("Effect") == "Deny" or s in shared]
    statements += [s for s in second if s.get("Effect") == "Deny" and s not in first]
    if not statements:
        return None
    if statements == first:
        return older
    return json.dumps({"Version": max(versions), "Statement": statements})


def _decode_object(text: str | None) -> dict[str, Any]:
    try:
        return dict(json.loads(text or "{}"))
    except TypeError, ValueError:
        return {}  # A damaged document must not block the merge.


def _list_statements(policy: dict[str, Any]) -> list[dict[str, Any]]:
    statements = policy.get("Statement", [])
    return statements if isinstance(statements, list) else [statements]


_COMBINERS: Mapping[str, Callable[[Any, Any], SettingValue]] = {
    "quorum": _keep_stricter_quorum,
    VERSIONING: partial(_prefer, "Enabled"),
    LOCK: _keep_lock_enabled,
    "ownership": partial(_prefer, "BucketOwnerEnforced"),
    "public-access": _join_blocks,
    "policy": _intersect_policies,
}
