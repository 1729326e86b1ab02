"""The settings of a merged bucket, and the record of their differences."""

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple, replace

from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import permissions_prefix
from dynamo.kernel.model.formats.settings import CONFLICT
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.merging import merge_conflicts
from dynamo.kernel.model.merging.merge_conflicts import (
    encode_settled,
    list_open_differences,
    read_conflict,
)
from dynamo.kernel.model.merging.merged_settings import (
    HARMLESS,
    Terms,
    read_settings,
    write_settings,
)
from dynamo.kernel.model.merging.table_merge import (
    ClusterTable,
    Merge,
    MergeRules,
    keep_missed_changes,
    plan_table_merge,
)
from tests.support.bucket_tables import INTERIM_MS, NOW_MS, REAL_MS, plan_by_age, play

DEFAULT_N = 5
HARMFUL = {"lifecycle": "ab", "future": "ab", "public": ("read", "list"), "conflicts": ("latest",)}
PROTECTIVE = {"object-lock": ("on",), "versioning": ("Enabled",), "n": (6,)}
SETTINGS = st.fixed_dictionaries(
    {}, optional={name: st.sampled_from(values) for name, values in (HARMFUL | PROTECTIVE).items()}
)


def edit(bucket, time_ms, **settings):
    return write_settings(bucket, settings, time_ms << LOGICAL_BITS)


def create(time_ms, history="", **settings):
    bucket = play("b", history, time_ms - 10).create(
        time_ms << LOGICAL_BITS, time_ms, BucketProperties()
    )
    return edit(bucket, time_ms, **settings)


def plan(first, second, empty=()):
    """Plan for two lists of states. `empty` has the indexes of the clusters without files."""
    tables = [
        ClusterTable(
            index + 1,
            {state.name: state for state in states},
            frozenset(() if index in empty else (state.bucket_id for state in states)),
        )
        for index, states in enumerate((first, second))
    ]
    return plan_by_age(*tables, DEFAULT_N)


def merge(older, younger, empty=()):
    return plan([older], [younger], empty).reconciled[0]


def describe(bucket):
    differences = list_open_differences(bucket.properties)
    return read_settings(bucket.properties), sorted(map(astuple, differences))


def meet_late(older, younger, late, merged=None):
    """Return what a late member stores, whether it meets its own cluster or the other."""
    first = plan([older], [younger])
    merged = merged or first.reconciled[0]
    result = late.merge(keep_missed_changes(late, merged, first.rules, DEFAULT_N))
    assert describe(first.rules.resolve(late, merged, NOW_MS)) == describe(result)
    assert merged.merge(result) == result == first.rules.resolve(late, result, NOW_MS)
    return result


def check_safety(result, first, second):
    settings, differences = describe(result)
    differing = {name for name in first | second if first.get(name) != second.get(name)}
    assert [d[:3] for d in differences] == [
        (n, first.get(n), second.get(n)) for n in sorted(differing)
    ]
    withheld = differing & HARMFUL.keys()
    assert settings == {n: value for n, value in (first | second).items() if n not in withheld}


@given(SETTINGS, SETTINGS, *[st.sampled_from(["", "cp", "cd"])] * 2)
def test_no_harmful_setting_spreads_and_no_protection_ends(first, second, history, other_history):
    result = merge(create(REAL_MS, history, **first), create(INTERIM_MS, other_history, **second))
    check_safety(result, first, second)


@given(SETTINGS, SETTINGS, SETTINGS, st.booleans(), st.sampled_from(["", "cp"]))
def test_a_change_that_only_a_late_member_knows_is_compared_too(
    first, second, missed, index, history
):
    buckets = [create(REAL_MS, **first), create(INTERIM_MS, history, **second)]
    settings = [first, second]
    late = edit(
        buckets[index], buckets[index].created_ms + 1, **dict.fromkeys(settings[index]) | missed
    )
    settings[index] = missed
    check_safety(meet_late(*buckets, late), *settings)


