"""Describes a bucket's effective settings, for `dynamo bucket show`."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dynamo.cli.version_retention import list_earlier_expiries
from dynamo.text.bucket_kinds import S3_PROPERTIES
from dynamo.text.json_text import format_json
from dynamo.text.phrases import format_count, render_size

Json = Mapping[str, Any]
Row = tuple[str, str]


def describe_settings(bucket: Json, settings: Json) -> Iterator[Row]:
    """Yield (label, value) pairs. `settings` has only those that the client may read."""
    replication = settings.get("replication", {})
    effective_values = {**bucket, **replication}
    if effective_values["conflicts"] == "siblings" or effective_values["quorum"]:
        is_s3 = all(effective_values[name] == value for name, value in S3_PROPERTIES.items())
        yield "kind", "S3" if is_s3 else "REST"
    for name in ("n", "r", "w", "conflicts", "quorum"):
        configured = bucket.get(name) or "default"
        effective = replication.get(name, configured)
        yield name, str(effective) if effective == configured else f"{effective} ({configured})"
    yield "public", bucket.get("public") or "no"
    if "anonymous_access" in bucket:
        yield "without a key", _describe_anonymous_access(bucket["anonymous_access"])
    yield "max", "none" if bucket.get("max_bytes") is None else render_size(bucket["max_bytes"])
    if "versioning" in settings:
        yield "versioning", settings["versioning"]
    if "old_versions" in settings:
        yield "keep-old", _describe_retention(settings)
        yield from _list_rows("lifecycle", _describe_lifecycle(settings))
    if "cors" in settings:
        yield from _list_rows("cors", [describe_cors_rule(rule) for rule in settings["cors"]])
    yield from _describe_protection(settings)


def _describe_anonymous_access(access: Json | None) -> str:
    if access is None:
        return "everything, because access control is off"
    if access["summary"]:
        return f"anyone can {access['summary']}"
    return "nothing, unless a file has its own public ACL" if access["file_acls"] else "nothing"


def _list_rows(label: str, values: Sequence[str]) -> Iterator[Row]:
    for index, value in enumerate(values or ["none"]):
        yield "" if index else label, value


def _describe_retention(settings: Json) -> str:
    retention = settings["old_versions"]
    if list_earlier_expiries(settings, retention):
        return "see lifecycle"
    if retention is None:
        return "always"
    count = retention["kept"]
    return f"{retention['days']}d" + (f", and the newest {count} always" if count else "")


def _describe_lifecycle(settings: Json) -> list[str]:
    if "lifecycle" in settings:
        return [format_json(rule) for rule in settings["lifecycle"]["Rules"]]
    expiries = [f"expire {rule['prefix']}* after {rule['days']}d" for rule in settings["expiry"]]
    return expiries + [f"rule {rule_id}" for rule_id in settings["other_rules"]]


def describe_cors_rule(rule: Json) -> str:
    clauses = [f"{', '.join(rule['methods'])} from {', '.join(rule['origins'])}"]
    clauses += [
        f"{name} {', '.join(rule[name])}" for name in ("headers", "exposed") if name in rule
    ]
    if "max_age_s" in rule:
        clauses.append(f"max age {rule['max_age_s']}s")
    return "; ".join(clauses)


def _describe_protection(settings: Json) -> Iterator[Row]:
    if "policy" in settings:
        statements = json.loads(settings["policy"] or "{}").get("Statement", [])
        statements = statements if isinstance(statements, list) else [statements]
        yield from _list_rows("policy", [format_json(s) for s in statements])
    if settings.get("public_blocked"):
        yield "public access", "a public policy is blocked"
    elif settings.get("public_by_policy"):
        yield "public access", "allowed by the policy or an ACL"
    if "encryption" in settings:
        yield "encryption", "on" if settings["encryption"] else "off"
    if "locks" in settings:
        yield "object lock", _describe_lock(settings)
    if "website" in settings:
        yield "website", format_json(settings["website"]) if settings["website"] else "off"


def _describe_lock(settings: Json) -> str:
    lock = "on" if settings["locks"] else "off"
    if default := settings.get("default_retention"):
        unit = "day" if default["days"] else "year"
        lock += f", by default {default['mode']} for {format_count(default[unit + 's'], unit)}"
    return lock
