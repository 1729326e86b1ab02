"""Checks that restored files are visible to a GET without a version id."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Literal

from dynamo.features.backup.rules.manifest import SavedRecord
from dynamo.features.backup.rules.restoring import CurrentFile, current_versions
from dynamo.features.lifecycle.rules import decode_rules, expiry_of

Obstacle = Literal["marker", "version", "lifecycle"]


def find_obstacles(
    saved: Iterable[SavedRecord], existing: Iterable[SavedRecord], lifecycle: str, now_ms: int
) -> Iterator[tuple[str, Obstacle]]:
    """Yield the saved files that are hidden by a newer version or expired by a lifecycle rule.

    Both listings are sorted by key. In a dry run, the cluster's listing lacks the restored files.
    """
    cluster_files = current_versions(existing)
    cluster_file = next(cluster_files, None)
    for file in current_versions(saved):
        while cluster_file is not None and cluster_file.key < file.key:
            cluster_file = next(cluster_files, None)
        if file.is_deleted:
            continue
        current = file
        if (
            cluster_file is not None
            and cluster_file.key == file.key
            and cluster_file.rank >= file.rank
        ):
            current = cluster_file
        # Different content under the same version id is reported when the record is uploaded.
        if current.version_id != file.version_id and current.content != file.content:
            yield file.key, "marker" if current.is_deleted else "version"
        elif lifecycle and _is_expired(current, lifecycle, now_ms):
            yield file.key, "lifecycle"


def _is_expired(file: CurrentFile, lifecycle: str, now_ms: int) -> bool:
    expiry = expiry_of(decode_rules(lifecycle), file.key, file.as_version())
    return expiry is not None and expiry[0] <= now_ms
