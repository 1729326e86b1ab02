"""Describes the changes of a plan, with their old and new values."""

from __future__ import annotations

import json
from typing import Any

_UNSET_WORDS = {"public": "no", "max": "none", "keep_old": "always"}


def describe_change(name: str, old: Any, new: Any) -> str:
    """Describe a change. For a document, add a line for each removed or added rule."""
    if name not in ("cors", "lifecycle", "policy"):
        return f"{name} {_describe_value(name, old)} -> {_describe_value(name, new)}"
    old_rules, new_rules = (
        [json.dumps(rule, ensure_ascii=False) for rule in _list_rules(document)]
        for document in (old, new)
    )
    lines = [f"{'set' if new_rules else 'remove'} {name}"]
    for sign, rules, others in (("-", old_rules, {*new_rules}), ("+", new_rules, {*old_rules})):
        lines += [f"  {sign} {rule}" for rule in rules if rule not in others]
    return "\n".join(lines)


def _list_rules(document: Any) -> list[Any]:
    is_wrapped = isinstance(document, dict)
    return list(document.get("Rules", document.get("Statement")) if is_wrapped else document or ())


def _describe_value(name: str, value: Any) -> str:
    if value is None:
        return _UNSET_WORDS.get(name, "default")
    if isinstance(value, bool):
        return "on" if value else "off"
    if name == "keep_old":
        return f"{value['days']}d" + (f" and {value['kept']} versions" if value["kept"] else "")
    return f"{value}{ {'max': ' bytes', 'code_after': 's'}.get(name, '') }"
