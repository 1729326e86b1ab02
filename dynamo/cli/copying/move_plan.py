"""Maps the sources of `dynamo mv` to targets, which are named as in `dynamo cp`.

No target may lie in a source. A suitable order would make one run safe, but a repeat could not tell
a moved file from one that is still to be moved, and would move it over another.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import NamedTuple

from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.copying.plan import base_name, needs_recursive_error
from dynamo.cli.copying.stored_files import StoredFile, describe_file
from dynamo.cli.path_lookup import find_folder_and_file, resolve_final_dot, resolve_target_dots
from dynamo.cli_support.path_arguments import (
    Probe,
    has_files,
    is_file,
    list_folder,
    not_found_error,
)
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath


class Move(NamedTuple):
    source: StoredPath
    target: StoredPath
    listed_source: StoredFile | None = None

    @property
    def size(self) -> int | None:
        return None if self.listed_source is None else self.listed_source.size


class MovePlan:
    """The files that one `dynamo mv` moves."""

    def __init__(
        self,
        client: NodeClient,
        sources: Sequence[StoredPath],
        target: StoredPath,
        exclusions: Exclusions,
        *,
        recursive: bool,
    ) -> None:
        sources = [resolve_final_dot(client, source) for source in sources]
        self.target = target = resolve_target_dots(target)
        if len(sources) > 1 and not target.is_folder:
            raise Failure(f"To move several files, write {target}/ with a slash.", EXIT_USAGE)
        self._client = client
        self._exclusions = exclusions
        self.roots: list[Move] = []
        """The files and folders that the arguments stand for."""

        self.missing_sources: dict[Move, Failure] = {}
        """These do not stop the others, since an interrupted run may have moved them."""

        self.read_failures: dict[StoredPath, Failure] = {}
        """The named files whose content no reachable node has. Their moves fail with this."""

        for source in sources:
            name = base_name(source) if target.is_folder else ""
            new_path = StoredPath(target.bucket, target.key + name)
            try:
                self.roots += [
                    Move(path, new_path.as_folder() if path.is_folder else new_path)
                    for path in self._look_up(source, recursive=recursive)
                    if not exclusions.covers_source(path, is_folder=path.is_folder)
                ]
            except Failure as failure:
                if failure.exit_code != EXIT_NOT_FOUND or len(sources) == 1:
                    raise
                self.missing_sources[Move(source, new_path)] = failure
        self._check_roots()

    @property
    def is_single_file(self) -> bool:
        is_alone = len(self.roots) == 1 and not self.missing_sources
        return is_alone and not self.roots[0].source.is_folder

    def files(self) -> Iterator[Move]:
        """Lazily yield the files to move. Raise `Failure` at one whose target lies in a source."""
        for root in self.roots:
            for move in self._list_files(root):
                for source, _, _ in self.roots:
                    if source.covers(move.target):
                        raise Failure(
                            f"{move.source} would become {move.target}, but {source} is moved too. "
                            "Move it to an unused name first, and from there to the target.",
                            EXIT_USAGE,
                        )
                yield move

    def sizes(self) -> Iterator[int]:
        """Yield the size of each file that is still to be moved."""
        return (self.describe_source(move).size or 0 for move in self.files())

    def describe_source(self, move: Move) -> StoredFile:
        return move.listed_source or describe_file(self._client, move.source) or StoredFile()

    def _list_files(self, root: Move) -> Iterator[Move]:
        source, target, _ = root
        if not source.is_folder:
            yield root
            return
        for entry in list_folder(self._client, source):
            name = entry["key"].removeprefix(source.key)
            if not self._exclusions.covers(source, name):
                yield Move(
                    StoredPath(source.bucket, entry["key"]),
                    StoredPath(target.bucket, target.key + name),
                    StoredFile.from_entry(entry),
                )

    def _look_up(self, source: StoredPath, *, recursive: bool) -> list[StoredPath]:
        client = self._client
        if recursive:
            if source.is_folder and not has_files(client, source) and source.key:
                raise not_found_error(source)
            return find_folder_and_file(client, source)
        if not source.is_folder and self._is_file(source):
            return [source]
        if source.is_folder or Probe(has_files, client, source.as_folder()).result:
            raise needs_recursive_error(source, "move")
        raise not_found_error(source)

    def _is_file(self, source: StoredPath) -> bool:
        try:
            return is_file(self._client, source)
        except Failure as failure:
            if failure.code != "missing_chunks":
                raise
            self.read_failures[source] = failure
            return True

    def _check_roots(self) -> None:
        for source, target, _ in self.roots:
            if source.covers(target):
                relation = "onto" if source == target else "into"
                raise Failure(
                    f"{source} cannot be moved {relation} itself. Nothing was changed.", EXIT_USAGE
                )
        for first, second in permutations(self.roots, 2):
            if first.source.covers(second.source):
                raise Failure(
                    f"{first.source} already includes {second.source}. Name only one of them.",
                    EXIT_USAGE,
                )
            if first.target.covers(second.target):
                raise Failure(
                    f"{first.source} and {second.source} would both go to {first.target}. Move "
                    "them to different folders.",
                    EXIT_USAGE,
                )
