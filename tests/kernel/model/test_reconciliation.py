"""What becomes of the files, versions and entries of one name when two clusters merge."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model.bucket import Bucket, RetainedBucket
from dynamo.kernel.model.formats.entries import WEBHOOK_PREFIX
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.reconciliation import IMPORTS, RETENTION_MS, import_cutoff_ms, reconcile
from tests.support.bucket_tables import INTERIM_MS, KEY, NOW_MS, REAL_MS, play

AFTER = NOW_MS << LOGICAL_BITS


def reconcile_histories(real_history, interim_history, name="b", real_ms=REAL_MS):
    """Return the established, the interim and the reconciled state."""
    real = play(name, real_history, real_ms)
    interim = play(name, interim_history, INTERIM_MS)
    return real, interim, reconcile(real, interim, after=AFTER, now_ms=NOW_MS)


def configure(bucket, conflicts="latest", **documents):
    properties = bucket.properties.with_documents(bucket.stamp, documents)
    return replace(bucket, properties=replace(properties, conflicts=conflicts))


@pytest.mark.parametrize("times_ms", [(30, 10, 20), (10, 30, 20), (10, 20, 30)])
def test_the_result_is_stamped_just_after_both_states_and_the_merge(times_ms):
    real_ms, interim_ms, after_ms = times_ms
    real = play("b", "c", real_ms)
    interim = play("b", "c", interim_ms)
    result = reconcile(real, interim, after=after_ms << LOGICAL_BITS, now_ms=NOW_MS)
    assert result == replace(real, made=(30 << LOGICAL_BITS) + 1)


def test_an_interim_revocation_of_a_key_gets_the_time_of_the_merge():
    _, _, result = reconcile_histories("c", "cp", KEY)
    assert (result.exists, result.stamp) == (False, AFTER + 1)


@pytest.mark.parametrize(
    ("real_history", "interim_history", "generation"),
    [("c", "cp", 2), ("c", "cpcp", 3), ("cpcpc", "cp", 3)],
)
def test_an_interim_deletion_removes_no_established_webhook(
    real_history, interim_history, generation
):
    real, _, result = reconcile_histories(real_history, interim_history, WEBHOOK_PREFIX + "hook")
    assert (result.exists, result.generation) == (True, generation)
    assert result.properties == real.properties


@pytest.mark.parametrize("interim_history", ["c", "cpc"])
@pytest.mark.parametrize(
    ("conflicts", "real_status", "interim_status", "status"),
    [
        ("latest", "", "Enabled", "Enabled"),
        ("latest", "", "", ""),
        ("latest", "Enabled", "Suspended", "Enabled"),
        ("siblings", "", "Enabled", "Enabled"),
    ],
)
def test_interim_versions_stay_readable_and_siblings_are_kept(
    interim_history, conflicts, real_status, interim_status, status
):
    real = configure(play("b", "c", REAL_MS), conflicts, **{VERSIONING: real_status})
    interim = configure(play("b", interim_history, INTERIM_MS), **{VERSIONING: interim_status})
    result = reconcile(real, interim, after=AFTER, now_ms=NOW_MS)
    assert result.properties.document(VERSIONING) == status
    assert result.properties.conflicts == conflicts
    assert result.bucket_id == real.bucket_id


@pytest.mark.parametrize(
    ("real_history", "interim_history", "real_ms", "cutoff_ms"),
    [
        ("c", "cpc", REAL_MS, 0),
        ("cpc", "c", REAL_MS, REAL_MS + 1),
        ("cp", "c", REAL_MS, REAL_MS + 1),
        ("cp", "cdu", REAL_MS, REAL_MS + 1),
        ("cp", "cpc", REAL_MS, 0),
        ("cp", "c", INTERIM_MS + 100, INTERIM_MS - 1),
    ],
)
def test_interim_files_are_imported_but_not_those_of_a_deleted_bucket_with_their_id(
    real_history, interim_history, real_ms, cutoff_ms
):
    _, interim, result = reconcile_histories(real_history, interim_history, real_ms=real_ms)
    assert import_cutoff_ms(result, interim.bucket_id) == cutoff_ms
    assert import_cutoff_ms(result, result.bucket_id) is None
    (source,) = result.retained
    assert source.bucket.bucket_id == interim.bucket_id != result.bucket_id
    assert source.until_ms == NOW_MS + RETENTION_MS


@pytest.mark.parametrize(("real_history", "interim_history"), [("c", "cpcp"), ("cdc", "cpc")])
def test_nothing_is_imported_from_a_deleted_bucket_or_the_same_id(real_history, interim_history):
    real, _, result = reconcile_histories(real_history, interim_history)
    assert result.properties == real.properties
    assert result.stored_buckets().keys() == real.stored_buckets().keys()


def test_an_import_ends_with_its_generation():
    _, interim, result = reconcile_histories("c", "cpc")
    deleted = result.delete(result.last_stamp + 1)
    for state in (deleted, deleted.restore(), configure(interim, **{IMPORTS: "damaged"})):
        assert import_cutoff_ms(state, interim.bucket_id) is None


def test_a_second_merge_keeps_the_imports_of_the_first():
    _, interim, first_result = reconcile_histories("c", "cpc")
    third = play("b", "cp", NOW_MS)
    result = reconcile(first_result, third, after=0, now_ms=NOW_MS)
    assert import_cutoff_ms(result, interim.bucket_id) == 0


def test_a_live_bucket_is_not_retained_because_the_other_cluster_deleted_its_id():
    real, _, result = reconcile_histories("c", "cd")
    assert (result.bucket_id, result.retained) == (real.bucket_id, ())


def test_a_retained_bucket_that_is_also_imported_keeps_its_settings_for_an_undelete():
    real, _, result = reconcile_histories("cd", "c")
    (old,) = real.retained
    renumbered = replace(old.bucket, generation=2, data_generation=1)
    assert result.retained == (RetainedBucket(renumbered, old.stamp, NOW_MS + RETENTION_MS),)


@pytest.mark.parametrize(
    ("real_history", "interim_history", "retained_generations", "generation"),
    [("c", "cpc", [3], 4), ("cp", "c", [2], 3), ("cd", "cpcp", [3], 3), ("cp", "cpcp", [], 2)],
)
def test_a_merge_uses_up_no_more_generations_than_it_needs(
    real_history, interim_history, retained_generations, generation
):
    real, _, result = reconcile_histories(real_history, interim_history)
    assert [old.generation for old in result.retained] == retained_generations
    assert (result.generation, result.made) == (generation, AFTER + 1)
    if real.deleted and result.exists:
        assert result.bucket_id == Bucket("b", generation).bucket_id
        assert result.data_generation == 0
