"""Backups of a cluster that has deleted many keys, grants and buckets."""

import json
from pathlib import Path

import msgspec
import pytest

from dynamo.cli.backup.engine.repository import BackupRepository
from dynamo.client.failure import EXIT_TEMPFAIL
from dynamo.features.backup import table_reader
from dynamo.features.backup.rules.manifest import Catalog
from tests.features.backup.secured import Secured
from tests.support.aged import job_tombstones

pytestmark = pytest.mark.long

JOBS = 60


@pytest.fixture
def aged(monkeypatch) -> Secured:
    """Return a cluster with a history of several responses, and a reader of the bucket "docs"."""
    monkeypatch.setattr(table_reader, "SEGMENT_STATES_MAX", 20)
    monkeypatch.setattr(table_reader, "RESPONSE_STATES_MAX", 70)
    cluster = Secured()
    cluster.s3.cluster.wait(cluster.s3.cluster.up[0].buckets.merge(job_tombstones(JOBS)))
    cluster.make_bucket("docs")
    cluster.make_key("reader")
    cluster.set_grant("docs", "reader")
    return cluster


def test_a_later_backup_reads_only_the_new_revocations(aged, monkeypatch) -> None:
    aged.snapshot()
    assert json.loads(Path("dir/backup.json").read_text())["format"] == 2
    aged.admin("DELETE", "/v1/keys/reader")
    names = []
    describe = table_reader.read_permissions

    def note_names(states, table):
        names.extend(state.name for state in states)
        return describe(states, table)

    monkeypatch.setattr(table_reader, "read_permissions", note_names)
    aged.snapshot()
    assert len(names) == 2
    assert "\0key/reader" in names


def test_a_cluster_with_few_revocations_keeps_the_first_format() -> None:
    Secured().snapshot()
    assert json.loads(Path("dir/backup.json").read_text())["format"] == 1


def test_the_first_segment_raises_the_format(aged, monkeypatch) -> None:
    for limit, version in ((1024, 1), (20, 2), (1024, 2)):
        monkeypatch.setattr(table_reader, "SEGMENT_STATES_MAX", limit)
        aged.run("make dir")
        assert json.loads(Path("dir/backup.json").read_text())["format"] == version


def test_no_revoked_key_returns_from_an_earlier_snapshot_or_another_backup(aged) -> None:
    aged.run("make stale")
    before = aged.snapshot()
    aged.admin("DELETE", "/v1/keys/reader")
    aged.snapshot()
    aged.snapshot()
    new = Secured(aged)
    new.run("restore dir --yes --as-of", 0, before)
    assert new.can_read("docs/private", "owner")
    assert not new.can_read("docs/private", "reader")
    assert new.s3.cluster.up[0].buckets.get("\0key/ci-000007").generation == 1
    new.run("restore stale --yes")
    assert not new.can_read("docs/private", "reader")


def test_a_key_that_is_revoked_between_two_responses_is_recorded(aged) -> None:
    def revoke(route: str, body: bytes) -> None:
        if route == "catalog" and aged.asked[route] == 2:
            aged.admin("DELETE", "/v1/keys/reader")

    aged.before = revoke
    aged.snapshot()
    new = Secured(aged)
    new.run("restore dir --yes")
    reader = new.s3.cluster.up[0].buckets.get("\0key/reader")
    assert (reader.generation, reader.deleted) == (1, True)


def test_an_earlier_release_of_the_command_gets_all_revocations_at_once(aged) -> None:
    response = aged.client().request("GET", "/v1/backup/catalog")
    catalog = msgspec.msgpack.decode(response.body, type=Catalog)
    assert not catalog.segments
    assert sum(entry.is_deleted for entry in catalog.permissions.entries) == 2 * JOBS


def test_pruning_keeps_the_segments_and_a_lost_one_is_reported_and_saved_again(
    aged, monkeypatch
) -> None:
    files = []
    put = BackupRepository.put_blob

    def note_file(folder, data):
        piece = put(folder, data)
        files.extend([folder.blob_name(piece)] * (b"ci-000007" in data))
        return piece

    monkeypatch.setattr(BackupRepository, "put_blob", note_file)
    aged.snapshot()
    aged.s3.cluster.pass_time(5)
    aged.snapshot()
    aged.s3.cluster.pass_time(5)
    aged.run("prune dir --keep 1s --yes")
    aged.run("check dir")
    next(Path("dir").rglob(files[0])).unlink()
    assert "revoked keys" in aged.run("check dir", 1).output
    assert "only a damaged snapshot records" in Secured(aged).run("restore dir --yes").output
    aged.snapshot()
    aged.run("check dir")


def test_no_segment_is_saved_without_a_state_whose_row_is_corrupt(aged) -> None:
    rows = aged.s3.cluster.up[0].buckets.engine.tables["buckets"]
    row = b"\0key/ci-000007"
    intact = rows.values[row]
    rows.set(row, intact[:-1])
    aged.run("make dir", EXIT_TEMPFAIL)
    rows.set(row, intact)
    aged.snapshot()
    new = Secured(aged)
    new.run("restore dir --yes")
    assert new.s3.cluster.up[0].buckets.get(row.decode()).generation == 1
