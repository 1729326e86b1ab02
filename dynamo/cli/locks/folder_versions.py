"""Finds the versions in a folder, with one of their locks."""

import json
from collections.abc import Iterator
from itertools import islice
from typing import Any, NamedTuple

from msgspec import UNSET, to_builtins

from dynamo.api.versions import ListedVersionJson
from dynamo.cli.locks.lock_changes import LockName
from dynamo.cli.locks.lock_route import LockRoute
from dynamo.cli.support.path_arguments import not_found_error
from dynamo.cli.support.session import warn
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.versions import list_file_versions, list_versions


class ListedVersion(NamedTuple):
    bucket: str
    key: str
    id: str
    is_current: bool
    locks: dict[str, Any]
    """The locks that the listing shows, by the name of their JSON field."""

    @property
    def file(self) -> StoredPath:
        return StoredPath(self.bucket, self.key)

    def route(self, client: NodeClient, name: LockName) -> LockRoute:
        return LockRoute(client, name, self.file, self.id)

    def format(self, detail: str) -> str:
        return f"{self.id}  {'current' if self.is_current else 'old    '}  {self.file}  {detail}"

    def to_json(self) -> str:
        fields = {**self.file._asdict(), "version": self.id, "latest": self.is_current}
        return json.dumps(fields | self.locks)


def find_versions(client: NodeClient, path: StoredPath, name: LockName) -> Iterator[ListedVersion]:
    """Yield the versions of the folder and the file at `path`, without delete markers.

    Raise `Failure` if there are none, or if the bucket does not have object lock.
    """
    is_empty = True
    for entry in _list_file_and_folder(client, path):
        if entry.deleted:
            continue
        locks = to_builtins(entry.locks or {})
        version = ListedVersion(path.bucket, entry.key, entry.id, entry.latest, locks)
        if is_empty and entry.locks is UNSET:
            _require_object_lock(version.route(client, name))
        is_empty = False
        yield version
    if is_empty and path.key:
        raise not_found_error(path)


def _require_object_lock(route: LockRoute) -> None:
    try:
        route.send()
    except Failure as failure:
        if failure.code == "no_object_lock" or failure.ends_all:
            raise


def _list_file_and_folder(client: NodeClient, path: StoredPath) -> Iterator[ListedVersionJson]:
    """Without a final slash, a path stands for both. A key may be allowed to list only one."""
    listings = {path.as_folder(): list_versions(client, path.as_folder())}
    if not path.is_folder:
        listings = {path: list_file_versions(client, path), **listings}
    refusals = {}
    has_entries = False
    for place, entries in listings.items():
        try:
            first_entries = list(islice(entries, 1))
        except Failure as failure:
            if failure.is_refusal:
                refusals[place] = failure
            elif failure.code != "no_such_file":
                raise
            continue
        has_entries |= bool(first_entries)
        yield from first_entries
        yield from entries
    for place, refusal in refusals.items():
        if not has_entries:
            refusal.add_advice("-r lists versions, which needs s3:ListBucketVersions.")
            raise refusal
        kind = "folder" if place.is_folder else "file"
        warn(t"Your key may not list the versions of {place}. Any such {kind} is skipped.")
