"""A merge of two clusters neither widens a credential nor lets a rule reach the other's files."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import (
    ADMIN,
    RESTORED_PREFIX,
    TRUST_PREFIX,
    permissions_prefix,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.merging import table_merge
from dynamo.kernel.model.merging.merge_conflicts import MergeFacts, combine_buckets, read_conflict
from dynamo.kernel.model.merging.merged_settings import Terms, read_settings
from dynamo.kernel.model.merging.table_merge import (
    MERGE_PREFIX,
    ClusterTable,
    Merge,
    MergeRules,
    have_merged,
    keep_missed_changes,
    list_established_lineages,
    plan_table_merge,
    preview_table,
    select_revoked_unasked,
)
from dynamo.kernel.model.reconciliation import RETENTION_MS
from tests.kernel.model.test_merge_conflicts import DEFAULT_N, create, describe, edit, merge
from tests.support.bucket_tables import INTERIM_MS, KEY, NOW_MS, REAL_MS, play

TRUST_RULE = play(TRUST_PREFIX + "ci", "c", INTERIM_MS)


def make_merge(established, interim, terms=Terms.UNION):
    tables = (
        ClusterTable(lineage, {state.name: state for state in states})
        for lineage, states in enumerate((established, interim), 1)
    )
    return Merge(*tables, terms)


def plan(established, interim, terms=Terms.UNION):
    return plan_table_merge(make_merge(established, interim, terms), NOW_MS, DEFAULT_N)


def restore(state, time_ms):
    """Return `state` as a restore creates it: later, but with its original date."""
    return Bucket(state.name).create(time_ms << LOGICAL_BITS, state.created_ms, state.properties)


@pytest.mark.parametrize("restored_side", [0, 1])
def test_a_key_from_a_backup_does_not_pass_for_an_earlier_merge(restored_side):
    key = play(KEY, "c", REAL_MS)
    sides = [[key, play(ADMIN, "c", time_ms)] for time_ms in (REAL_MS, INTERIM_MS)]
    assert have_merged(*make_merge(*sides)[:2])
    sides[restored_side].append(play(RESTORED_PREFIX + "backup", "c", INTERIM_MS))
    assert not have_merged(*make_merge(*sides)[:2])
    assert any(entry.name.endswith(b"2000".hex()) for entry in plan(*sides).entries)
    bucket = play("b", "c", REAL_MS)
    assert have_merged(*make_merge(*([*side, bucket] for side in sides))[:2])


def test_only_a_backdated_bucket_of_the_interim_cluster_is_a_restored_copy():
    established = [restore(play(name, "c", 1), REAL_MS) for name in ("b", KEY)]
    copy, key = (restore(play(name, "c", 1), INTERIM_MS) for name in ("b", KEY))
    interim = [copy, key, play("new", "c", INTERIM_MS)]
    rules = plan(established, interim).rules
    assert list(filter(rules.is_restored_copy, established + interim)) == [copy]


@pytest.mark.parametrize("is_newest", [False, True])
def test_a_restored_key_that_only_a_late_member_has_revoked_stays_revoked(is_newest):
    key = restore(play(KEY, "c", 1), INTERIM_MS + (1 if is_newest else -1))
    result = plan([key], [play(KEY, "c", INTERIM_MS)])
    revoked = key.delete(NOW_MS << LOGICAL_BITS)
    assert keep_missed_changes(revoked, result.reconciled[0], result.rules, DEFAULT_N).deleted


@pytest.mark.parametrize("terms", [Terms.BLANK, Terms.CONSENT])
@pytest.mark.parametrize(("name", "is_protected"), [(ADMIN, True), (KEY, True), ("b", False)])
def test_interim_credentials_do_not_open_a_store_that_has_its_own(terms, name, is_protected):
    token = play(ADMIN, "c", INTERIM_MS)
    table = preview_table(make_merge([play(name, "c", REAL_MS)], [token, TRUST_RULE], terms))
    assert table[TRUST_RULE.name].deleted == is_protected
    assert (table[ADMIN].properties.entry != token.properties.entry) == is_protected


@pytest.mark.parametrize("terms", list(Terms))
@pytest.mark.parametrize("is_newest", [False, True])
def test_the_rule_of_a_bucket_that_was_recreated_unseen_expires_no_merged_file(terms, is_newest):
    """The operator's consent was about the bucket that a lagging member had shown."""
    lagging = create(REAL_MS)
    current = create(INTERIM_MS + (1 if is_newest else -1), "cp", lifecycle="a", n=4)
    result = plan([lagging], [create(INTERIM_MS, "cpcp")], terms)
    merged = replace(result.reconciled[0], made=NOW_MS << LOGICAL_BITS)
    rules = MergeRules(
        max(current.made, result.rules.stamp), facts=MergeFacts(DEFAULT_N, terms=terms)
    )
    joined = rules.resolve(current, merged, NOW_MS)
    assert joined.bucket_id == current.bucket_id
    assert read_settings(joined.properties) == {}


