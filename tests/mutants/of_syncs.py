"""Mutants that each omit one sync of the chunk write path, with the tests that detect them."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from dynamo.errors import DynamoError
from tests.kernel.storage import test_staging as real
from tests.mutants.patch import Edit, Mutant
from tests.sim import test_group_sync as simulated

STAGING = "dynamo.kernel.storage.disk.staging:StagingArea"
CHUNKS = "dynamo.kernel.storage.disk.chunks:FileChunks"
RECORDS = "dynamo.kernel.storage.records"
POWER_CUTS = simulated.test_no_power_cut_leaves_a_torn_chunk_or_a_record_without_its_chunks

SITUATIONS_OF: dict[str, Callable[[], bool]] = {}


def _mutant(name: str, breaks: str, test: Callable[[], None], *edits: Edit) -> Mutant:
    def passes() -> bool:
        try:
            test()
        except AssertionError, DynamoError:
            return False
        return True

    SITUATIONS_OF[name] = passes
    return Mutant(name, breaks, ("I6",), edits)


def _on_files(test: Callable[[real.Store], None]) -> None:
    with TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        test(real.Store(Path(directory), patch))


MUTANTS = (
    _mutant(
        "chunk-data-unsynced",
        "A chunk gets its final name before its data is durable.",
        POWER_CUTS,
        Edit(f"{STAGING}._sync_data", "self._files.sync_data(group)", "pass"),
    ),
    _mutant(
        "chunk-name-unsynced",
        "A record is committed before the names of its chunks are durable.",
        POWER_CUTS,
        Edit(f"{STAGING}._sync_names", "self._files.sync_names(", "list("),
    ),
    _mutant(
        "commit-leaves-chunks-staged",
        "The chunks of a record are not flushed before its commit.",
        POWER_CUTS,
        Edit(f"{RECORDS}.record_store:RecordStore.submit_versions", "if staged_chunks or", "if"),
    ),
    _mutant(
        "pending-list-leaves-chunks-staged",
        "The chunks of a very large file are not flushed before they are counted.",
        simulated.test_chunks_are_synced_before_a_pending_list_references_them,
        Edit(
            f"{RECORDS}.record_store:RecordStore.submit_versions",
            "if has_chunks else",
            "if not has_many_chunks(versions) else",
        ),
    ),
    _mutant(
        "repaired-chunk-unsynced",
        "The repair of a referenced chunk is acknowledged while the chunk is only staged.",
        simulated.test_the_repair_of_a_referenced_chunk_is_durable_without_a_commit,
        Edit("dynamo.kernel.replica.local:LocalReplica.write_chunk", "not is_referenced", "True"),
    ),
    _mutant(
        "read-leaves-chunk-staged",
        "A read does not flush a staged chunk.",
        partial(_on_files, real.test_a_group_takes_one_sync_before_and_one_after_its_renames),
        Edit(f"{CHUNKS}._read", "self.sync([digest])", "pass"),
    ),
    _mutant(
        "start-trusts-unsynced-names",
        "A process trusts the chunks that its predecessor renamed but did not sync.",
        partial(_on_files, real.test_a_start_syncs_the_names_that_the_previous_process_has_left),
        Edit(f"{CHUNKS}.__init__", "self.bulk_sync.sync(", "list("),
    ),
)
