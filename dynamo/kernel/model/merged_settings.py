"""Chooses bucket settings that are safe for the files of two clusters.

A setting is a property or a configuration document. If the clusters disagree about one that has no
rule here, it is *withheld*: it gets its default, which deletes, shares and sends nothing. A new
setting needs a rule only if its absence can harm a file.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from msgspec.structs import asdict, replace

from dynamo.kernel.model.bucket import CLOSING, DELETION, Bucket, BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING

Value = str | int | None
"""The value of a setting. None stands for its default."""

Settings = Mapping[str, Value]

IMPORTS = "imports"
"""The configuration entry that lists the former bucket ids whose files belong to this bucket."""

CONFLICT = "merge-conflict"
"""The configuration entry that records in which settings two merged buckets differed."""

HARMLESS = frozenset(("tags", "transition size"))
"""The settings that affect no stored file. The older cluster's stay, and are not reported."""

_BOOKKEEPING = (CLOSING, DELETION, IMPORTS, CONFLICT, "listened", "restored", "restoring")

PROPERTY_DEFAULTS = {
    name: default
    for name, default in asdict(BucketProperties()).items()
    if name not in ("entry", "documents")
}


def read_settings(properties: BucketProperties) -> dict[str, Value]:
    """Return the settings that do not have their default."""
    return {
        name: value
        for name, default in PROPERTY_DEFAULTS.items()
        if (value := getattr(properties, name)) != default
    } | {
        document.name: document.text
        for document in properties.documents
        if document.text and document.name not in _BOOKKEEPING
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


def choose_safe_value(name: str, older: Value, younger: Value, default_n: int) -> Value:
    """Return the value of a setting that harms the files of neither cluster."""
    if older == younger:
        return older
    if name == "n":
        return max(older, younger, key=lambda n: n or default_n)
    return _RULES[name](older, younger) if name in _RULES else None


def _keep_older(older: Value, younger: Value) -> Value:
    return older


def _keep_either(older: Value, younger: Value) -> Value:
    return older or younger


def _prefer(safest: str, older: Value, younger: Value) -> Value:
    return safest if younger == safest else older or younger


def _keep_stricter_quorum(older: Value, younger: Value) -> Value:
    return max(older, younger, key=("sloppy", None, "strict").index)


def _keep_longer_lock(older: str | None, younger: str | None) -> Value:
    return max(filter(None, (older, younger)), key=_rank_lock)


def _rank_lock(text: str) -> tuple[bool, int]:
    match text.split():
        case [mode, unit, count]:
            return mode == "COMPLIANCE", int(count) * (365 if unit == "Years" else 1)
    return False, 0


def _join_blocks(older: str | None, younger: str | None) -> Value:
    first, second = map(_decode_object, (older, younger))
    flags = {name: bool(first.get(name) or second.get(name)) for name in first | second}
    return json.dumps(flags, separators=(",", ":"))


def _intersect_policies(older: str | None, younger: str | None) -> Value:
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
    except (TypeError, ValueError):
        return {}  # A damaged document must not block the merge.


def _list_statements(policy: dict[str, Any]) -> list[dict[str, Any]]:
    statements = policy.get("Statement", [])
    return statements if isinstance(statements, list) else [statements]


_RULES: Mapping[str, Callable[[Any, Any], Value]] = {
    **dict.fromkeys((*HARMLESS, "max_bytes", "r", "w", "owner", "cors"), _keep_older),
    **dict.fromkeys((ENCRYPTION, "blocked encryption", "mfa delete", "code"), _keep_either),
    "quorum": _keep_stricter_quorum,
    VERSIONING: partial(_prefer, "Enabled"),
    LOCK: _keep_longer_lock,
    "ownership": partial(_prefer, "BucketOwnerEnforced"),
    "public-access": _join_blocks,
    "policy": _intersect_policies,
}
