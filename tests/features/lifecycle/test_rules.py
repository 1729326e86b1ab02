"""Lifecycle rules, compared with their description in the AWS documentation."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.features.lifecycle.rules import (
    ABANDONED_DAYS,
    DAY_MS,
    FileExpiryEvaluator,
    Filter,
    LifecycleRule,
    abort_time_of,
    add_days,
    decode_rules,
    encode_rules,
    expiry_of,
    is_upload_expired,
)
from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.merge_attributes import RETENTION
from dynamo.kernel.model.formats.versions import DELETE_MARKER
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import UNREADABLE, Version

DAY = 1000
"""Length of a day in these tests, in milliseconds."""


def version(written_ms: int, *, size: int = 1, is_marker: bool = False, **notes: str) -> Version:
    named = {name.replace("_", "-"): text for name, text in notes.items()}
    meta = {DELETE_MARKER: ""} if is_marker else {}
    stamp = written_ms << LOGICAL_BITS
    return Version("a", 1, stamp, b"w", size, "e", meta=meta, notes=make_documents(named))


def files(*versions: Version) -> list[FileVersion]:
    """Return versions of the file "k", the first of which is the newest."""
    return [
        FileVersion("k", f"{place}", each.stamp, each, place == 0)
        for place, each in enumerate(versions)
    ]


def rule(**parts: Any) -> LifecycleRule:
    return LifecycleRule(
        id="r", is_enabled=True, filter=parts.pop("filter", Filter(prefix="")), **parts
    )


def review(
    rules: list[LifecycleRule], now_ms: int, *versions: Version, versioning: Any = "Enabled"
) -> Any:
    """Return what happens to each version, and if the only one, a delete marker, is removed."""
    found = FileExpiryEvaluator(rules, versioning, now_ms, DAY)
    return [found.review(each) for each in files(*versions)], found.finish() is not None


def test_a_current_version_expires_after_some_days() -> None:
    """It is hidden if the bucket keeps versions, and else deleted."""
    rules = [rule(days=2)]
    assert review(rules, 1999, version(0)) == ([None], False)
    assert review(rules, 2000, version(0)) == (["hide"], False)
    assert review(rules, 2000, version(0), versioning="") == (["delete"], False)
    assert review([rule(date_ms=500)], 500, version(400)) == (["hide"], False)
    assert review([rule(days=1), rule(days=9)], 1000, version(0)) == (["hide"], False)


def test_noncurrent_versions_expire_after_the_configured_days() -> None:
    rules = [rule(noncurrent_days=2)]
    versions = version(5000), version(3000), version(100)
    assert review(rules, 6999, *versions)[0] == [None, None, "delete"]
    assert review(rules, 7000, *versions)[0] == [None, "delete", "delete"]


def test_some_old_versions_are_kept_however_old() -> None:
    versions = [version(9 - i) for i in range(5)]
    kept = rule(noncurrent_days=1, noncurrent_kept=2)
    assert review([kept], 10**6, *versions)[0] == [None, None, None, "delete", "delete"]


def test_a_stored_rule_that_names_no_days_deletes_no_old_versions() -> None:
    versions = [version(9 - i) for i in range(5)]
    assert review([rule(noncurrent_kept=3)], 10**6, *versions)[0] == [None] * 5


def test_delete_marker_without_versions_is_removed() -> None:
    marker = version(100, is_marker=True)
    assert review([rule(removes_markers=True)], 101, marker) == ([None], True)
    assert review([rule(removes_markers=True)], 101, marker, version(50)) == ([None, None], False)
    assert review([rule(days=1)], 1099, marker) == ([None], False)
    assert review([rule(days=1)], 1100, marker) == ([None], True)
    assert review([rule(noncurrent_days=1)], 9000, marker) == ([None], False)


@pytest.mark.parametrize(("versioning", "done"), [("Enabled", "hide"), ("Suspended", None)])
def test_a_delete_marker_never_replaces_an_unreadable_version(
    versioning: Any, done: str | None
) -> None:
    """While versioning is suspended, a new marker takes the place of the version `null`."""
    versions = (*UNREADABLE.versions, version(0))
    assert review([rule(days=1)], 9 * DAY, *versions, versioning=versioning)[0] == [None, done]


def test_locked_versions_are_kept() -> None:
    held = version(0, legal_hold="ON")
    assert review([rule(noncurrent_days=1)], 10**6, version(5), held)[0] == [None, None]
    assert review([rule(days=1)], 10**6, held) == (["hide"], False)


@pytest.mark.parametrize(
    ("chosen", "matches"),
    [
        (Filter(prefix="k"), True),
        (Filter(prefix="x"), False),
        (Filter(tags=(("a", "1"),)), True),
        (Filter(tags=(("a", "1"), ("b", "3"))), False),
        (Filter(larger_than=9, smaller_than=11), True),
        (Filter(larger_than=10), False),
        (Filter(smaller_than=10), False),
        (Filter(), True),
    ],
)
def test_a_filter_chooses_files(chosen: Filter, matches: bool) -> None:
    file = version(0, size=10, tags="a=1&b=2")
    assert (review([rule(days=1, filter=chosen)], 5000, file)[0] == ["hide"]) == matches


def test_a_disabled_rule_does_nothing() -> None:
    off = LifecycleRule(id="r", is_enabled=False, filter=Filter(prefix=""), days=1, abort_days=1)
    assert review([off], 10**6, version(0)) == ([None], False)
    assert not is_upload_expired([off], "k", 0, 10 * DAY, DAY)


def test_incomplete_upload_is_aborted_after_the_configured_days() -> None:
    rules = [rule(abort_days=2, filter=Filter(prefix="k"))]
    assert [is_upload_expired(rules, "k", 500, now, DAY) for now in (2499, 2500)] == [False, True]
    assert not is_upload_expired(rules, "x", 500, 10 * DAY, DAY)
    assert abort_time_of(rules, "k", 500, DAY) == (2500, rules[0].id)


def test_a_rule_can_keep_an_upload_longer_than_usual() -> None:
    rules = [rule(abort_days=2 * ABANDONED_DAYS, filter=Filter(prefix="k"))]
    assert is_upload_expired(rules, "x", 0, ABANDONED_DAYS * DAY, DAY)
    assert not is_upload_expired(rules, "k", 0, 2 * ABANDONED_DAYS * DAY - 1, DAY)
    assert is_upload_expired(rules, "k", 0, 2 * ABANDONED_DAYS * DAY, DAY)


def test_real_days_end_at_midnight() -> None:
    """So the date in the header is always in the future when an object is written."""
    assert add_days(DAY_MS + 5, 1) == 3 * DAY_MS
    assert add_days(0, 1) == 2 * DAY_MS
    first = expiry_of([rule(days=3), rule(date_ms=10 * DAY_MS)], "k", version(5))
    assert first == (4 * DAY_MS, "r")


@given(
    st.lists(
        st.builds(
            LifecycleRule,
            id=st.text(max_size=3),
            is_enabled=st.booleans(),
            filter=st.builds(
                Filter,
                prefix=st.none() | st.text(max_size=2),
                tags=st.lists(st.tuples(st.text(max_size=2), st.text(max_size=2)), max_size=2).map(
                    tuple
                ),
                larger_than=st.none() | st.integers(0, 9),
                form=st.sampled_from(["", "Filter", "And"]),
            ),
            days=st.none() | st.integers(1, 9),
            removes_markers=st.none() | st.booleans(),
        ),
        max_size=3,
    )
)
def test_stored_rules_are_read_back(rules: list[LifecycleRule]) -> None:
    assert decode_rules(encode_rules(rules)) == tuple(rules)


@given(
    st.lists(st.tuples(st.integers(0, 20), st.booleans()), min_size=1, max_size=8),
    st.integers(0, 40),
    st.integers(1, 5),
    st.integers(0, 4),
)
def test_rule_evaluation_is_idempotent(
    history: list[tuple[int, bool]], now: int, days: int, kept: int
) -> None:
    """Several nodes may apply the rules, one after another."""
    times = sorted((time * DAY for time, _ in history), reverse=True)
    versions = [
        version(time, is_marker=is_marker)
        for time, (_, is_marker) in zip(times, history, strict=True)
    ]
    rules = [rule(noncurrent_days=days, noncurrent_kept=kept or None)]
    actions, _ = review(rules, now * DAY, *versions)
    left = [each for each, action in zip(versions, actions, strict=True) if action is None]
    assert review(rules, now * DAY, *left)[0] == [None] * len(left)
    assert len(left) >= min(len(versions), kept + 1)
    assert left[0] is versions[0]


def ordered_at_zero(written: Version) -> FileVersion:
    """Return a conditional write, which is ordered by its base version and not by its time."""
    return FileVersion("k", "conditional", 0, written, True)


@pytest.mark.parametrize(("now_ms", "action"), [(5999, None), (6000, "delete")])
def test_a_version_is_noncurrent_since_its_successor_was_written(now_ms, action) -> None:
    evaluator = FileExpiryEvaluator([rule(noncurrent_days=1)], "Enabled", now_ms, DAY)
    evaluator.review(ordered_at_zero(version(5000)))
    assert evaluator.review(*files(version(0))) == action


@pytest.mark.parametrize("is_marker", [False, True])
@pytest.mark.parametrize("now_ms", [5999, 6000])
def test_the_age_of_a_conditional_write_counts_from_its_own_time(now_ms, is_marker) -> None:
    evaluator = FileExpiryEvaluator([rule(days=1)], "Enabled", now_ms, DAY)
    action = evaluator.review(ordered_at_zero(version(5000, is_marker=is_marker)))
    assert bool(action or evaluator.finish()) == (now_ms == 6000)


def test_a_filter_judges_each_noncurrent_version_and_not_its_successor() -> None:
    rules = [rule(noncurrent_days=1, filter=Filter(larger_than=5))]
    versions = version(3, size=9), version(2), version(1, size=9)
    assert review(rules, 10**6, *versions)[0] == [None, None, "delete"]


@pytest.mark.parametrize("change", [{"is_enabled": False}, {"filter": Filter(prefix="x")}])
def test_a_rule_that_does_not_apply_removes_no_version_or_marker(change) -> None:
    rules = [replace(rule(noncurrent_days=1, removes_markers=True), **change)]
    assert review(rules, 10**6, version(2), version(1)) == ([None, None], False)
    assert review(rules, 10**6, version(2, is_marker=True)) == ([None], False)


def test_the_days_and_the_count_of_two_rules_are_not_mixed() -> None:
    rules = [rule(noncurrent_days=1, noncurrent_kept=2), rule(noncurrent_days=9)]
    versions = [version(9 - i) for i in range(4)]
    assert review(rules, 5 * DAY, *versions)[0] == [None, None, None, "delete"]


def test_nothing_expires_before_the_date_of_its_rule() -> None:
    rules = [rule(date_ms=500)]
    assert review(rules, 499, version(0)) == ([None], False)
    assert review(rules, 499, version(0, is_marker=True)) == ([None], False)
    assert review(rules, 500, version(0, is_marker=True)) == ([None], True)


@pytest.mark.parametrize("mode", ["GOVERNANCE", "COMPLIANCE"])
@pytest.mark.parametrize(("now_ms", "action"), [(8999, None), (9000, "delete")])
def test_no_rule_bypasses_a_retention(mode, now_ms, action) -> None:
    held = version(0, **{RETENTION: f"{mode} 9000"})
    assert review([rule(noncurrent_days=1)], now_ms, version(5), held)[0] == [None, action]
    assert review([rule(days=1)], now_ms, held, versioning="")[0] == [action]


def test_a_marker_stays_above_a_locked_or_unreadable_version() -> None:
    rules = [rule(noncurrent_days=1, removes_markers=True)]
    for older in (version(0, legal_hold="ON"), *UNREADABLE.versions):
        assert review(rules, 10**6, version(5, is_marker=True), older) == ([None, None], False)