@pytest.mark.parametrize("terms", list(Terms))
def test_a_member_that_comes_later_applies_the_recorded_terms(terms):
    established, interim = [create(REAL_MS, lifecycle="a")], [create(INTERIM_MS, public="read")]
    first = plan(established, interim, terms)
    later = plan(established + first.entries, interim)
    assert later.reconciled == first.reconciled
    assert later.rules.facts.terms is terms
    assert MergeRules.from_records(first.entries) == first.rules


def test_the_records_name_the_established_clusters():
    names = ["b", ADMIN, *(MERGE_PREFIX + name for name in ("30/2", "30/2/+400", "4/30"))]
    assert list_established_lineages(map(Bucket, names)) == [4, 30]


@pytest.mark.parametrize("terms", [Terms.BLANK, Terms.CONSENT])
def test_what_a_merge_revokes_without_consent_can_be_reported(terms):
    grant = play(permissions_prefix(b"") + "app/read/", "c", INTERIM_MS)
    interim = [grant, TRUST_RULE, play(ADMIN, "c", INTERIM_MS), play(KEY, "cp", REAL_MS)]
    table = preview_table(make_merge([play(ADMIN, "c", REAL_MS)], interim, terms))
    revoked = select_revoked_unasked([table[MERGE_PREFIX + "1/2"]], table.values())
    expected = {grant.name, TRUST_RULE.name} if terms is Terms.BLANK else set()
    assert {state.name for state in revoked} == expected


def test_a_record_has_a_page_for_each_batch_of_shared_names(monkeypatch):
    monkeypatch.setattr(table_merge, "FINGERPRINTS_MAX", 1)
    interim = [play(name, "c", INTERIM_MS) for name in "ab"]
    assert len(plan([play("a", "c", REAL_MS)], interim).entries) == 1


def test_a_creation_in_flight_that_the_record_lists_is_retained_from_now():
    established, interim = play("b", "cpc", REAL_MS), play("b", "c", INTERIM_MS)
    guarded = plan([established], [interim]).rules.guard(established, interim, NOW_MS)
    assert [old.until_ms for old in guarded.retained] == [NOW_MS + RETENTION_MS]


def test_a_repeated_merge_keeps_the_younger_value_after_the_older_one_has_changed():
    older = create(REAL_MS, lifecycle="a")
    merged = merge(older, create(INTERIM_MS, lifecycle="b"))
    changed = edit(older, REAL_MS + 1, lifecycle="c")
    result = combine_buckets(changed, merged, merged.last_ballot, MergeFacts(DEFAULT_N))
    assert describe(result) == ({}, [("lifecycle", "c", "b", None)])


def test_settings_that_overrule_are_stamped_just_after_both_buckets():
    older, younger = create(REAL_MS, lifecycle="a"), create(INTERIM_MS)
    facts = MergeFacts(DEFAULT_N, terms=Terms.CONSENT)
    result = combine_buckets(older, younger, younger.stamp, facts)
    assert read_conflict(result.properties).stamp == younger.stamp + 1


@pytest.mark.parametrize("other_rule", ["a", "b"])
def test_a_late_member_does_not_withhold_a_rule_that_a_client_has_set_since(other_rule):
    late = merge(
        create(REAL_MS, lifecycle="a", public="read"),
        create(INTERIM_MS, lifecycle=other_rule, public="read"),
    )
    merged = replace(create(INTERIM_MS + 1), made=(INTERIM_MS + 9) << LOGICAL_BITS)
    merged = edit(merged, NOW_MS, lifecycle="c")
    result = keep_missed_changes(late, merged, MergeRules(late.last_ballot), DEFAULT_N)
    assert describe(result) == ({"lifecycle": "c"}, [("public", None, "read", None)])


def test_the_withheld_rule_of_an_empty_bucket_is_still_reported():
    younger = merge(create(INTERIM_MS, lifecycle="a"), create(INTERIM_MS + 1))
    result = merge(create(REAL_MS), younger, empty=(0, 1))
    assert describe(result) == ({}, [("lifecycle", None, "a", None)])


def test_a_difference_stays_open_if_a_third_cluster_changes_the_merged_value():
    merged = merge(create(REAL_MS, conflicts="latest"), create(INTERIM_MS))
    result = merge(merged, create(NOW_MS, conflicts="latest"), empty=(0,))
    assert describe(result) == ({"conflicts": "latest"}, [("conflicts", "latest", None, "latest")])
