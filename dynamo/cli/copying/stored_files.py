"""Finds out which targets exist in the store, and with which content."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from dynamo.cli.copying.listing_cursor import ListingCursor
from dynamo.cli_support.session import warn
from dynamo.client.failure import EXIT_DENIED, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath

MAJORITY_READ = {"quorum": "strict", "r": "quorum"}
"""A fallback or a single replica could miss a file, or show content that has been replaced."""


class StoredFile(NamedTuple):
    size: int | None = None
    etag: str = ""
    """Empty unless the file has exactly one readable content."""

    has_siblings: bool = False

    @classmethod
    def from_entry(cls, entry: Mapping[str, Any]) -> StoredFile:
        has_siblings = entry.get("versions", 1) > 1
        if entry.get("unreadable"):
            return cls(has_siblings=has_siblings)
        return cls(entry["size"], "" if has_siblings else entry["etag"], has_siblings)


def describe_file(client: NodeClient, path: StoredPath, **query: str | None) -> StoredFile | None:
    """Return None if the file is missing, or if the key may not read it."""
    response = client.request("HEAD", path.url_with(**query), accept=(400, 403, 404))
    if response.status == 200:
        headers = response.headers
        return StoredFile(int(headers["Content-Length"]), headers["ETag"].strip('"'))
    return StoredFile(has_siblings=True) if response.status == 300 else None


def fetch_bucket(client: NodeClient, path: StoredPath) -> dict[str, Any]:
    """Return the properties of a bucket, or none if the key may not see them."""
    response = client.request("GET", path.bucket_url, accept=(401, 403))
    return dict(response.json()) if response.status == 200 else {}


class TargetFiles:
    """The existing files among the targets of a command. Only one thread at a time may ask."""

    def __init__(self, client: NodeClient, target: StoredPath, roots: Sequence[StoredPath]) -> None:
        """`roots` are the files and folders in `target` that the sources become."""
        self._client = client
        self._scope = roots[0] if len(roots) == 1 else target
        self._cursor: ListingCursor | None = ListingCursor(self._fetch_page)
        self._is_unavailable = False

    def find(self, path: StoredPath) -> StoredFile | None:
        """Return a file that is shown to exist. None does not prove that there is none."""
        if self._is_unavailable:
            return None
        try:
            if self._cursor is None:
                return describe_file(self._client, path, **MAJORITY_READ)
            entry = self._cursor.find_file(path.key)
        except UnicodeEncodeError:  # The transfer reports an invalid name.
            return None
        except Failure as failure:
            if failure.ends_all:
                raise
            if failure.exit_code == EXIT_DENIED and self._cursor is not None:
                warn("Your key may not list the target, so only files that it may read are found.")
                self._cursor = None
                return self.find(path)
            if failure.exit_code != EXIT_USAGE:
                warn(f"The existing files of the target are unknown. {failure.message}")
                self._is_unavailable = True
            return None
        return None if entry is None else StoredFile.from_entry(entry)

    def _fetch_page(self, start_after: str) -> Any:
        query = {"prefix": self._scope.key, "start_after": start_after, **MAJORITY_READ}
        return self._client.request("GET", f"{self._scope.bucket_url}/objects", query).json()