@given(SETTINGS, SETTINGS)
def test_the_result_of_a_release_that_compares_nothing_is_corrected(first, second):
    older = create(REAL_MS, **first)
    younger = create(INTERIM_MS, **second)
    unchecked = replace(older, made=younger.made + 1)
    check_safety(meet_late(older, younger, younger, unchecked), first, second)
    check_safety(unchecked.merge(merge(older, younger)), first, second)


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.parametrize("has_missed_change", [False, True])
def test_a_late_member_reopens_nothing_that_was_settled(index, has_missed_change):
    buckets = [create(REAL_MS, lifecycle="a"), create(INTERIM_MS, lifecycle="b")]
    merged = merge(*buckets)
    marker = {CONFLICT: encode_settled(read_conflict(merged.properties))}
    settled = edit(merged, NOW_MS, lifecycle=None, **marker)
    late = edit(buckets[index], NOW_MS, lifecycle="") if has_missed_change else buckets[index]
    assert describe(meet_late(*buckets, late, settled)) == ({}, [])


@pytest.mark.parametrize("index", [0, 1])
def test_a_change_after_the_merge_ends_a_difference_for_late_members_too(index):
    buckets = [create(REAL_MS, lifecycle="a"), create(INTERIM_MS)]
    changed = edit(merge(*buckets), NOW_MS, lifecycle="c")
    assert describe(changed) == ({"lifecycle": "c"}, [])
    assert meet_late(*buckets, edit(buckets[index], NOW_MS, lifecycle="b"), changed) == changed


def test_a_member_that_lags_brings_back_no_former_setting():
    stale = create(REAL_MS, lifecycle="a")
    older = edit(stale, REAL_MS + 1, lifecycle=None)
    for younger in (create(INTERIM_MS), create(INTERIM_MS, lifecycle="b")):
        assert meet_late(older, younger, stale) == merge(older, younger)


@pytest.mark.parametrize("public", [None, "read"])
def test_tags_that_the_merge_has_missed_stay(public):
    older = create(REAL_MS)
    late = edit(older, REAL_MS + 1, tags="7")
    result = meet_late(older, create(INTERIM_MS, public=public), late)
    assert describe(result) == ({"tags": "7"}, [("public", None, public, None)] * bool(public))
    assert bool(read_conflict(result.properties)) == bool(public)


@pytest.mark.parametrize(
    ("empty", "documents", "settings", "is_reported"),
    [
        ((), {}, {}, True),
        ((0,), {}, {"conflicts": "latest"}, True),
        ((1,), {"tags": "a"}, {"lifecycle": "a"}, False),
        ((0, 1), {}, {"lifecycle": "a"}, False),
        ((1,), {"encryption": "a"}, {"lifecycle": "a"}, True),
        ((0, 1), {"encryption": "a"}, {"conflicts": "latest", "encryption": "a"}, True),
    ],
)
def test_only_an_empty_younger_bucket_yields(empty, documents, settings, is_reported):
    younger = create(INTERIM_MS, conflicts="latest", n=4, **documents)
    result, differences = describe(merge(create(REAL_MS, lifecycle="a"), younger, empty))
    assert (result, bool(differences)) == (settings, is_reported)


def test_of_concurrent_merges_the_most_careful_one_wins():
    buckets = create(REAL_MS, lifecycle="a"), create(INTERIM_MS, conflicts="latest")
    results = [merge(*buckets, empty) for empty in ((1,), (0,), ())]
    assert [result.revision - result.made for result in results] == [1, 2, 3]
    for first, second in permutations(range(3), 2):
        assert results[first].merge(results[second]) == results[max(first, second)]


def test_two_merges_of_the_same_buckets_do_not_conflict():
    older = create(REAL_MS, lifecycle="a")
    younger = create(INTERIM_MS)
    later = plan([older, play("other", "c", NOW_MS)], [younger])
    assert (
        later.rules.resolve(merge(older, younger), later.reconciled[0], NOW_MS)
        == later.reconciled[0]
    )


