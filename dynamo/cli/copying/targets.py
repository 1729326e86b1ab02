"""Finds out which targets of `cp` or `mv` exist in the store, and with which content."""

from collections.abc import Sequence
from functools import cached_property
from typing import Any
from urllib.parse import quote, urlencode

from dynamo.cli.copying.listing_cursor import ListingCursor
from dynamo.cli.path_lookup import StoredFile, has_folder, read_file_state
from dynamo.cli.support.session import warn
from dynamo.client.failure import EXIT_DENIED, EXIT_USAGE, Failure
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import PAGE_SIZE, StoredPath

MAJORITY_READ = {"quorum": "strict", "r": "quorum"}
"""A fallback or a single replica could miss a file, or show content that has been replaced."""


class TargetFiles:
    """The existing files among the targets of a command. Only one thread at a time may ask.

    A key may lack the permission to list or to read, and a damaged file can only be listed. So if
    one way fails, the other is tried.
    """

    def __init__(
        self, client: NodeClient, target: StoredPath, roots: Sequence[StoredPath], *, may_skip: bool
    ) -> None:
        """`roots` are what the sources become. Unless the job `may_skip`, only siblings matter."""
        self._client = client
        self._roots = roots
        self._scope = roots[0] if len(roots) == 1 else target
        self._may_skip = may_skip
        self._quorum: dict[str, Any] = MAJORITY_READ if may_skip else {}
        self._cursor = ListingCursor(self._fetch_page)
        reads_first = len(roots) == 1 and not (self._scope.is_folder or may_skip)
        self._ways = ["read", "list"] if reads_first else ["list", "read"]
        self._is_refused = False
        self.failure: Failure | None = None
        """Why the targets are unknown, although the key may look at them."""

    @cached_property
    def bucket(self) -> dict[str, Any]:
        """The properties of the bucket, or none if the key may not see them."""
        return self._client.get_json_or_none(self._scope.bucket_url, (401, 403)) or {}

    @cached_property
    def may_have_siblings(self) -> bool:
        if any(file and file.has_siblings for file in self._named_files.values()):
            return True
        if self._ways[:1] != ["list"] or not any(root.is_folder for root in self._roots):
            return False
        try:
            page = self._cursor.first_page
        except Failure as failure:
            self._drop_way(failure)
            return False
        if any(entry.get("versions", 1) > 1 for entry in page["objects"]):
            return True
        return bool(page.get("next")) and self.bucket.get("conflicts") != "latest"

    def find(self, path: StoredPath) -> StoredFile | None:
        """Return a file that is shown to exist. None does not prove that there is none."""
        if path in self._named_files:
            return self._named_files[path]
        is_needed = self._may_skip or self.may_have_siblings
        return self._look_up(path, may_read=self._may_skip) if is_needed else None

    def is_named_like_folder(self, *, retries: bool) -> bool:
        """Tell whether the only target is also a folder. Raise `Failure` if that is unknown."""
        if retries:
            return has_folder(self._client, self._scope)
        query = urlencode({"prefix": self._scope.as_folder().key, "limit": 1}, quote_via=quote)
        is_refused = self._named_files and self._is_refused
        try:
            key = is_refused and self._client.get_once("/v1/access").json().get("key")
            if key and key["rights"] and not key.get("policy"):
                return False  # Only a policy can allow listing without reading. Spare the 403.
            response = self._client.get_once(f"{self._scope.bucket_url}/objects?{query}")
        except NetworkError, Failure:
            return False
        return response.status == 200 and bool(response.json()["objects"])

    @cached_property
    def _named_files(self) -> dict[StoredPath, StoredFile | None]:
        """In this order, each page of the listing is needed once."""
        files = sorted(root for root in self._roots if not root.is_folder)
        return {file: self._look_up(file, may_read=True) for file in files}

    def _look_up(self, path: StoredPath, *, may_read: bool) -> StoredFile | None:
        while self._ways:
            try:
                if self._ways[0] == "list":
                    entry = self._cursor.find_file(path.key)
                    return None if entry is None else StoredFile.from_entry(entry)
                if may_read:
                    return read_file_state(
                        self._client, path, has_content=self._may_skip, **self._quorum
                    )
                return None
            except UnicodeEncodeError:  # The transfer reports an invalid name.
                return None
            except Failure as failure:
                is_refused_read = self._ways[0] == "read" and failure.exit_code == EXIT_DENIED
                self._is_refused |= is_refused_read
                if is_refused_read or failure.exit_code == EXIT_USAGE:
                    return None
                if failure.code == "missing_chunks":
                    return StoredFile()
                self._drop_way(failure)
        return None

    def _drop_way(self, failure: Failure) -> None:
        if failure.ends_all:
            raise failure
        del self._ways[0]
        if failure.exit_code == EXIT_DENIED:
            self._is_refused = True
            if self._may_skip:
                warn("Your key may not list the target, so only files that it may read are found.")
        elif self._may_skip:
            warn(f"The existing files of the target are unknown. {failure.message}")
            self._ways = []
            self.failure = failure
        elif not self._ways or any(root.is_folder for root in self._roots):
            self.failure = failure

    def _fetch_page(self, start_after: str) -> Any:
        query = {"prefix": self._scope.key, "start_after": start_after, **self._quorum}
        url = f"{self._scope.bucket_url}/objects"
        return self._client.request("GET", url, {**query, "limit": PAGE_SIZE}).json()
