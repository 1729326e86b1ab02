"""Combines the settings of a bucket that two clusters have, and records their differences.

Model
-----

`dynamo.kernel.membership.merging.cluster_merge` describes a merge as a whole. Afterwards, one set
of settings applies to the files of both buckets, and a rule of one side could expire or publish the
files of the other. Here, *older* stands for the established cluster, and *younger* for the interim
one, whatever their ages. The older settings stay as a whole in three cases:

- An operator has chosen them.
- The terms are `REPLACEMENT` or `BLANK`, and nobody has configured the younger bucket.
- The younger bucket is known to be empty. If both are empty, the younger one must also have no
  configuration entries, such as a policy.

Otherwise each setting that differs gets a value that is safe for the files of both
(`dynamo.kernel.model.merging.merged_settings`). The bucket stores the values of both sides in a
`MergeConflict`, so that the operator can choose with `dynamo bucket settle`. A difference is *open*
until then, or until somebody changes that setting.

A conflict has room for only two values of each setting. If a third cluster joins while it is open,
they are those of the two buckets in `MergeConflict.created_ms`. Where these two agree, `younger` is
the value of the remaining bucket.

Example
-------

Both clusters have files in `docs`, and somebody has configured the stand-in's bucket:

    setting      older      younger   merged    because
    lifecycle    30 days    none      none      the younger files would expire
    public       no         read      no        the older files would become public
    versioning   Enabled    off       Enabled   a protection stays on
    n            3          5         5         no file loses a replica

All four differences are open. If a client then sets a new lifecycle rule, three remain.
tests/kernel/test_worked_examples.py checks this.
"""

from collections.abc import Mapping
from typing import NamedTuple

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.api.model import SettingDifference, SettingValue
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.settings import CONFLICT
from dynamo.kernel.model.merging.merged_settings import (
    HARMLESS,
    PROPERTY_DEFAULTS,
    Settings,
    Terms,
    choose_safe_value,
    is_configured,
    list_differing,
    list_lasting_settings,
    read_settings,
    stamp_of_setting,
    write_settings,
)

GRANTS = "grants"
"""The name of the difference in grants. Its values are JSON lists of those that one side has."""

GRANTS_MAX = 200
"""How many grants of each side a conflict records."""


class MergeConflict(msgspec.Struct, frozen=True):
    """The content of the entry `CONFLICT`. Pairs have the older cluster first."""

    stamp: int
    """The timestamp of the settings that the merge has chosen."""

    created_ms: tuple[int, int]
    revisions: tuple[int, int]
    """The revisions that were compared. A member that has no later one reopens nothing."""

    differences: tuple[SettingDifference, ...] = ()


class BucketFacts(NamedTuple):
    """What a cluster knows about a bucket beyond its state."""

    is_empty: bool = False
    grants: frozenset[str] = frozenset()

    def admits_grants_of(self, younger: BucketFacts) -> bool:
        """Return True if the younger bucket's grants stay, because they open only its own files."""
        return self.is_empty and not younger.is_empty


@attrs.frozen
class MergeFacts:
    """The facts of both clusters. A bucket without any counts as having files."""

    default_n: int
    by_creation: Mapping[tuple[str, int], BucketFacts] = attrs.Factory(dict)
    """The keys are `Bucket.name` and `Bucket.made`."""

    terms: Terms = Terms.UNION

    def is_overruled(self, younger: Bucket) -> bool:
        """Return True if the terms give this bucket the older settings, whatever its files."""
        is_plain = not (is_configured(younger) or self.of(younger).grants)
        return self.terms is Terms.CONSENT or (self.terms is not Terms.UNION and is_plain)

    def of(self, bucket: Bucket) -> BucketFacts:
        return self.by_creation.get((bucket.name, bucket.made), BucketFacts())


NO_FACTS = MergeFacts(3)


class _Side(NamedTuple):
    created_ms: int
    revision: int
    settings: Settings
    facts: BucketFacts = BucketFacts()
    displaced: Settings = frozendict()
    """The bucket's own values of the settings that an earlier merge has left open."""

    @property
    def own_settings(self) -> Settings:
        return {**self.settings, **self.displaced}


def read_conflict(properties: BucketProperties) -> MergeConflict | None:
    text = properties.document(CONFLICT)
    try:
        return msgspec.json.decode(text, type=MergeConflict) if text else None
    except msgspec.MsgspecError:
        return None