def test_the_younger_cluster_may_have_created_the_bucket_first():
    younger = create(INTERIM_MS)
    first = plan([create(INTERIM_MS + 1, lifecycle="a"), play("other", "c", REAL_MS)], [younger])
    assert first.rules.guard(younger, first.reconciled[0], NOW_MS) == first.reconciled[0]


def check_three_way(result, older, younger, absorbed):
    """Each difference is reported, and `--keep older` applies no value of another bucket."""
    settings, differences = describe(result)
    union = older | younger | absorbed
    values = {name: [side.get(name) for side in (older, younger, absorbed)] for name in union}
    pairs = {name: [*dict.fromkeys(values[name])][:2] for name in sorted(union)}
    differing = {name: pair for name, pair in pairs.items() if len(pair) == 2}
    assert [d[:3] for d in differences] == [(name, *pair) for name, pair in differing.items()]
    assert settings == {n: union[n] for n in union.keys() - (differing.keys() & HARMFUL)}


@given(SETTINGS, SETTINGS, SETTINGS)
def test_a_third_cluster_keeps_an_open_conflict(first, second, third):
    merged = merge(create(REAL_MS, **first), create(INTERIM_MS, **second))
    check_three_way(merge(merged, create(NOW_MS, **third)), first, third, second)
    check_three_way(merge(merged, create(REAL_MS - 100, **third)), third, first, second)


@given(SETTINGS, SETTINGS, SETTINGS)
def test_a_late_member_brings_along_its_open_conflict(first, second, third):
    late = merge(create(REAL_MS, **first), create(INTERIM_MS, **second))
    stamp = late.last_ballot
    merged = replace(create(INTERIM_MS + 1, **third), made=stamp + (9 << LOGICAL_BITS))
    result = keep_missed_changes(late, merged, MergeRules(stamp), DEFAULT_N)
    check_three_way(result, third, first, second)
    assert keep_missed_changes(late, result, MergeRules(stamp), DEFAULT_N) == result


@given(SETTINGS, SETTINGS)
def test_a_repeated_merge_keeps_the_values_of_both_clusters(first, second):
    older = create(REAL_MS, **first)
    merged = merge(older, create(INTERIM_MS, **second))
    facts = merge_conflicts.MergeFacts(DEFAULT_N)
    result = merge_conflicts.combine_buckets(older, merged, merged.last_ballot, facts)
    check_safety(result, first, second)


def test_the_files_of_a_deleted_bucket_do_not_reappear_in_public():
    deleted = retention.delete(create(INTERIM_MS), NOW_MS << LOGICAL_BITS, 10**6)
    assert merge(create(REAL_MS, public="read"), deleted).properties.public is None


@pytest.mark.parametrize(("deleted_n", "n", "kept_n"), [(4, None, None), (6, None, 6), (1, 2, 2)])
def test_a_deleted_bucket_does_not_thin_out_the_files_that_await_their_import(deleted_n, n, kept_n):
    older = create(REAL_MS, n=deleted_n, conflicts="latest", public="read")
    result = merge(retention.delete(older, older.stamp + 1, 10**6), create(INTERIM_MS, n=n))
    assert (result.properties.public, read_conflict(result.properties)) == (None, None)
    assert result.retained[0].bucket.properties == BucketProperties(n=kept_n, public="read")


