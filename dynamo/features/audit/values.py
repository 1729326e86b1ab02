"""Limits the size of the values in an entry, so that a few changes cannot fill the log."""

from collections.abc import Sequence
from typing import Any

import msgspec

from dynamo.text.setting_changes import ChangeWarning, SettingChange

CHANGES_BYTES_MAX = 8000
CHANGES_MAX = 24
LEVELS_MAX = 10
WARNINGS_MAX = 5
WARNING_BYTES_MAX = 400

_encode = msgspec.json.encode


def shorten_changes(changes: Sequence[SettingChange]) -> tuple[SettingChange, ...]:
    """Return the changes as JSON values. Small ones leave their space to the large ones."""
    if len(changes) > CHANGES_MAX:
        excess = SettingChange("other changes", None, len(changes) - CHANGES_MAX)
        changes = [*changes[:CHANGES_MAX], excess]
    results = [SettingChange(c.setting, _to_portable(c.old), _to_portable(c.new)) for c in changes]
    free_bytes = CHANGES_BYTES_MAX
    indexes = sorted(range(len(results)), key=lambda index: len(_encode(results[index])))
    for rank, index in enumerate(indexes):
        results[index] = _shorten(results[index], max(free_bytes, 0) // (len(results) - rank))
        free_bytes -= len(_encode(results[index]))
    return tuple(results)


def shorten_warnings(warnings: Sequence[ChangeWarning]) -> tuple[str, ...]:
    return tuple(_truncate(w.message.encode(), WARNING_BYTES_MAX) for w in warnings[:WARNINGS_MAX])


def _to_portable(value: Any, levels: int = LEVELS_MAX) -> Any:
    """Replace what a peer message cannot carry, because one such entry would fail every search."""
    if not levels:
        return "…"
    if isinstance(value, msgspec.Struct):
        value = msgspec.to_builtins(value)
    if isinstance(value, dict):
        return {name: _to_portable(item, levels - 1) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_to_portable(item, levels - 1) for item in value]
    return str(value) if isinstance(value, int) and abs(value) >= 1 << 63 else value


def _shorten(change: SettingChange, bytes_max: int) -> SettingChange:
    if len(_encode(change)) <= bytes_max:
        return change
    values = _omit_shared(change.old, change.new), _omit_shared(change.new, change.old)
    # In a string, escapes can double the size of JSON.
    old, new = (
        _truncate(data, bytes_max // 4) if len(data := _encode(value)) > bytes_max // 2 else value
        for value in values
    )
    return SettingChange(change.setting, old, new)


def _omit_shared(value: Any, other: Any) -> Any:
    """Replace the rules or statements that both values have by their number."""
    if isinstance(value, dict) and isinstance(other, dict):
        return {name: _omit_shared(item, other.get(name)) for name, item in value.items()}
    if isinstance(value, list) and isinstance(other, list):
        other_items = set(map(_encode, other))
        items = [item for item in value if _encode(item) not in other_items]
        if shared_count := len(value) - len(items):
            return [*items, f"({shared_count} unchanged)"]
    return value


def _truncate(data: bytes, bytes_max: int) -> str:
    text = data[:bytes_max].decode(errors="ignore")
    return text if len(data) <= bytes_max else f"{text}… ({len(data)} bytes)"
