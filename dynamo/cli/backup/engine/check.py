"""Verifies a backup's blobs, and that every blob referenced by a snapshot exists."""

from collections.abc import Iterator
from contextlib import closing

from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.cluster_client import THREADS
from dynamo.cli.backup.engine.progress import BackupProgress, format_record
from dynamo.cli.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.cli.backup.engine.revocations import list_revocation_blobs
from dynamo.cli.backup.rules.snapshots import (
    BackupState,
    PageEntry,
    referenced_blobs,
    snapshot_file_name,
)
from dynamo.cli.support.threads import run_in_threads
from dynamo.client.failure import Failure

DAMAGED_CONTENT = "Its content in the backup is damaged or missing."


def verify_blobs(repo: BackupRepository, progress: BackupProgress) -> None:
    """Read and verify all blobs, marking the damaged ones."""

    def verify_blob(blob: tuple[str, int]) -> None:
        try:
            repo.read_blob(blob[0])
        except BackupFileDamaged:
            progress.count("corrupt")
        progress.advance(blob[1])
        progress.count("bytes", blob[1])

    progress.expect(sum(size for _, size in repo.list_blobs()))
    progress.begin("Reading")
    run_in_threads(repo.list_blobs(), lambda: verify_blob, THREADS)


def require_intact(repo: BackupRepository, time_ms: int) -> None:
    """Raise `Failure` unless a snapshot's file lists are readable and all its blobs exist."""
    for _, is_damage, message in find_faults(repo, [time_ms]):
        if is_damage:
            raise Failure(
                t"The snapshot {snapshot_file_name(time_ms)} is damaged, so nothing was pruned. "
                t"{message:lines} Run `dynamo backup check`, then `dynamo backup make`."
            )


def find_faults(repo: BackupRepository, times: list[int]) -> Iterator[tuple[int, bool, str]]:
    """Yield (snapshot time, is_damage, message) for each fault in these snapshots.

    `is_damage` is False for data that could not be read from the cluster during the backup.
    """
    with closing(pages.DiskBackedNameSet()) as intact_pages:
        for time_ms in times:
            try:
                for is_damage, message in _check_snapshot(
                    repo, repo.read_snapshot(time_ms), intact_pages
                ):
                    yield time_ms, is_damage, message
            except BackupFileDamaged as error:
                yield time_ms, True, f"{error} is damaged."


def _check_snapshot(
    repo: BackupRepository, snapshot: BackupState, intact_pages: pages.DiskBackedNameSet
) -> Iterator[tuple[bool, str]]:
    """Yield one snapshot's faults. `intact_pages` caches intact pages shared between snapshots."""
    if not all(map(repo.has_blob, list_revocation_blobs(snapshot.catalog))):
        yield True, "A part of the list of revoked keys and permissions is damaged or missing."
    for state in snapshot.buckets:
        name = state.bucket.name
        if state.problem:
            yield False, describe_unreadable_item(name, state.problem)
        indexes, damaged_files = pages.separate_damaged_indexes(repo, state.indexes)
        for file in damaged_files:
            yield True, describe_lost_index(name, file)
        for after, page in pages.list_pages(repo, indexes):
            if (file := repo.blob_name(page.piece)) not in intact_pages:
                faults = list(_check_page(repo, name, after, page))
                yield from faults
                if not faults:
                    intact_pages.add(file)


def _check_page(
    repo: BackupRepository, bucket: str, after: str, page: PageEntry
) -> Iterator[tuple[bool, str]]:
    try:
        missing_blobs = {
            piece for piece in pages.read_blob_references(repo, page) if not repo.has_blob(piece)
        }
        records = pages.read_page(repo, page, after) if missing_blobs or page.gaps else []
    except BackupFileDamaged:
        yield True, describe_lost_page(bucket, page)
        return
    for record in records:
        if not missing_blobs.isdisjoint(referenced_blobs([record])):
            yield True, f"{format_record(bucket, record)}: {DAMAGED_CONTENT}"
        elif record.problem:
            yield False, describe_unreadable_item(format_record(bucket, record), record.problem)


def describe_unreadable_item(name: str, problem: str) -> str:
    """Describe a file or bucket that could not be read during the backup."""
    return f"{name} is outdated or missing in the backup. {problem}"


def describe_lost_index(bucket: str, file: str) -> str:
    return f"{bucket}: Many files are missing, because {file} is damaged or missing."


def describe_lost_page(bucket: str, page: PageEntry) -> str:
    last_key = page.last.partition("\0")[0]
    return f"{bucket}: The list of {page.versions:,} files up to {last_key} is damaged or missing."
