"""The boundaries of the rules for one bucket's metadata: votes, retention, ballots and leases."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model import bucket as bucket_module
from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import (
    CHANGES_MAX,
    CLOSING,
    DELETION,
    ENTRY_PREFIX,
    Bucket,
    BucketLeaseTable,
    BucketProperties,
    BucketVote,
    RetainedBucket,
    describe_name,
    fit_into_message,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import RETRIED_MS

PLAIN = BucketProperties()
PUBLIC = BucketProperties(public="read")
CREATED = Bucket("b").create(10, 1, PUBLIC)
RETAINED = retention.delete(CREATED, 20, until_ms=500)
VOTE = BucketVote((2, b"n1"), (1, b"n1"), CREATED)


def join(first, second):
    assert first.merge(second) == second.merge(first)
    return first.merge(second)


def configure(state, stamp, **texts):
    return replace(state, properties=state.properties.with_documents(stamp, texts))


def test_a_creation_records_its_times_and_has_no_configuration():
    state = Bucket("b", 1, stamp=20).create(30, 3, PLAIN)
    assert state == Bucket("b", 2, False, 30, created_ms=3, since=20, made=30)
    assert state.properties.document("cors") == ""


def test_a_deleted_bucket_takes_no_configuration_from_a_concurrent_change():
    assert join(CREATED.delete(20), configure(CREATED, 21, cors="rule")) == CREATED.delete(20)


def test_documents_do_not_decide_between_changes_with_one_timestamp():
    loser, winner = (CREATED.change(20, BucketProperties(max_bytes=size)) for size in (1, 2))
    assert join(configure(loser, 15, cors="rule"), winner) == configure(winner, 15, cors="rule")


def test_neither_votes_nor_retention_decide_between_deletions_with_one_timestamp():
    loser, winner = (configure(CREATED, 15, cors=text).delete(20) for text in "ab")
    for rival in (loser, loser.with_vote(VOTE), replace(loser, retained=RETAINED.retained)):
        assert join(rival, winner).properties == winner.properties


def test_votes_merge_into_the_highest_promise_and_the_latest_proposal():
    promise = BucketVote((3, b"n2"))
    applied = replace(VOTE, proposal=None)
    assert join(VOTE, promise) == replace(VOTE, promised=promise.promised)
    assert join(VOTE, applied) == applied
    assert CREATED.with_vote(VOTE).with_vote(promise).vote == join(VOTE, promise)


def test_a_vote_outlives_the_state_that_carried_it():
    voted = CREATED.with_vote(VOTE)
    assert join(voted, CREATED.delete(20)) == voted.delete(20)
    assert voted.delete(20).create(30, 3, PLAIN).vote == VOTE


def test_concurrent_deletions_retain_the_newest_settings_for_the_shorter_time():
    changed = CREATED.change(15, PLAIN)
    result = join(RETAINED, retention.delete(changed, 18, until_ms=400))
    assert result.retained == (RetainedBucket(changed, 20, 400),)


def test_a_change_that_raced_with_the_deletion_reaches_the_retained_bucket():
    changed = CREATED.change(15, PLAIN)
    rival = changed.with_idempotency_key(b"change", 15).with_vote(VOTE)
    assert join(RETAINED, rival).retained == (RetainedBucket(changed, 20, 500),)


def test_a_purge_wins_over_the_retention_of_its_generation_only():
    recreated = RETAINED.create(30, 3, PLAIN)
    twice_retained = retention.delete(recreated, 40, until_ms=600)
    assert join(RETAINED, retention.purge(RETAINED, [1])).retained == ()
    assert join(twice_retained, RETAINED) == twice_retained
    assert join(twice_retained, retention.purge(recreated, [1])).retained == (
        twice_retained.retained[1],
    )


def test_a_state_without_history_has_only_the_settings():
    state = RETAINED.with_idempotency_key(b"delete", 20).with_vote(VOTE)
    assert state.without_history() == CREATED.delete(20)


def test_an_undeleted_bucket_keeps_its_id_and_needs_its_data():
    recreated = RETAINED.create(30, 3, PLAIN)
    undeleted = retention.undelete(RETAINED, RETAINED.retained[0], 30)
    assert RETAINED.stored_buckets() == {CREATED.bucket_id: CREATED}
    assert recreated.stored_buckets().keys() == {CREATED.bucket_id, recreated.bucket_id}
    assert undeleted.stored_buckets() == {CREATED.bucket_id: undeleted}
    states = (CREATED, RETAINED, undeleted, undeleted.delete(40))
    assert [state.retains_deleted_data for state in states] == [False, True, True, False]


def test_a_bucket_id_depends_on_the_name_and_never_changes():
    assert Bucket("b", 1).bucket_id.hex() == "c1b90c9b9e0a9cb1"
    assert Bucket("other", 1).bucket_id != CREATED.bucket_id


def test_a_bucket_was_last_empty_at_its_last_deletion_or_else_at_its_creation():
    deleted = CREATED.delete(7 << LOGICAL_BITS)
    states = (CREATED, deleted, deleted.create(9 << LOGICAL_BITS, 9, PLAIN))
    assert [state.last_emptied_at_ms for state in states] == [1, 7, 7]


def test_a_restore_follows_the_deletion_at_once_and_reopens_the_bucket():
    stamp = 7 << LOGICAL_BITS
    deleted = configure(CREATED, 15, **{CLOSING: "n1"}).delete(stamp)
    reopened = PUBLIC.with_documents(stamp + 1, {CLOSING: ""})
    assert deleted.restore() == deleted.create(stamp + 1, 7, reopened)


@pytest.mark.parametrize(
    ("name", "stamp", "is_in_doubt"),
    [(DELETION, 11, True), (DELETION, 10, False), ("cors", 11, False)],
)
def test_only_a_deletion_that_began_after_the_creation_is_in_doubt(name, stamp, is_in_doubt):
    assert configure(CREATED, stamp, **{name: "n1"}).is_deletion_in_doubt == is_in_doubt


def test_idempotency_keys_expire_by_age():
    last_stamp = 10 + (RETRIED_MS << LOGICAL_BITS)
    state = CREATED.with_idempotency_key(b"expired", 9).with_idempotency_key(b"oldest", 10)
    changes = state.with_idempotency_key(b"newest", last_stamp).changes
    assert changes == ((b"newest", last_stamp), (b"oldest", 10))


def test_only_the_newest_idempotency_keys_are_kept_across_generations():
    state = CREATED
    for stamp in range(CHANGES_MAX + 1):
        state = state.with_idempotency_key(b"%d" % (99 - stamp), stamp)
    state = state.delete(20).create(30, 3, PLAIN)
    assert sorted(dict(state.changes).values()) == list(range(1, CHANGES_MAX + 1))


@pytest.mark.parametrize(("intent_stamp", "made"), [(9, 10), (10, 10), (11, 12)])
def test_a_change_outranks_every_announced_creation(intent_stamp, made):
    state = CREATED.with_intent(intent_stamp)
    assert state.last_stamp == made
    assert state.change(20, PLAIN) == replace(state, stamp=20, properties=PLAIN, made=made)


def test_a_ballot_that_displaces_an_intent_still_outranks_its_creation():
    state = CREATED.with_intent(11)
    assert state.with_ballot(12).made == CREATED.made
    late_stamp = 12 + (RETRIED_MS << LOGICAL_BITS)
    result = state.with_ballot(late_stamp)
    assert (len(result.changes), result.made, result.last_ballot) == (1, 12, late_stamp)


def test_the_next_ballot_exceeds_every_timestamp_of_the_state():
    states = (
        CREATED.change(20, PLAIN),
        configure(CREATED, 20, cors="rule"),
        CREATED.with_intent(19),
        CREATED.with_ballot(20),
    )
    assert [state.last_ballot for state in states] == [20] * 4
    assert (Bucket("b").last_stamp, Bucket("b").last_ballot) == (0, 0)


def test_only_a_later_ballot_or_creation_may_overwrite_a_change():
    changed = CREATED.change(20, PLAIN)
    assert not changed.may_overwrite_change(changed, 20)
    assert changed.with_ballot(21).may_overwrite_change(changed, 20)
    assert Bucket("b").create(11, 1, PLAIN).may_overwrite_change(changed, 20)
    assert not changed.delete(21).may_overwrite_change(changed, 20)


def test_a_ballot_is_no_change_of_the_metadata():
    assert CREATED.has_same_metadata(CREATED.with_ballot(20))
    assert not CREATED.has_same_metadata(CREATED.change(20, PUBLIC))


@pytest.mark.parametrize(
    ("old_stamp", "expected"),
    [
        (10, configure(CREATED.change(30, PUBLIC), 15, cors="rule")),
        (15, configure(CREATED, 30, cors="rule")),
    ],
)
def test_a_repeated_change_restamps_only_its_own_settings(old_stamp, expected):
    state = configure(CREATED, 15, cors="rule")
    assert state.restamp(state.settings_stamped_at(old_stamp), 30) == expected


def test_a_system_entry_is_told_from_a_bucket_and_described_without_its_name():
    assert not CREATED.is_system_entry
    assert Bucket(ENTRY_PREFIX + "key/root").is_system_entry
    assert describe_name("b") == "bucket 'b'"
    assert describe_name(ENTRY_PREFIX + "key/root") == "an access key"


def test_a_lease_is_exclusive_until_it_expires_or_a_later_generation_is_claimed():
    leases = BucketLeaseTable(10)
    assert leases.grant("b", 1, "first", now=0)
    assert leases.grant("b", 1, "first", now=9)
    assert not leases.grant("b", 1, "second", now=9)
    assert leases.grant("b", 1, "second", now=10)
    assert leases.grant("other", 1, "third", now=11)
    assert leases.grant("b", 2, "fourth", now=12)
    assert leases.grant("other", 1, "fifth", now=21)
    assert leases.lease_count == 2


@pytest.mark.parametrize(("bytes_max", "page_size"), [(0, 1), (7, 1), (8, 2), (100, 3)])
def test_a_page_counts_proposals_and_retained_buckets(monkeypatch, bytes_max, page_size):
    monkeypatch.setattr(bucket_module, "PAGE_BYTES_MAX", bytes_max)
    monkeypatch.setattr(bucket_module, "PAGE_BUCKETS_MAX", 3)
    state = configure(CREATED, 15, cors="xx")
    deleted = retention.delete(configure(CREATED, 15, cors="x"), 20, until_ms=500)
    assert (
        len(fit_into_message([deleted.with_vote(replace(VOTE, proposal=state))] * 4)) == page_size
    )