@pytest.mark.parametrize(
    ("holders", "empty", "values"),
    [
        (("abe", "bc"), (1,), ('["a"]', '["c"]', '["a"]')),
        (("a", ""), (), ('["a"]', None, '["a"]')),
        (("c", "a"), (0,), ('["c"]', '["a"]', '["a"]')),
        (("c", "a"), (), ('["c"]', '["a"]', '["c"]')),
        (("a", ""), (1,), None),
        (("a", "a"), (), None),
    ],
)
def test_the_grants_that_only_one_cluster_has_are_recorded(monkeypatch, holders, empty, values):
    monkeypatch.setattr(merge_conflicts, "GRANTS_MAX", 1)
    buckets = [create(REAL_MS), create(INTERIM_MS)]
    prefix = permissions_prefix(buckets[0].bucket_id)
    older, younger = (
        [bucket, *(play(prefix + key, "c", bucket.created_ms) for key in keys)]
        for bucket, keys in zip(buckets, holders, strict=True)
    )
    result = plan(older, [*younger, play(prefix + "0", "cp", INTERIM_MS)], empty).reconciled[-1]
    expected = [("grants", *values)] if values else []
    assert describe(result) == ({}, expected)
    late = edit(buckets[0], REAL_MS + 1, tags="7")
    result = keep_missed_changes(late, result, MergeRules(result.made - 1), DEFAULT_N)
    assert describe(result) == ({"tags": "7"}, expected)


@pytest.mark.parametrize("terms", [Terms.UNION, Terms.BLANK, Terms.REPLACEMENT])
def test_a_plain_creation_in_flight_yields_if_its_cluster_is_a_stand_in(terms):
    older = create(REAL_MS, lifecycle="a", n=4)
    merge = Merge(ClusterTable(1, {"b": older}), ClusterTable(2, {}), terms)
    rules = plan_table_merge(merge, NOW_MS, DEFAULT_N).rules
    settings, _ = describe(rules.guard(older, create(NOW_MS), NOW_MS))
    assert settings == ({} if terms is Terms.UNION else read_settings(older.properties))


@pytest.mark.parametrize("history", ["", "cp"])
@pytest.mark.parametrize("empty", [(), (0,), (1,), (0, 1)])
def test_younger_grants_stay_only_if_they_open_no_older_file(history, empty):
    older = create(REAL_MS)
    younger = create(INTERIM_MS, history)
    grant = play(permissions_prefix(younger.bucket_id) + "a", "c", INTERIM_MS)
    entries = plan([older], [younger, grant], empty).entries
    exists = {state.name: state.exists for state in (grant, *entries)}
    assert exists.get(permissions_prefix(older.bucket_id) + "a", False) == (empty == (0,))


def test_a_purged_bucket_has_no_say():
    older = create(REAL_MS, public="read")
    assert merge(older, play("b", "cp", INTERIM_MS)).properties == older.properties


@pytest.mark.parametrize(("stamp", "is_late"), [(9, False), (10, True), (19, True), (20, False)])
def test_only_a_state_from_before_the_merge_is_late(stamp, is_late):
    created = Bucket("b").create(10, 1, BucketProperties())
    merged = replace(created, made=20)
    for name in ("max_bytes", "n"):
        late = write_settings(created, {name: 9}, 30)
        for result in (
            keep_missed_changes(late, merged, MergeRules(stamp), 3),
            MergeRules(stamp).resolve(late, merged, 0),
        ):
            assert (result != merged) == is_late


@pytest.mark.parametrize(
    ("late_fields", "merged_fields"),
    [
        ({"deleted": True}, {}),
        ({}, {"deleted": True}),
        ({}, {"generation": 2}),
        ({"name": "\0entry"}, {"name": "\0entry"}),
    ],
)
def test_a_state_without_files_in_the_merged_bucket_is_not_compared(late_fields, merged_fields):
    late = replace(create(INTERIM_MS, n=9), **late_fields)
    merged = replace(create(REAL_MS), made=late.made + 1, **merged_fields)
    assert keep_missed_changes(late, merged, MergeRules(late.made), DEFAULT_N) == merged


def test_an_unknown_entry_revokes_nothing():
    entry = Bucket("\0entry").create(20, 0, BucketProperties())
    assert keep_missed_changes(Bucket(entry.name), entry, MergeRules(10), DEFAULT_N) == entry