def list_open_differences(properties: BucketProperties) -> list[SettingDifference]:
    """Return the differences in the settings that nobody has changed since the merge."""
    if (conflict := read_conflict(properties)) is None:
        return []
    settings = read_settings(properties)
    return [
        difference
        for difference in conflict.differences
        if difference.setting == GRANTS or settings.get(difference.setting) == difference.current
    ]


def encode_settled(conflict: MergeConflict) -> str:
    return msgspec.json.encode(replace(conflict, differences=())).decode()


def has_absorbed(merged: Bucket, bucket: Bucket) -> bool:
    """Return True if `merged` records that `bucket` was its younger side."""
    conflict = read_conflict(merged.properties)
    return conflict is not None and conflict.created_ms == (merged.created_ms, bucket.created_ms)


def combine_buckets(older: Bucket, younger: Bucket, stamp: int, facts: MergeFacts) -> Bucket:
    """Return `older` with settings for the files of both. They are stamped after `stamp`."""
    if older == younger:
        return older
    first, second = (_make_side(bucket, facts) for bucket in (older, younger))
    if younger.created_ms == older.created_ms and (conflict := read_conflict(younger.properties)):
        # Other members have merged `older` already. The operator tells the sides apart by age.
        displaced = {d.setting: d.younger for d in _list_open_settings(younger)}
        second = second._replace(
            created_ms=conflict.created_ms[1], revision=conflict.revisions[1], displaced=displaced
        )
    names = set(list_differing(first.settings, second.settings))
    earlier = [*list_open_differences(younger.properties), *list_open_differences(older.properties)]
    if names <= HARMLESS and first.facts.grants == second.facts.grants and not earlier:
        return older
    if facts.is_overruled(younger):
        values = list_lasting_settings(first.settings, second.settings)
        differences = list_open_differences(older.properties)
        return _write_conflict(older, first, second, values, differences, stamp + 1)
    return _combine_sides(older, first, second, earlier, stamp, facts.default_n)


def admit_late_state(
    result: Bucket, merged: Bucket, late: Bucket, facts: MergeFacts, *, is_copy: bool
) -> Bucket:
    """Return `result` with the settings of `late` that the merge has not compared.

    `late` is a state from before the merge that produced `merged`, and `result` is their join.
    Either a lagging member took part in the merge, or the merge compared no settings.
    A bucket that the interim cluster has restored (`is_copy`) has the date of its original.
    """
    is_younger = late.created_ms != merged.created_ms or (is_copy and has_absorbed(merged, late))
    index = int(is_younger)
    differences = list_open_differences(merged.properties)
    conflict = read_conflict(merged.properties)
    if conflict is None or conflict.created_ms[index] != late.created_ms:
        conflict = None
        sides = [_make_side(merged, facts)] * 2
    elif late.revision <= conflict.revisions[index] or _is_result_of(conflict, late):
        return result
    else:
        sides = _restore_sides(merged, conflict)
    late_side = _make_side(late, facts)
    missed = {
        name: late_side.settings.get(name)
        for name in list_differing(late_side.settings, sides[index].settings)
        if not _is_superseded(name, late, merged, conflict)
    }
    is_separate = conflict is None and index == 1
    inherited = [
        difference
        for difference in _list_open_settings(late)
        if is_separate and not _is_superseded(difference.setting, late, merged, None)
    ]
    if not inherited and (not missed or (conflict is None and missed.keys() <= HARMLESS)):
        return result
    sides[index] = late_side._replace(
        settings={**sides[index].settings, **missed},
        displaced={d.setting: d.older for d in inherited},
    )
    if not is_separate:  # The facts no longer describe two buckets.
        sides = [side._replace(facts=BucketFacts()) for side in sides]
        differences = [d for d in differences if d.setting not in missed]
    earlier = [*inherited, *differences]
    return _combine_sides(result, sides[0], sides[1], earlier, result.last_ballot, facts.default_n)


def _make_side(bucket: Bucket, facts: MergeFacts) -> _Side:
    settings = read_settings(bucket.properties)
    displaced = {d.setting: d.older for d in _list_open_settings(bucket)}
    return _Side(bucket.created_ms, bucket.revision, settings, facts.of(bucket), displaced)


def _list_open_settings(bucket: Bucket) -> list[SettingDifference]:
    return [d for d in list_open_differences(bucket.properties) if d.setting != GRANTS]


