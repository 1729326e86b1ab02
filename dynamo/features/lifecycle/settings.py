"""The simplified view of lifecycle rules in `/v1/buckets/{bucket}/settings`.

Rules that `expiry` and `old_versions` cannot express are preserved and listed as `other_rules`.
"""

import re
from collections.abc import Sequence
from itertools import count
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from dynamo.api.settings import Expiry, ExpiryRule, KeptVersions, NewExpiry, NewOldVersions
from dynamo.errors import BadRequest
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    RULES_MAX,
    Filter,
    LifecycleRule,
    decode_rules,
    encode_rules,
)
from dynamo.kernel.model.bucket import BucketProperties

_XML_TEXT = re.compile(r"[^\x00-\x08\x0b\x0c\x0e-\x1f]*")


def describe_rules(
    properties: BucketProperties,
) -> tuple[KeptVersions | None, list[ExpiryRule], list[str]]:
    """Return the `old_versions`, the `expiry` and the `other_rules` of a bucket."""
    rules = decode_rules(properties.document(LIFECYCLE))
    noncurrent_rule = _find_noncurrent_rule(rules)
    old_versions = None
    expiry = []
    other_ids = []
    for rule in rules:
        if rule is noncurrent_rule:
            old_versions = KeptVersions(rule.noncurrent_days, rule.noncurrent_kept)
        elif _is_simple_expiry_rule(rule):
            expiry.append(ExpiryRule(rule.days or 0, rule.filter.prefix or ""))
        else:
            other_ids.append(rule.id)
    return old_versions, expiry, other_ids


def change_rules(
    properties: BucketProperties,
    old_versions: NewOldVersions | UnsetType | None,
    expiry: NewExpiry | UnsetType,
) -> dict[str, str]:
    """Return the updated lifecycle entry of the bucket configuration. Raises `BadRequest`."""
    rules = list(decode_rules(properties.document(LIFECYCLE)))
    if old_versions is not UNSET:
        previous_rule = _find_noncurrent_rule(rules)
        position = len(rules) if previous_rule is None else rules.index(previous_rule)
        rules = [rule for rule in rules if rule is not previous_rule]
        if old_versions is not None:
            days = old_versions.days
            keep_count = old_versions.kept
            base_rule = previous_rule or _new_rule("old-versions", rules, "", removes_markers=True)
            new_rule = msgspec.structs.replace(
                base_rule, noncurrent_days=days, noncurrent_kept=keep_count
            )
            rules.insert(position, new_rule)
    if expiry is not UNSET:
        _check_rule_count(expiry)
        if not _XML_TEXT.fullmatch("".join(expiry_rule.prefix for expiry_rule in expiry)):
            message = "A prefix has a control character, which S3 clients could not read."
            raise BadRequest("bad_settings", message)
        rules = [
            rule for rule in rules if not _is_simple_expiry_rule(rule) or _expiry_of(rule) in expiry
        ]
        existing_expiries = [_expiry_of(rule) for rule in rules if _is_simple_expiry_rule(rule)]
        for expiry_rule in expiry:
            if expiry_rule not in existing_expiries:
                rules.append(_new_rule("expiry", rules, expiry_rule.prefix, days=expiry_rule.days))
    _check_rule_count(rules)
    return {LIFECYCLE: encode_rules(rules) if rules else ""}


def _check_rule_count(rules: Sequence[object]) -> None:
    if len(rules) > RULES_MAX:
        raise BadRequest("bad_settings", f"A bucket has at most {RULES_MAX} rules.")


def _new_rule(
    name: str, rules: Sequence[LifecycleRule], prefix: str, **actions: Any
) -> LifecycleRule:
    """Return a rule with an id that none of `rules` has."""
    used_ids = {rule.id for rule in rules}
    rule_id = next(f"{name}-{number}" for number in count(1) if f"{name}-{number}" not in used_ids)
    return LifecycleRule(rule_id, True, Filter(prefix=prefix), **actions)


def _has_only_actions(rule: LifecycleRule, *fields: str) -> bool:
    """Return True if a rule is enabled, filters only by prefix, and sets only `fields`."""
    prefix_filter = Filter(prefix=rule.filter.prefix, form=rule.filter.form)
    return rule == LifecycleRule(
        rule.id, True, prefix_filter, **{field: getattr(rule, field) for field in fields}
    )


def _is_simple_expiry_rule(rule: LifecycleRule) -> bool:
    return rule.days is not None and _has_only_actions(rule, "days")


def _expiry_of(rule: LifecycleRule) -> Expiry:
    return Expiry(rule.days or 0, rule.filter.prefix or "")


def _find_noncurrent_rule(rules: Sequence[LifecycleRule]) -> LifecycleRule | None:
    """Return the first bucket-wide rule that only expires noncurrent versions."""
    fields = ("noncurrent_days", "noncurrent_kept", "removes_markers")
    candidates = (rule for rule in rules if rule.noncurrent_days and not rule.filter.prefix)
    return next((rule for rule in candidates if _has_only_actions(rule, *fields)), None)
