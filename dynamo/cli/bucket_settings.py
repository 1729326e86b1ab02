"""Describes a bucket's effective settings, for `dynamo bucket show`."""

import json
from collections.abc import Iterator, Sequence

from msgspec import UNSET, to_builtins

from dynamo.api.buckets import AnonymousAccess, CountedBucketJson
from dynamo.api.settings import CorsRule, Settings
from dynamo.cli.version_retention import list_earlier_expiries
from dynamo.features.object_lock.periods import format_period
from dynamo.text.bucket_kinds import S3_PROPERTIES
from dynamo.text.json_text import format_json
from dynamo.text.phrases import render_size

Row = tuple[str, str]


def describe_settings(bucket: CountedBucketJson, settings: Settings) -> Iterator[Row]:
    """Yield (label, value) pairs. `settings` has only those that the client may read."""
    effective = settings.replication or bucket
    values = {"conflicts": bucket.conflicts, "quorum": effective.quorum}
    if bucket.conflicts == "siblings" or effective.quorum:
        yield "kind", "S3" if values == S3_PROPERTIES else "REST"
    yield "n", _describe_value(bucket.n, effective.n)
    yield "r", _describe_value(bucket.r, effective.r)
    yield "w", _describe_value(bucket.w, effective.w)
    yield "conflicts", bucket.conflicts
    yield "quorum", _describe_value(bucket.quorum, effective.quorum)
    yield "public", bucket.public or "no"
    if bucket.anonymous_access is not UNSET:
        yield "without a key", _describe_anonymous_access(bucket.anonymous_access)
    yield "max", "none" if bucket.max_bytes is None else render_size(bucket.max_bytes)
    if settings.versioning is not UNSET:
        yield "versioning", settings.versioning
    if settings.old_versions is not UNSET:
        yield "keep-old", _describe_retention(settings)
        yield from _list_rows("lifecycle", _describe_lifecycle(settings))
    if settings.cors is not UNSET:
        yield from _list_rows("cors", [describe_cors_rule(rule) for rule in settings.cors])
    yield from _describe_protection(settings)


def _describe_value(configured: int | str | None, effective: int | str | None) -> str:
    if effective == configured:
        return str(effective or "default")
    return f"{effective} ({configured or 'default'})"


def _describe_anonymous_access(access: AnonymousAccess | None) -> str:
    if access is None:
        return "everything, because access control is off"
    if access.summary:
        return f"anyone can {access.summary}"
    return "nothing, unless a file has its own public ACL" if access.file_acls else "nothing"


def _list_rows(label: str, values: Sequence[str]) -> Iterator[Row]:
    for index, value in enumerate(values or ["none"]):
        yield "" if index else label, value


def _describe_retention(settings: Settings) -> str:
    retention = settings.old_versions or None
    if list_earlier_expiries(settings, retention.days if retention else None):
        return "see lifecycle"
    if retention is None:
        return "always"
    count = retention.kept
    return f"{retention.days}d" + (f", and the newest {count} always" if count else "")


def _describe_lifecycle(settings: Settings) -> list[str]:
    if settings.lifecycle is not UNSET:
        return [format_json(rule) for rule in settings.lifecycle["Rules"]]
    expiries = [f"expire {rule.prefix}* after {rule.days}d" for rule in settings.expiry or ()]
    return expiries + [f"rule {rule_id}" for rule_id in settings.other_rules or ()]


def describe_cors_rule(rule: CorsRule) -> str:
    clauses = [f"{', '.join(rule.methods)} from {', '.join(rule.origins)}"]
    lists = {"headers": rule.headers, "exposed": rule.exposed}
    clauses += [f"{name} {', '.join(values)}" for name, values in lists.items() if values]
    if rule.max_age_s is not None:
        clauses.append(f"max age {rule.max_age_s}s")
    return "; ".join(clauses)


def _describe_protection(settings: Settings) -> Iterator[Row]:
    if settings.policy is not UNSET:
        statements = json.loads(settings.policy or "{}").get("Statement", [])
        statements = statements if isinstance(statements, list) else [statements]
        yield from _list_rows("policy", [format_json(s) for s in statements])
    if settings.public_blocked:
        yield "public access", "a public policy is blocked"
    elif settings.public_by_policy:
        yield "public access", "allowed by the policy or an ACL"
    if settings.encryption is not UNSET:
        yield "encryption", "on" if settings.encryption else "off"
    if settings.locks is not UNSET:
        yield "object lock", _describe_lock(settings)
    if settings.website is not UNSET:
        yield "website", format_json(to_builtins(settings.website)) if settings.website else "off"


def _describe_lock(settings: Settings) -> str:
    lock = "on" if settings.locks else "off"
    if default := settings.default_retention:
        lock += f", by default {default.mode} for {format_period(to_builtins(default))}"
    return lock
