"""An undelete undoes the deletion that it knows, and no later one that a majority has confirmed."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, BucketProperties, RetainedBucket
from tests.support.bucket_tables import KEY

BUCKET = Bucket("b").create(2, 7, BucketProperties())
_DELETED = retention.delete(BUCKET, 10, 1000)
UNDELETED = retention.undelete(_DELETED, _DELETED.retained[0], 20)


def merge(first, second):
    assert first.merge(second) == second.merge(first)
    return first.merge(second)


@pytest.mark.parametrize("changed_at", [25, 35])
@pytest.mark.parametrize("until_ms", [0, 2000])
def test_a_confirmed_later_deletion_is_repeated_with_its_deadline(changed_at, until_ms):
    state = UNDELETED.change(changed_at, UNDELETED.properties)
    deletion = retention.delete(BUCKET, 30, until_ms) if until_ms else BUCKET.delete(30)
    result = merge(state, deletion.as_confirmed())
    stamp = max(changed_at, 30)
    assert (result.deleted, result.stamp, result.generation) == (True, stamp, state.generation)
    (retained,) = result.retained
    assert retained == RetainedBucket(retained.bucket, stamp, until_ms)
    assert retained.bucket.bucket_id == BUCKET.bucket_id


@pytest.mark.parametrize(
    ("state", "deletion"),
    [
        (UNDELETED, BUCKET.delete(30)),
        (UNDELETED, BUCKET.delete(20).as_confirmed()),
        (_DELETED.create(20, 7, BucketProperties()), BUCKET.delete(30).as_confirmed()),
        (replace(UNDELETED, since=BUCKET.made), BUCKET.delete(30).as_confirmed()),
        (replace(UNDELETED, created_ms=8), BUCKET.delete(30).as_confirmed()),
    ],
    ids=["unconfirmed", "not later", "another bucket", "merge of clusters", "another cluster"],
)
def test_any_other_deletion_leaves_the_bucket(state, deletion):
    assert merge(state, deletion).exists


def test_a_key_that_was_created_again_stays_revoked_by_a_later_revocation():
    key = Bucket(KEY).create(2, 7, BucketProperties())
    recreated = key.delete(10).create(20, 8, BucketProperties())
    assert merge(recreated, key.delete(30).as_confirmed()).deleted


def test_only_an_existing_state_overrides_a_deletion():
    deletion = BUCKET.delete(30)
    assert UNDELETED.overrides_later_deletion(deletion)
    assert not UNDELETED.delete(40).overrides_later_deletion(deletion)
    assert not UNDELETED.overrides_later_deletion(BUCKET.change(30, BUCKET.properties))
