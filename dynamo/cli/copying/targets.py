"""Finds out which targets of `cp` or `mv` exist in the store, and with which content."""

from collections.abc import Sequence
from functools import cached_property

from dynamo import api
from dynamo.api.buckets import BucketJson
from dynamo.api.files import FilePageJson, GetQuery, ListQuery
from dynamo.cli.copying.listing_cursor import ListingCursor
from dynamo.cli.path_lookup import StoredFile, has_folder, read_file_state
from dynamo.cli.support.session import warn
from dynamo.client.failure import EXIT_DENIED, EXIT_USAGE, Failure
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import PAGE_SIZE, StoredPath

MAJORITY_READ: GetQuery = {"quorum": "strict", "r": "quorum"}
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
        self._quorum: GetQuery = MAJORITY_READ if may_skip else {}
        self._cursor = ListingCursor(self._fetch_page)
        reads_first = len(roots) == 1 and not (self._scope.is_folder or may_skip)
        self._ways = ["read", "list"] if reads_first else ["list", "read"]
        self._is_refused = False
        self.failure: Failure | None = None
        """Why the targets are unknown, although the key may look at them."""

    @cached_property
    def bucket(self) -> BucketJson | None:
        """The properties of the bucket, or none if the key may not see them."""
        return self._client.fetch_or_none(
            api.buckets.get_bucket(self._scope.bucket), accept=(401, 403)
        )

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
        if any(entry.versions > 1 for entry in page.objects):
            return True
        return bool(page.next) and not (self.bucket and self.bucket.conflicts == "latest")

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
        query: ListQuery = {"prefix": self._scope.as_folder().key, "limit": 1}
        is_refused = self._named_files and self._is_refused
        try:
            key = is_refused and self._client.call_once(api.access.get_access()).value.key
            if key and key.rights and not key.policy:
                return False  # Only a policy can allow listing without reading. Spare the 403.
            response = self._client.call_once(api.files.list_objects(self._scope.bucket, query))
        except NetworkError, Failure:
            return False
        return response.status == 200 and bool(response.value.objects)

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
                        self._client, path, self._quorum, has_content=self._may_skip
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
            warn(t"The existing files of the target are unknown. {failure.message:lines}")
            self._ways = []
            self.failure = failure
        elif not self._ways or any(root.is_folder for root in self._roots):
            self.failure = failure

    def _fetch_page(self, start_after: str) -> FilePageJson:
        query: ListQuery = {
            "prefix": self._scope.key,
            "start_after": start_after,
            "limit": PAGE_SIZE,
        }
        if self._may_skip:
            query |= {"quorum": "strict", "r": "quorum"}
        return self._client.call(api.files.list_objects(self._scope.bucket, query)).value
