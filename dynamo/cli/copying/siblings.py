"""Asks before `cp` or `mv` overwrites files that have siblings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath, has_siblings, list_folder
from dynamo.client.session import confirm_or_warn
from dynamo.text.phrases import render_names


def confirm_sibling_overwrite(
    client: NodeClient, targets: Iterable[StoredPath], files: Iterable[object], *, yes: bool
) -> None:
    """`targets` are files and folders. `files` lazily yields each path that will be written."""
    conflicted_paths: list[StoredPath] = []
    candidates: set[StoredPath] = set()
    try:
        for target in targets:
            if target.is_folder:
                candidates.update(_find_siblings(client, target))
            elif has_siblings(client, target):
                conflicted_paths.append(target)
        if candidates:
            conflicted_paths += sorted(candidates.intersection(files))
    except Failure as failure:
        if failure.code != "quorum_not_met":
            raise
        confirm_or_warn(f"The target cannot be checked for siblings. {failure.message}", yes)
        return
    if conflicted_paths:
        names = render_names([*map(str, conflicted_paths)])
        confirm_or_warn(f"This overwrites all siblings of {names}.", yes)


def _find_siblings(client: NodeClient, folder: StoredPath) -> Iterator[StoredPath]:
    try:
        for entry in list_folder(client, folder):
            if entry.get("versions", 1) > 1:
                yield StoredPath(folder.bucket, entry["key"])
    except Failure as failure:
        if failure.exit_code != EXIT_DENIED:  # A key may be allowed only to upload.
            raise
