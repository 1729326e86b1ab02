"""Describes the changes of a plan, with their old and new values."""

from collections.abc import Iterator
from typing import Any

from dynamo.cli.apply.rules.mappings import BLOCK_FLAGS
from dynamo.cli.apply.rules.state import Json
from dynamo.cli.apply.rules.steps import Change
from dynamo.features.object_lock.periods import format_default_retention
from dynamo.text.json_text import format_json

_UNSET_WORDS = {
    "public": "no",
    "keep_old": "always",
    "expires": "never",
    **dict.fromkeys(("n", "r", "w", "quorum", "code_after"), "default"),
}

_LIFECYCLE_VALUES = {
    "Days": ("expiry", "{} d"),
    "Date": ("expiry", "{:.10}"),
    "ExpiredObjectDeleteMarker": ("removal of delete markers", "{}"),
    "NoncurrentDays": ("expiry of old versions", "{} d"),
    "NewerNoncurrentVersions": ("old versions always kept", "{}"),
    "DaysAfterInitiation": ("expiry of incomplete uploads", "{} d"),
}
"""The label and the format of each value in the actions of a lifecycle rule."""


def describe_change(name: str, old: Any, new: Any) -> Change:
    """Describe a change. For a document, add a line for each rule that differs."""
    if name not in ("cors", "lifecycle", "policy"):
        return Change(f"{name} {_describe_value(name, old)} -> {_describe_value(name, new)}")
    old_rules, new_rules = (
        [format_json(rule) for rule in _list_rules(document)] for document in (old, new)
    )
    lines = []
    for sign, rules, others in (("-", old_rules, {*new_rules}), ("+", new_rules, {*old_rules})):
        lines += [f"  {sign} {rule}" for rule in rules if rule not in others]
    summary = tuple(_compare_lifecycles(old, new)) if name == "lifecycle" else None
    return Change(f"{'set' if new_rules else 'remove'} {name}", tuple(lines), summary)


def _compare_lifecycles(old: Json, new: Json) -> Iterator[str]:
    old_rules, new_rules = (
        {rule["ID"]: _summarize_rule(rule) for rule in document["Rules"]} for document in (old, new)
    )
    for rule_id in old_rules | new_rules:
        old_rule = old_rules.get(rule_id, {})
        new_rule = new_rules.get(rule_id, {})
        if old_rule == new_rule:
            continue
        scopes = dict.fromkeys(rule.pop("scope") for rule in (old_rule, new_rule) if rule)
        values = []
        for label in old_rule | new_rule:
            texts = dict.fromkeys(rule.get(label, "none") for rule in (old_rule, new_rule))
            values.append(f"{label} {' -> '.join(texts)}")
        yield f"  rule {rule_id} ({' -> '.join(scopes)}): {', '.join(values)}"


def _summarize_rule(rule: Json) -> dict[str, str]:
    conditions = rule.get("Filter", {"Prefix": rule.get("Prefix")})
    conditions = {name: value for name, value in conditions.items() if value not in ("", None)}
    scope = format_json(conditions) if conditions else "all files"
    if "Prefix" in conditions:
        scope = f"prefix {format_json(conditions['Prefix'])}"
    summary = {"scope": scope if rule["Status"] == "Enabled" else f"{scope}, disabled"}
    for action in (action for action in rule.values() if isinstance(action, dict)):
        for name, (label, template) in _LIFECYCLE_VALUES.items():
            if name in action:
                summary[label] = template.format(_describe_value(name, action[name]))
    return summary


def _list_rules(document: Any) -> list[Any]:
    is_wrapped = isinstance(document, dict)
    return list(document.get("Rules", document.get("Statement")) if is_wrapped else document or ())


def _describe_value(name: str, value: Any) -> str:
    if value in (None, {}):
        return _UNSET_WORDS.get(name, "none")
    if isinstance(value, bool):
        return "on" if value else "off"
    if name == "keep_old":
        return f"{value['days']}d" + (f" and {value['kept']} versions" if value["kept"] else "")
    if name == "default_retention":
        return format_default_retention(value)
    if name == "public_access_block":
        labels = [label for label, flag in BLOCK_FLAGS.items() if value[flag]]
        return "on" if all(value.values()) else ", ".join(labels) or "off"
    if isinstance(value, dict):
        return format_json(value)
    return f"{value}{ {'max': ' bytes', 'code_after': 's'}.get(name, '') }"
