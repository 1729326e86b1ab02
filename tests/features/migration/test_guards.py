"""The rules that decide who may write, and which source may continue."""

import pytest

from dynamo.errors import BucketMigrating, MigrationRunEnded
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.migration.rules.state import (
    MigrationState,
    SourceIdentity,
    choose_settings,
    digest_setting,
    explain_other_source,
    is_likely_same_bucket,
)
from dynamo.kernel.coordinator.migration_guard import require_record_writer, require_writer
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.migration import MIGRATION_RUN
from dynamo.kernel.model.formats.upload_names import make_upload_id, marker_key, part_key
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING, make_version_id, record_key

PLAIN = Bucket("box").create(1, 1, BucketProperties())
MIGRATING = PLAIN.change(2, PLAIN.properties.with_documents(2, {MIGRATION_RUN: "latest"}))
FILES = ("a", record_key("a", make_version_id(1, 1)))
UPLOADS = (marker_key("a", make_upload_id(1, "f")), part_key("a", make_upload_id(1, "f"), 1))


def find_refusal(bucket, key, run_id, is_delete):
    migrating = {PLAIN.bucket_id: MIGRATING} if bucket is MIGRATING else {}
    try:
        require_record_writer(migrating, PLAIN.bucket_id, key.encode(), run_id, is_delete=is_delete)
    except (BucketMigrating, MigrationRunEnded) as error:
        return str(error)
    return ""


@pytest.mark.parametrize("is_delete", [False, True])
@pytest.mark.parametrize("key", [*FILES, *UPLOADS, "\0progress"])
@pytest.mark.parametrize(
    ("bucket", "run_id", "refusal"),
    [
        (PLAIN, "", ""),
        (PLAIN, "latest", "finished or abandoned"),
        (MIGRATING, "", "'box' is read-only"),
        (MIGRATING, "latest", ""),
        (MIGRATING, "earlier", "A later run"),
    ],
)
def test_only_the_latest_run_writes_before_the_end_and_only_clients_after_it(
    bucket, run_id, refusal, key, is_delete
):
    is_guarded = key in FILES or (key in UPLOADS and not is_delete)
    message = find_refusal(bucket, key, run_id, is_delete)
    assert refusal in message if refusal and is_guarded else not message


def test_a_bucket_without_a_migration_admits_only_clients():
    require_writer(PLAIN, "")
    require_writer(None, "")
    with pytest.raises(MigrationRunEnded):
        require_writer(PLAIN, "latest")


@pytest.mark.parametrize(
    ("recorded", "source", "reason"),
    [
        (("a", True, "id"), ("b", True, "id"), ""),
        (("a", True, "id"), ("a", True, "other"), "from another store"),
        (("a", True, "", "bob"), ("a", True, "id"), ""),
        (("a", True, "", "bob"), ("a", True, "", "bob"), ""),
        (("a", True, "", "bob"), ("b", True, "", "bob"), "from another store"),
        (("a", True, "", "bob"), ("a", True, "", "ann"), "Use the key 'bob' or MinIO's root key"),
        (("a", True, "id"), ("a", True, "", "bob"), "Use MinIO's root key"),
        (("a", True, "id"), ("a", False), "from another store"),
    ],
)
def test_only_the_same_store_with_no_narrower_key_continues(recorded, source, reason):
    state = MigrationState(SourceIdentity(*recorded), 5)
    message = explain_other_source(state, SourceIdentity(*source), 5)
    assert reason in message if reason else not message
    assert (reason or "created again") in explain_other_source(state, SourceIdentity(*source), 6)


@pytest.mark.parametrize(("recorded_ms", "created_ms"), [(0, 5), (5, 0), (0, 0)])
def test_an_unknown_creation_date_proves_nothing(recorded_ms, created_ms):
    source = SourceIdentity("a")
    assert not explain_other_source(MigrationState(source, recorded_ms), source, created_ms)


def test_a_bucket_is_likely_the_same_if_at_least_half_of_its_copies_are_kept():
    assert [is_likely_same_bucket(kept, 2) for kept in (1, 2, 3)] == [False, True, True]


@pytest.mark.parametrize(
    ("name", "here", "copied", "there", "outcome"),
    [
        ("tags", None, None, "a", "follows"),
        ("tags", "a", "a", "b", "follows"),
        ("tags", "a", "a", None, "follows"),
        ("tags", "a", None, "a", "stays"),
        ("tags", "own", None, None, "stays"),
        ("tags", "own", None, "a", "conflicts"),
        ("tags", "own", "a", "b", "conflicts"),
        (VERSIONING, "Suspended", None, "Enabled", "follows"),
        (VERSIONING, "Enabled", "Enabled", None, "stays"),
        (LOCK, "on", "on", None, "stays"),
    ],
)
def test_a_setting_follows_the_source_unless_it_was_set_here(name, here, copied, there, outcome):
    properties = BucketProperties().with_documents(1, {name: here or ""})
    digests = {name: digest_setting(copied)} if copied else {}
    changes = {"cors": "rules"} | ({name: there} if outcome == "follows" else {})
    assert choose_settings(properties, digests, {name: there, "cors": "rules"}) == (
        changes,
        digests | {name: digest_setting(value) for name, value in changes.items()},
        [name] * (outcome == "conflicts"),
    )


@pytest.mark.parametrize(
    ("name", "there", "is_conflict"),
    [(POLICY, '{"a":1}', False), (POLICY, '{"a":2}', True), ("tags", '{"a":1}', True)],
)
def test_only_a_policy_may_differ_in_its_formatting(name, there, is_conflict):
    properties = BucketProperties().with_documents(1, {name: '{"a": 1}'})
    assert choose_settings(properties, {}, {name: there}) == ({}, {}, [name] * is_conflict)