def test_settings_that_were_waived_or_settled_are_not_compared_again():
    older = create(REAL_MS, lifecycle="a")
    younger = create(INTERIM_MS)
    merged = merge(older, younger, (1,))
    assert meet_late(older, younger, younger, merged) == merged
    assert encode_settled(read_conflict(merged.properties)) == merged.properties.document(CONFLICT)


@pytest.mark.parametrize(("older", "younger"), [(7, None), (None, 7), (7, 8)])
def test_a_quota_that_differs_is_reported(older, younger):
    result = merge(create(REAL_MS, max_bytes=older), create(INTERIM_MS, max_bytes=younger))
    assert describe(result)[1] == [("max_bytes", older, younger, older)]


@pytest.mark.parametrize("public", [None, "read"])
def test_a_quota_that_the_merge_has_missed_stays(public):
    older = create(REAL_MS)
    late = edit(older, REAL_MS + 1, max_bytes=7)
    result = meet_late(older, create(INTERIM_MS, public=public), late)
    assert describe(result)[0] == {"max_bytes": 7}


def test_harmless_differences_leave_no_record():
    older = create(REAL_MS)
    changed = edit(older, REAL_MS + 1, **dict.fromkeys(HARMLESS, 1))
    younger = create(INTERIM_MS)
    for result in (merge(changed, younger), meet_late(older, younger, changed)):
        assert result.properties == changed.properties


def test_versioning_that_an_earlier_release_has_suspended_is_enabled_again():
    older = create(REAL_MS)
    younger = create(INTERIM_MS, versioning="Enabled")
    stamp = younger.made + 1
    unchecked = write_settings(replace(older, made=stamp), {"versioning": "Suspended"}, stamp)
    assert describe(meet_late(older, younger, younger, unchecked))[0] == {"versioning": "Enabled"}


def test_an_empty_late_bucket_yields_only_to_a_merge_that_has_compared_nothing():
    older = create(REAL_MS, lifecycle="a")
    younger = create(INTERIM_MS)
    rules = plan([older], [younger], (1,)).rules
    unchecked = replace(older, made=rules.stamp + 1)
    assert describe(rules.resolve(younger, unchecked, NOW_MS)) == ({"lifecycle": "a"}, [])
    late = edit(younger, NOW_MS, n=9)
    assert describe(rules.resolve(late, merge(older, younger), NOW_MS))[0] == {"n": 9}


def test_a_damaged_record_is_no_conflict():
    assert describe(create(REAL_MS, **{CONFLICT: "damaged"})) == ({}, [])


def test_a_repeated_merge_still_names_both_clusters():
    older = create(REAL_MS)
    younger = create(INTERIM_MS, lifecycle="a")
    state = younger
    for _ in range(2):
        state = merge_conflicts.combine_buckets(
            older, state, state.last_ballot, merge_conflicts.NO_FACTS
        )
        conflict = read_conflict(state.properties)
        assert conflict.created_ms == (REAL_MS, INTERIM_MS)
        assert conflict.revisions == (older.revision, younger.revision)
    other = create(REAL_MS - 100)
    state = merge_conflicts.combine_buckets(
        other, state, state.last_ballot, merge_conflicts.NO_FACTS
    )
    assert read_conflict(state.properties).created_ms == (REAL_MS - 100, REAL_MS)


@given(SETTINGS, SETTINGS, SETTINGS)
def test_a_restored_copy_is_not_taken_for_a_later_state_of_its_original(first, second, missed):
    original = create(REAL_MS, **first)
    copy = replace(create(INTERIM_MS, **second, max_bytes=9), created_ms=REAL_MS)
    assert meet_late(original, copy, copy) == merge(original, copy)
    result = meet_late(original, copy, edit(copy, INTERIM_MS + 1, **missed))
    settings = read_settings(result.properties)
    assert all(settings[name] == first.get(name) for name in settings.keys() & HARMFUL)
