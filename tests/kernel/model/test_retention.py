"""Which deleted buckets are retained, and which generation an undelete brings back."""

from functools import reduce
from itertools import permutations

import pytest
from msgspec.structs import replace

from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.bucket_limits import BucketLimits
from dynamo.kernel.model.formats.entries import PERMISSION_PREFIX


def deleted_again_and_again(count: int) -> Bucket:
    """Return a name with so many retained buckets. The later ones expire first."""
    state = Bucket("b")
    for number in range(1, count + 1):
        state = retention.delete(
            state.create(2 * number, 1, BucketProperties()), 2 * number + 1, 1000 - number
        )
    return state


def limit_to(buckets: int) -> BucketLimits:
    return BucketLimits(buckets=buckets, buckets_per_key=9, settings_bytes=10**6, key_share=1.0)


def test_the_limit_per_name_spares_the_oldest_and_the_newest_buckets() -> None:
    assert retention.over_per_name_limit(deleted_again_and_again(retention.PER_NAME_MAX)) == []
    state = deleted_again_and_again(retention.PER_NAME_MAX + 2)
    assert retention.over_per_name_limit(state) == list(state.retained[1:3])


def test_the_limit_of_the_cluster_spares_the_buckets_that_were_deleted_first() -> None:
    retained = deleted_again_and_again(3).retained
    assert retention.over_cluster_limit(retained[::-1], limit_to(3)) == []
    assert retention.over_cluster_limit(retained[::-1], limit_to(2)) == [retained[2]]


def test_a_purge_and_an_undelete_leave_the_other_generations_retained() -> None:
    state = deleted_again_and_again(3)
    first, second, third = state.retained
    assert retention.purge(state, [second.generation]).retained == (first, third)
    assert retention.undelete(state, second, 99).retained == (first, third)


def test_a_second_undelete_finds_the_same_files() -> None:
    state = deleted_again_and_again(1)
    bucket_id = state.retained[0].bucket.bucket_id
    for stamp in (10, 20):
        state = retention.undelete(state, state.retained[0], stamp)
        assert (state.bucket_id, state.retained) == (bucket_id, ())
        state = retention.delete(state, stamp + 1, 1000)


def test_an_undelete_cannot_follow_the_purge_of_its_generation() -> None:
    state = deleted_again_and_again(2)
    first, second = state.retained
    proposal = retention.undelete(state, first, 99)
    assert retention.revives_purged_data(retention.purge(state, [first.generation]), proposal)
    assert not retention.revives_purged_data(retention.purge(state, [second.generation]), proposal)


SNAPSHOT = Bucket("b").create(10, 1, BucketProperties())
FIRST_DELETION = retention.delete(SNAPSHOT, 20, 1000).as_confirmed()
UNDELETED = retention.undelete(FIRST_DELETION, FIRST_DELETION.retained[0], 30)
DELETION_AFTER_RESTORE = retention.delete(SNAPSHOT, 40, 2000)


@pytest.mark.parametrize("is_purged", [False, True])
def test_members_converge_on_a_confirmed_deletion_that_an_undelete_has_missed(is_purged):
    deletion = retention.purge(DELETION_AFTER_RESTORE, [1] * is_purged).as_confirmed()
    result = UNDELETED.merge(deletion)
    assert result == deletion.merge(UNDELETED)
    assert (result.deleted, list(result.stored_buckets())) == (True, [SNAPSHOT.bucket_id])
    assert result.retained[0].until_ms == (0 if is_purged else 2000)
    undeleted_again = retention.undelete(result, result.retained[0], result.last_stamp + 1)
    for states in permutations([SNAPSHOT, FIRST_DELETION, UNDELETED, deletion]):
        assert reduce(Bucket.merge, states, result) == result
        assert reduce(Bucket.merge, states).deleted
        assert reduce(Bucket.merge, states, undeleted_again) == undeleted_again


@pytest.mark.parametrize(
    ("bucket", "deletion"),
    [
        (UNDELETED, FIRST_DELETION),
        (UNDELETED, DELETION_AFTER_RESTORE),
        (UNDELETED, DELETION_AFTER_RESTORE.merge(FIRST_DELETION)),
        (FIRST_DELETION.create(30, 1, BucketProperties()), DELETION_AFTER_RESTORE.as_confirmed()),
        (replace(UNDELETED, created_ms=2), DELETION_AFTER_RESTORE.as_confirmed()),
        (replace(UNDELETED, since=0), DELETION_AFTER_RESTORE.as_confirmed()),
    ],
    ids=["undone", "unconfirmed", "concurrent", "recreated", "other cluster", "merged clusters"],
)
def test_no_other_deletion_affects_a_later_generation(bucket, deletion):
    assert bucket.merge(deletion).without_history() == bucket.without_history()


def test_a_confirmed_revocation_outranks_only_the_grants_that_precede_it():
    grant = replace(SNAPSHOT, name=f"{PERMISSION_PREFIX}00/key/read")
    revocation = grant.delete(40).as_confirmed()
    assert grant.delete(20).create(30, 3, BucketProperties()).merge(revocation).deleted
    assert revocation.create(41, 4, BucketProperties()).merge(revocation).exists
