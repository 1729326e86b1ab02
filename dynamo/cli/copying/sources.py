"""The files that the arguments and patterns of `cp`, `mv` or `rm` select."""

from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from dynamo.cli.copying.local_files import resolve_local_path
from dynamo.cli.path_lookup import StoredFile, resolve_path
from dynamo.cli.support.path_arguments import list_folder
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
lazy from dynamo.cli.copying.exclusions import Exclusions

CopyPath = StoredPath | str
"""A path in the store, or a local path. `-` is standard input or output."""


class Source(NamedTuple):
    """A file or a folder that an argument stands for."""

    path: CopyPath
    is_folder: bool
    file: StoredFile | None = None
    """What is known of a file. Of a local one, that is only the size."""


class Sources:
    """Resolves all arguments. One that is missing does not stop the others."""

    def __init__(
        self,
        client: NodeClient,
        arguments: Sequence[CopyPath],
        patterns: Sequence[str],
        verb: str,
        *,
        recursive: bool,
    ) -> None:
        self._client = client
        self.exclusions = exclusions = Exclusions(patterns, len(arguments))
        self.included: list[Source] = []
        self.excluded: list[Source] = []
        self.missing: dict[CopyPath, Failure] = {}
        """An interrupted run may have moved or deleted these."""

        for argument in arguments:
            is_excluded = False
            try:
                for source in self._resolve(argument, verb, recursive):
                    is_excluded &= verb == "copy"  # To cp, a name that is both means the folder.
                    is_excluded |= exclusions.covers_source(source.path, is_folder=source.is_folder)
                    (self.excluded if is_excluded else self.included).append(source)
            except Failure as failure:
                if failure.exit_code != EXIT_NOT_FOUND or len(arguments) == 1:
                    raise
                if not exclusions.covers_source(argument, is_folder=False):
                    self.missing[argument] = failure
        self.is_single_file = len(arguments) == 1 and not any(
            source.is_folder for source in self.included + self.excluded
        )

    def list_files(self, folder: StoredPath) -> Iterator[tuple[str, StoredFile]]:
        """Yield the files that are not excluded, with their paths below the folder."""
        for entry in list_folder(self._client, folder):
            name = entry.key[len(folder.key) :]
            if not self.exclusions.covers(folder, name):
                yield name, StoredFile.from_entry(entry)

    def _resolve(self, argument: CopyPath, verb: str, recursive: bool) -> list[Source]:
        if isinstance(argument, str):
            name, size, _ = resolve_local_path(argument, recursive=recursive)
            return [Source(argument, name == "/", StoredFile(size))]
        paths = resolve_path(
            self._client, argument, verb, recursive=recursive, assumes_file=verb == "copy"
        )
        return [Source(path, path.is_folder, file) for path, file in paths.items()]


def find_cover(paths: Container[CopyPath], path: StoredPath, is_strict: bool) -> StoredPath | None:
    """Return a folder among `paths` that contains `path`, or `path` itself unless `is_strict`."""
    ends = (0, *(index + 1 for index, char in enumerate(path.key) if char == "/"), None)
    covers = (StoredPath(path.bucket, path.key[:end]) for end in ends)
    return next((c for c in covers if c in paths and not (is_strict and c == path)), None)
