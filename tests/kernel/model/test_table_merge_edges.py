"""The boundaries of the rules for merging two bucket tables, and the record of a merge."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import ADMIN, FORMER_ADMIN, permissions_prefix
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.merging import table_merge
from dynamo.kernel.model.merging.table_merge import MERGE_PREFIX, ClusterTable, MergeRules
from dynamo.kernel.model.reconciliation import RETENTION_MS, import_cutoff_ms
from tests.support.bucket_tables import (
    INTERIM_MS,
    NOW_MS,
    REAL_MS,
    merge_tables,
    plan_by_age,
    play,
)

INTERIM_STAMP = INTERIM_MS << LOGICAL_BITS


def plan_merge(first, second, lineages=(1, 2)):
    tables = [
        ClusterTable(lineage, {state.name: state for state in states})
        for lineage, states in zip(lineages, (first, second), strict=True)
    ]
    return plan_by_age(*tables)


def grant(bucket, history="c", suffix="root/owner/"):
    return play(permissions_prefix(bucket.bucket_id) + suffix, history, INTERIM_MS)


def test_the_table_with_the_oldest_state_is_established_whatever_its_lineage():
    real = play("b", "c", REAL_MS)
    assert merge_tables([play("b", "c", INTERIM_MS)], [real])["b"].properties == real.properties


def test_two_empty_tables_only_record_their_merge():
    plan = plan_merge([], [])
    assert (plan.rules, plan.reconciled) == (MergeRules(0), [])
    assert [entry.name for entry in plan.entries] == [MERGE_PREFIX + "1/2"]


def test_an_established_bucket_that_is_the_newest_state_imports_the_interim_files():
    real = play("b", "c", INTERIM_MS + 100, play("b", "cp", REAL_MS))
    interim = play("b", "c", INTERIM_MS)
    table = merge_tables([real, play("old", "c", REAL_MS)], [interim])
    assert import_cutoff_ms(table["b"], interim.bucket_id) is not None


def test_a_bucket_that_a_lagging_member_had_not_seen_recreated_keeps_its_files():
    lagging = play("b", "c", REAL_MS)
    current = play("b", "pc", REAL_MS + 100, lagging)
    table = merge_tables([lagging], [play("b", "cpcpc", INTERIM_MS)])
    result = merge_tables([current], table.values())["b"]
    assert result.bucket_id == current.bucket_id
    assert result.properties.max_bytes == current.properties.max_bytes


@pytest.mark.parametrize(("stamp", "max_bytes"), [(9, 2), (10, 1), (19, 1), (20, 2)])
def test_a_later_change_is_rebased_only_onto_a_state_from_after_the_merge(stamp, max_bytes):
    created = Bucket("b").create(10, 1, BucketProperties(max_bytes=2))
    changed = created.change(30, BucketProperties(max_bytes=1))
    result = MergeRules(stamp).resolve(changed, replace(created, made=20), NOW_MS)
    assert (result.made, result.properties.max_bytes) == (20, max_bytes)


def test_a_duplicate_creation_does_not_lose_its_files_to_a_later_generation():
    real = play("b", "cpc", REAL_MS)
    duplicate = play("b", "c", INTERIM_MS)
    result = MergeRules(real.made).resolve(real, duplicate, NOW_MS)
    assert result.bucket_id == real.bucket_id
    assert import_cutoff_ms(result, duplicate.bucket_id) is not None
    assert [old.until_ms for old in result.retained] == [NOW_MS + RETENTION_MS]


@pytest.mark.parametrize(("history", "is_reconciled"), [("c", False), ("cp", True)])
def test_a_duplicate_that_is_not_stamped_later_is_reconciled_only_if_it_would_win(
    history, is_reconciled
):
    real = replace(play("b", "cpc" if history == "c" else "c", REAL_MS), made=INTERIM_STAMP)
    duplicate = play("b", history, INTERIM_MS)
    guarded = MergeRules(INTERIM_STAMP).guard(real, duplicate, NOW_MS)
    assert (guarded != duplicate) == is_reconciled
    assert real.merge(guarded).stored_buckets().keys() == {real.bucket_id}


def test_tables_that_share_a_creation_were_merged_by_an_earlier_release():
    shared = play("shared", "c", REAL_MS)
    plan = plan_merge([shared], [shared, play("b", "c", INTERIM_MS)])
    assert plan == (MergeRules(INTERIM_STAMP), [], [])


def test_a_member_that_comes_later_gets_the_rules_of_the_newest_record():
    real = [play("old", "c", REAL_MS)]
    interim = [play(name, "c", INTERIM_MS) for name in ("a", "b", "c")]
    first_plan = plan_merge(real, interim[:1], (3, 2))
    second_plan = plan_merge([*real, play("new", "c", NOW_MS)], interim)
    for entries in (second_plan.entries, first_plan.entries + second_plan.entries):
        assert plan_merge(real + entries, interim) == (second_plan.rules, [], [])


def test_neither_a_bucket_nor_the_record_of_a_third_cluster_counts_as_the_record():
    real = [play("2", "c", REAL_MS), play(MERGE_PREFIX + "1/3", "c", REAL_MS)]
    interim = play("b", "c", INTERIM_MS)
    assert plan_merge(real, [interim]).rules.is_interim(interim)


def test_a_full_record_lists_the_names_of_both_tables_first(monkeypatch):
    monkeypatch.setattr(table_merge, "FINGERPRINTS_MAX", 2)
    real = [play("z", "c", REAL_MS)]
    interim = [play(name, "c", INTERIM_MS) for name in ("a", "b", "z")]
    rules = plan_merge(real + plan_merge(real, interim).entries, interim).rules
    assert [state.name for state in interim if rules.is_interim(state)] == ["a", "z"]


def test_the_entries_of_a_merge_are_stamped_just_after_both_tables():
    real = [play(name, "c", REAL_MS) for name in (ADMIN, "b")]
    interim = [play(name, "c", INTERIM_MS) for name in (ADMIN, "b")]
    permission = grant(interim[1])
    former_token = Bucket(FORMER_ADMIN + interim[0].properties.entry.hex())
    assert plan_merge(real, [*interim, permission]).entries[1:] == [
        former_token.create(INTERIM_STAMP + 1, INTERIM_MS, BucketProperties()),
        permission.delete(INTERIM_STAMP + 1),
    ]


@pytest.mark.parametrize(("real_name", "interim_name"), [(ADMIN, "b"), ("b", ADMIN)])
def test_the_only_admin_token_is_not_retired(real_name, interim_name):
    table = merge_tables([play(real_name, "c", REAL_MS)], [play(interim_name, "c", INTERIM_MS)])
    assert table.keys() == {ADMIN, "b", MERGE_PREFIX + "1/2"}


@pytest.mark.parametrize(("real_history", "grant_history"), [("cpc", "c"), ("cp", "cp")])
def test_no_permission_follows_into_an_established_bucket_or_after_its_revocation(
    real_history, grant_history
):
    interim = play("b", "c", INTERIM_MS)
    table = merge_tables(
        [play("b", real_history, REAL_MS)], [interim, grant(interim, grant_history)]
    )
    assert grant(table["b"]).name not in table


def test_a_permission_that_follows_its_bucket_keeps_its_prefix():
    interim = play("b", "c", INTERIM_MS)
    suffix = f"root/read/{interim.bucket_id.hex()}"
    table = merge_tables([play("b", "cp", REAL_MS)], [interim, grant(interim, suffix=suffix)])
    assert table[grant(table["b"], suffix=suffix).name].exists
