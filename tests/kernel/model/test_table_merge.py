"""The updates that reconcile the bucket tables of two clusters."""

from functools import reduce
from itertools import permutations, product

import pytest

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import (
    ADMIN,
    FORMER_ADMIN,
    permissions_prefix,
)
from dynamo.kernel.model.merging.table_merge import ClusterTable, MergeRules
from tests.support.bucket_tables import (
    INTERIM_MS,
    KEY,
    NOW_MS,
    REAL_MS,
    merge_tables,
    plan_by_age,
    play,
)

HISTORIES = ["c", "ce", "cd", "cp", "cdc", "cpce", "cdu", "cdcd", "cpcpc", "cdcdu"]


def test_the_reconciled_bucket_wins_in_any_order_and_frees_no_data():
    for histories in product(HISTORIES, repeat=2):
        real = play("b", histories[0], REAL_MS, has_quota=True)
        interim = play("b", histories[1], INTERIM_MS, has_quota=True)
        table = merge_tables([real], [interim])
        result = table["b"]
        for states in permutations((real, interim, result)):
            assert reduce(Bucket.merge, states) == result, histories
        assert {*result.stored_buckets()} >= {*real.stored_buckets(), *interim.stored_buckets()}
        assert result.exists == (real.exists or interim.exists)
        if real.exists:
            assert result.bucket_id == real.bucket_id
            assert result.properties.max_bytes == real.properties.max_bytes
            assert result.properties.document("tags") == real.properties.document("tags")
        assert merge_tables([real], table.values()) == table, histories
        assert merge_tables(table.values(), [interim]) == table, histories
        for state in (real, interim):
            guarded = MergeRules(result.made - 1).guard(state, result, NOW_MS)
            assert state.merge(guarded) == result, histories


def test_a_key_keeps_its_established_secret_and_any_revocation():
    for histories in product(["c", "ce", "cp", "cpc", "cpcp"], repeat=2):
        real = play(KEY, histories[0], REAL_MS)
        interim = play(KEY, histories[1], INTERIM_MS)
        result = merge_tables([real], [interim])[KEY]
        assert result.exists == (real.exists and interim.exists)
        assert result.properties == real.properties


@pytest.mark.parametrize("interim_history", ["c", "cpcpc"])
@pytest.mark.parametrize("missed_steps", ["e", "p", "pc"])
@pytest.mark.parametrize("is_lagging_first", [False, True])
def test_a_member_that_lags_undoes_no_change(interim_history, missed_steps, is_lagging_first):
    lagging = play(KEY, "c", REAL_MS)
    current = play(KEY, missed_steps, REAL_MS + 100, lagging)
    first, second = (lagging, current) if is_lagging_first else (current, lagging)
    table = merge_tables([first], [play(KEY, interim_history, INTERIM_MS)])
    result = merge_tables([second], table.values())[KEY]
    assert (result.exists, result.properties) == (current.exists, current.properties)


def test_a_creation_that_was_in_flight_during_the_merge_does_not_win():
    real = play("b", "ce", REAL_MS)
    rules = plan_by_age(ClusterTable(1, {"b": real}), ClusterTable(2, {})).rules
    result = real.merge(rules.guard(real, play("b", "c", NOW_MS), NOW_MS))
    assert result.properties == real.properties
    for steps in ("e", "d", "dc", "du"):
        later = play("b", steps, NOW_MS + 100, result)
        assert rules.guard(result, later, NOW_MS) == later


def test_the_interim_admin_token_is_retired():
    interim = play(ADMIN, "c", INTERIM_MS)
    table = merge_tables([play(ADMIN, "c", REAL_MS)], [interim])
    assert table[ADMIN].properties.entry == b"%d" % REAL_MS
    assert table[FORMER_ADMIN + interim.properties.entry.hex()].exists


def test_interim_permissions_open_only_interim_buckets():
    def name_grant(bucket_id):
        return f"{permissions_prefix(bucket_id)}root/owner/"

    real = [play("both", "c", REAL_MS), play("deleted", "cd", REAL_MS), play(KEY, "c", REAL_MS)]
    buckets = [play(name, "c", INTERIM_MS) for name in ("both", "deleted", "own")]
    bucket_ids = [b"", *(bucket.bucket_id for bucket in buckets)]
    grants = [play(name_grant(bucket_id), "c", INTERIM_MS) for bucket_id in bucket_ids]
    table = merge_tables(real, [*buckets, *grants])
    assert [table[grant.name].exists for grant in grants] == [False, False, False, True]
    assert table[name_grant(table["deleted"].bucket_id)].exists
