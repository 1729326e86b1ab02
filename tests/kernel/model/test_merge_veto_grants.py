"""The veto compares the right and the prefix of each permission, also in deleted buckets."""

import pytest

from dynamo.kernel.model import retention
from dynamo.kernel.model.formats.entries import ACCESS_KEY_PREFIX, ISSUER_PREFIX, RESTRICTED_KEY
from dynamo.kernel.model.merging.merge_veto import list_harms
from dynamo.kernel.model.merging.merged_settings import Terms
from tests.kernel.model.test_merge_conflicts import create
from tests.kernel.model.test_merge_safeguards import make_merge
from tests.kernel.model.test_merge_veto import KEYS, find_veto, grant, make_side, policy
from tests.kernel.model.test_store_meeting import OTHER, REAL
from tests.support.bucket_tables import INTERIM_MS, NOW_MS, REAL_MS, play

ELSEWHERE = grant("app", bucket_id=b"x")
NAMES_KEY = policy({"Effect": "Deny", "Principal": {"AWS": "app"}})


@pytest.mark.parametrize(
    ("shared", "added", "is_wider"),
    [
        (grant("app", "read"), grant("app", "write"), True),
        (grant("app", prefix="p/"), grant("app"), True),
        (grant("app", prefix="p/"), grant("app", prefix="p/q/"), False),
        (grant("app", "owner"), grant("app", "write"), False),
        (grant("app", bucket_id=b""), grant("app"), False),
        ({ISSUER_PREFIX + "1": b"same"}, {}, False),
    ],
)
def test_only_a_grant_that_allows_more_is_vetoed(shared, added, is_wider):
    veto = find_veto(make_side(REAL, entries=shared | added), make_side(OTHER, entries=shared))
    assert ("open 'b' to the access key 'app'" in veto, bool(veto)) == (is_wider, is_wider)


def test_a_grant_gives_the_owner_of_a_bucket_nothing_new():
    seed = make_side(REAL, {"owner": "app"}, ELSEWHERE | grant("app"))
    assert find_veto(seed, make_side(OTHER, {"owner": "app"}, ELSEWHERE)) == ""


def test_a_key_that_the_policy_names_may_not_appear():
    veto = find_veto(make_side(REAL, NAMES_KEY, ELSEWHERE), make_side(OTHER, NAMES_KEY))
    assert "open 'b' to the access key 'app'" in veto


def test_a_key_with_its_own_policy_gains_nothing_by_being_named():
    entries = {ACCESS_KEY_PREFIX + "app": RESTRICTED_KEY}
    assert find_veto(make_side(REAL, NAMES_KEY, entries), make_side(OTHER, {}, entries)) == ""


def delete(bucket):
    return retention.delete(bucket, bucket.stamp + 1, NOW_MS)


@pytest.mark.parametrize(("history", "shares_id"), [("", True), ("cp", False)])
def test_a_rule_reaches_the_files_of_a_deleted_bucket_only_under_the_same_id(history, shares_id):
    established = create(REAL_MS, lifecycle="a")
    merge = make_merge([established], [delete(create(INTERIM_MS, history))], Terms.REPLACEMENT)
    expected = ["give 'b' the other's lifecycle setting"] if shares_id else []
    assert list_harms(merge, KEYS, KEYS) == expected


def test_a_deleted_bucket_that_the_other_members_have_purged_is_not_harmed():
    deleted = play("b", "cd", REAL_MS)
    assert list_harms(make_merge([retention.purge(deleted, [1])], [deleted]), KEYS, KEYS) == []
