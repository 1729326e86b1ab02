"""Checks the buckets that a run is told to leave out, and finds their last copies."""

from collections.abc import Collection
from difflib import get_close_matches
from math import inf
from typing import NamedTuple

from dynamo.cli.backup.engine.progress import WarningCollector
from dynamo.cli.backup.engine.repository import BackupRepository
from dynamo.cli.backup.rules.snapshots import BackupState, BucketState
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.features.backup.rules.manifest import Catalog
from dynamo.text.phrases import render_names


class LastCopy(NamedTuple):
    """A bucket in the newest snapshot that has it."""

    state: BucketState
    time_ms: int
    superseded_ms: int
    """The time of the next snapshot, or else `time_ms`. Retention starts no earlier."""


def find_last_copies(
    repo: BackupRepository, names: Collection[str], before_ms: float = inf
) -> dict[str, LastCopy]:
    """Return the last copy of each of these buckets that a readable snapshot has."""
    copies: dict[str, LastCopy] = {}
    missing_names = set(names)
    snapshots = repo.read_newest_first()
    next_ms = None
    while missing_names and (snapshot := next(snapshots, None)):
        time_ms = snapshot.time_ms
        for state in snapshot.buckets if time_ms < before_ms else ():
            if state.bucket.name in missing_names:
                missing_names.remove(state.bucket.name)
                copies[state.bucket.name] = LastCopy(state, time_ms, next_ms or time_ms)
        next_ms = time_ms
    return copies


def describe_exclusions(snapshot: BackupState | None) -> str:
    """Return a sentence to append to one about a snapshot, or ""."""
    names = snapshot.excluded if snapshot else ()
    return f" It excludes {render_names(names)}." if names else ""


def check_exclusions(
    repo: BackupRepository, catalog: Catalog, excluded: Collection[str], warnings: WarningCollector
) -> None:
    """Raise `Failure` if a name is misspelled, or if no bucket would be saved.

    A name that the backup knows is no mistake, so deleting its bucket stops no scheduled job.
    """
    saved_names = {bucket.name for bucket in catalog.buckets}
    for name in sorted(set(excluded).difference(saved_names, catalog.migrating)):
        if not any(
            name in snapshot.excluded or any(s.bucket.name == name for s in snapshot.buckets)
            for snapshot in repo.read_newest_first()
        ):
            matches = get_close_matches(name, sorted(saved_names), 1)
            advice = f"Did you mean {matches[0]!r}?" if matches else "See `dynamo bucket ls`."
            raise Failure(
                t"Nothing was saved, because --exclude {name!r} names no bucket. {advice}",
                EXIT_NOT_FOUND,
            )
        warnings.add(f"The excluded bucket {name} no longer exists.")
    if saved_names and saved_names.issubset(excluded):
        raise Failure(
            "Nothing was saved, because --exclude names every bucket. Such a snapshot would have "
            "no files, and the earlier ones would expire.",
            EXIT_USAGE,
        )