def _restore_sides(merged: Bucket, conflict: MergeConflict) -> list[_Side]:
    current = read_settings(merged.properties)
    older = current | {d.setting: d.older for d in _list_open_settings(merged)}
    younger = current | {d.setting: d.younger for d in _list_open_settings(merged)}
    return list(map(_Side, conflict.created_ms, conflict.revisions, (older, younger), strict=False))


def _is_result_of(conflict: MergeConflict, bucket: Bucket) -> bool:
    """Return True if other members have merged the same two buckets into this one."""
    other = read_conflict(bucket.properties)
    return other is not None and other.created_ms == conflict.created_ms


def _is_superseded(name: str, late: Bucket, merged: Bucket, conflict: MergeConflict | None) -> bool:
    """Return True if a client has changed a setting after it got the value that `late` has."""
    stamp = stamp_of_setting(merged, name)
    is_by_merge = conflict is not None and stamp == conflict.stamp
    is_same_history = late.created_ms == merged.created_ms or stamp > merged.made
    return is_same_history and not is_by_merge and stamp >= stamp_of_setting(late, name)


def _combine_sides(
    state: Bucket,
    older: _Side,
    younger: _Side,
    earlier: list[SettingDifference],
    after: int,
    default_n: int,
) -> Bucket:
    names = list_differing(older.settings, younger.settings)
    documents = {*names, *younger.displaced} - {*PROPERTY_DEFAULTS, *HARMLESS}
    is_plain = not any(younger.settings.get(n) or younger.displaced.get(n) for n in documents)
    keeps_older = younger.facts.is_empty and (is_plain or not older.facts.is_empty)
    values = {}
    for name in sorted({*names, *list_differing(older.settings, read_settings(state.properties))}):
        pair = (older.settings.get(name), younger.settings.get(name))
        if keeps_older:
            values[name] = pair[0]
        elif name == "conflicts" and older.facts.is_empty:
            values[name] = pair[1]
        else:
            values[name] = choose_safe_value(name, *pair, default_n)
    current = read_settings(state.properties) | values
    differences = _carry_over(earlier, older, current)
    if not (keeps_older and is_plain and younger.facts.grants <= older.facts.grants):
        differences += _compare_sides(older, younger, current)
    # Several members merge at once. The one that knows least is the most careful, and wins.
    stamp = after + (1 if keeps_older else 2 if older.facts.is_empty else 3)
    return _write_conflict(state, older, younger, values, differences, stamp)


def _write_conflict(
    state: Bucket,
    older: _Side,
    younger: _Side,
    values: dict[str, SettingValue],
    differences: list[SettingDifference],
    stamp: int,
) -> Bucket:
    """Store the merged settings. Even without differences, late members need the comparison."""
    conflict = MergeConflict(
        stamp,
        (older.created_ms, younger.created_ms),
        (older.revision, younger.revision),
        tuple({d.setting: d for d in differences}.values()),
    )
    return write_settings(state, values | {CONFLICT: msgspec.json.encode(conflict).decode()}, stamp)


def _carry_over(
    earlier: list[SettingDifference], older: _Side, current: Settings
) -> list[SettingDifference]:
    """Keep earlier differences, unless they would pass another bucket's value for the older's."""
    return [
        d if d.setting == GRANTS else replace(d, current=current.get(d.setting))
        for d in earlier
        if d.setting == GRANTS or d.older == older.own_settings.get(d.setting)
    ]


def _compare_sides(older: _Side, younger: _Side, current: Settings) -> list[SettingDifference]:
    first = older.own_settings
    second = younger.own_settings
    differences = [
        SettingDifference(name, first.get(name), second.get(name), current.get(name))
        for name in list_differing(first, second)
        if name not in HARMLESS
    ]
    if older.facts.grants != younger.facts.grants:
        differences.append(_compare_grants(older.facts, younger.facts))
    return differences


def _compare_grants(older: BucketFacts, younger: BucketFacts) -> SettingDifference:
    first = older.grants - younger.grants
    second = younger.grants - older.grants
    current = first | second if older.admits_grants_of(younger) else first
    return SettingDifference(GRANTS, *map(_encode_grants, (first, second, current)))


def _encode_grants(names: frozenset[str]) -> SettingValue:
    grants = sorted(names)[:GRANTS_MAX]
    return msgspec.json.encode(grants).decode() if grants else None
