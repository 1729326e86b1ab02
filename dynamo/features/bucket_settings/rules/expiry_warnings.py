"""Warns of lifecycle rules that delete sooner than before, or than another rule suggests."""

from collections.abc import Iterator, Sequence
from itertools import islice
from math import inf
from typing import Literal, NamedTuple

import msgspec

from dynamo.features.access.rules.mistyped_names import find_typing_mistake
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    LifecycleRule,
    decode_rules,
)
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import (
    has_versions,
)
from dynamo.text.bucket_kinds import advise_versioning
from dynamo.text.phrases import format_count
from dynamo.text.setting_changes import ChangeWarning
from dynamo.text.timestamps import timestamp

COMPARISONS_MAX = 50
"""How many rules each rule is compared with. All pairs of a thousand rules would stall a node."""


class _Expiry(NamedTuple):
    """An enabled action that deletes data."""

    kind: Literal["age", "date", "old versions"]
    due: int
    """Days, or for a date milliseconds since the epoch."""

    kept_count: int
    prefix: str
    tags: frozenset[tuple[str, str]]
    size_min: float
    size_max: float
    rule_id: str

    def covers(self, other: _Expiry) -> bool:
        """Return True if this action applies to all that `other` applies to."""
        return (
            other.prefix.startswith(self.prefix)
            and self.kind == other.kind
            and self.tags <= other.tags
            and self.size_min <= other.size_min
            and self.size_max >= other.size_max
        )

    def is_as_early_as(self, other: _Expiry) -> bool:
        return self.due <= other.due and self.kept_count <= other.kept_count

    def describe_files(self) -> str:
        is_filtered = self.tags or self.size_min >= 0 or self.size_max < inf
        files = "some files" if is_filtered else "all files"
        files += f" that begin with {self.prefix!r}" if self.prefix else ""
        return f"old versions of {files}" if self.kind == "old versions" else files

    def describe_time(self) -> str:
        if self.kind == "date":
            return f"from {timestamp(self.due)[:10]}"
        exception = f" (except the newest {self.kept_count})" if self.kept_count else ""
        return f"after {format_count(self.due, 'day')}{exception}"


class _ExpiryIndex:
    def __init__(self, expiries: Sequence[_Expiry]) -> None:
        self._lengths = sorted({len(expiry.prefix) for expiry in expiries})
        self._groups: dict[tuple[str, str], list[_Expiry]] = {}
        for expiry in sorted(expiries, key=lambda expiry: (len(expiry.tags), expiry.due)):
            self._groups.setdefault((expiry.kind, expiry.prefix), []).append(expiry)

    def select_covering(self, expiry: _Expiry) -> list[_Expiry]:
        """Return actions that cover `expiry`. The widest and earliest ones are examined first."""
        candidates = (
            candidate
            for length in self._lengths
            if length <= len(expiry.prefix)
            for candidate in self._groups.get((expiry.kind, expiry.prefix[:length]), ())
        )
        return [other for other in islice(candidates, COMPARISONS_MAX) if other.covers(expiry)]


def find_earlier_deletions(
    name: str, old: BucketProperties, new: BucketProperties
) -> Iterator[ChangeWarning]:
    """Yield a warning for each rule that may delete existing data sooner than any did before."""
    old_expiries = _list_expiries(old)
    index = _ExpiryIndex(old_expiries)
    unchanged_expiries = set(old_expiries)
    for expiry in _list_expiries(new):
        if expiry in unchanged_expiries or (
            expiry.kind == "old versions" and not has_versions(old)
        ):
            continue
        predecessors = index.select_covering(expiry)
        if not any(predecessor.is_as_early_as(expiry) for predecessor in predecessors):
            contrast = f" instead of {min(predecessors).describe_time()}" if predecessors else ""
            yield ChangeWarning(
                "deletes_sooner",
                "lifecycle",
                f"Bucket {name} will delete {expiry.describe_files()} {expiry.describe_time()}"
                f"{contrast}. This also applies to existing ones.",
            )


def find_ineffective_rules(name: str, properties: BucketProperties) -> Iterator[ChangeWarning]:
    expiries = _list_expiries(properties)
    if versioning_of(properties) != "Enabled" and any(e.kind == "old versions" for e in expiries):
        yield ChangeWarning(
            "no_effect",
            "lifecycle",
            f"Bucket {name} has a period for old versions, but versioning is not on, so a "
            "replaced or deleted file is not kept. "
            + advise_versioning(name, properties.conflicts),
        )
    index = _ExpiryIndex(expiries)
    for expiry in expiries:
        rivals = (other for other in index.select_covering(expiry) if _overrides(other, expiry))
        if (rival := next(rivals, None)) is not None:
            yield ChangeWarning(
                "deletes_sooner",
                "lifecycle",
                f"In bucket {name}, {_name_rule(expiry)} deletes {expiry.describe_files()} "
                f"{expiry.describe_time()}, but {_name_rule(rival)} does so "
                f"{rival.describe_time()}. The earlier one wins. To keep them longer, use rules "
                "that do not overlap.",
            )
        if "*" in expiry.prefix:
            yield ChangeWarning(
                "no_effect",
                "lifecycle",
                f"In bucket {name}, the * in the prefix {expiry.prefix!r} is not a wildcard. It "
                "matches only names with that character.",
            )
        if mistake := find_typing_mistake(expiry.prefix):
            yield ChangeWarning(
                "no_effect",
                "lifecycle",
                f"In bucket {name}, the prefix {expiry.prefix!r} has {mistake}. It matches only "
                "names that have the same.",
            )


def _overrides(wider: _Expiry, expiry: _Expiry) -> bool:
    if expiry.is_as_early_as(wider):
        return False
    # For the same files, a limit on the count and one on the age complement each other.
    return wider.is_as_early_as(expiry) or not expiry.covers(wider)


def _name_rule(expiry: _Expiry) -> str:
    is_period = expiry.rule_id.startswith("old-versions-")
    return "the period for old versions" if is_period else f"the rule {expiry.rule_id!r}"


def _list_expiries(properties: BucketProperties) -> list[_Expiry]:
    try:
        rules = decode_rules(properties.document(LIFECYCLE))
    except msgspec.MsgspecError:
        return []  # Damaged rules delete nothing.
    return [expiry for rule in rules if rule.is_enabled for expiry in _find_actions(rule)]


def _find_actions(rule: LifecycleRule) -> Iterator[_Expiry]:
    scope = (
        rule.filter.prefix or "",
        frozenset(rule.filter.tags),
        -1 if rule.filter.larger_than is None else rule.filter.larger_than,
        inf if rule.filter.smaller_than is None else rule.filter.smaller_than,
        rule.id,
    )
    if rule.days is not None:
        yield _Expiry("age", rule.days, 0, *scope)
    if rule.date_ms is not None:
        yield _Expiry("date", rule.date_ms, 0, *scope)
    if rule.noncurrent_days is not None:
        yield _Expiry("old versions", rule.noncurrent_days, rule.noncurrent_kept or 0, *scope)
