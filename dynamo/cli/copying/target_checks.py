"""Looks at the targets of `cp` or `mv` for signs that it would replace more than is meant."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from typing import Any
from urllib.parse import quote, urlencode

from dynamo.cli.copying.listing_cursor import ListingCursor
from dynamo.cli.copying.stored_files import fetch_bucket
from dynamo.cli_support.path_arguments import has_siblings
from dynamo.cli_support.session import confirm_or_warn
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath, list_pages
from dynamo.text.phrases import render_names


class TargetCheck:
    """The files to be written that have siblings or the name of a folder."""

    def __init__(
        self,
        client: NodeClient,
        targets: Sequence[StoredPath],
        files: Iterable[object],
        *,
        retries: bool,
    ) -> None:
        """`targets` are files and folders with one parent. `files` lazily yields each new path.

        Without `retries`, a search for folders that fails is not repeated.
        """
        self._retries = retries
        self._client = client
        self._conflicted_files: set[StoredPath] = set()
        self._folder_names: set[StoredPath] = set()
        self._sibling_failure: Failure | None = None
        self.folder_failure: Failure | None = None
        """Why folders are unknown, although the key may list them."""

        unchecked_files = [target for target in targets if not target.is_folder]
        if len(unchecked_files) > 1 and self._check_by_listing(unchecked_files):
            unchecked_files = []
        try:
            for target in targets:
                if target.is_folder:
                    self._scan_folder(target)
            self._conflicted_files.update(f for f in unchecked_files if has_siblings(client, f))
        except Failure as failure:
            if failure.code != "quorum_not_met":
                raise
            self._sibling_failure = failure
        else:
            self._find_folders(unchecked_files)
        if candidates := self._conflicted_files | self._folder_names:
            written_files = candidates.intersection(files)
            self._conflicted_files &= written_files
            self._folder_names &= written_files

    @property
    def files_named_like_folders(self) -> list[StoredPath]:
        return sorted(self._folder_names)

    def confirm_sibling_overwrite(self, *, yes: bool) -> None:
        if failure := self._sibling_failure:
            confirm_or_warn(f"The target cannot be checked for siblings. {failure.message}", yes)
        elif self._conflicted_files:
            names = render_names([*map(str, sorted(self._conflicted_files))])
            confirm_or_warn(f"This overwrites all siblings of {names}.", yes)

    def _scan_folder(self, folder: StoredPath) -> None:
        """Only siblings justify more than one page. A forgotten slash concerns no file in here."""
        try:
            for number, response in enumerate(list_pages(self._client, folder, recursive=True)):
                page = response.json()
                for entry in page["objects"]:
                    self._add_entry(folder.bucket, entry)
                if number == 0 and page.get("next") and not self._may_have_siblings(folder):
                    return
        except Failure as failure:
            if failure.exit_code != EXIT_DENIED:  # A key may be allowed only to upload.
                raise

    def _may_have_siblings(self, folder: StoredPath) -> bool:
        return fetch_bucket(self._client, folder).get("conflicts") != "latest"

    def _add_entry(self, bucket: str, entry: dict[str, Any]) -> None:
        key = entry["key"]
        if entry.get("versions", 1) > 1:
            self._conflicted_files.add(StoredPath(bucket, key))
        while key := key.rpartition("/")[0]:
            self._folder_names.add(StoredPath(bucket, key))

    def _find_folders(self, files: Sequence[StoredPath]) -> None:
        """A listing needs more nodes and permissions than a write, so its failure stops nothing."""
        try:
            for file in files:
                if self._list_page(file.as_folder(), limit=1)["objects"]:
                    self._folder_names.add(file)
        except Failure as failure:
            if failure.is_temporary:
                self.folder_failure = failure

    def _check_by_listing(self, files: Sequence[StoredPath]) -> bool:
        """Save two requests for each file. Return False if their parent cannot be listed."""
        parent = StoredPath(files[0].bucket, files[0].key.removesuffix(files[0].last_segment))
        cursor = ListingCursor(lambda key: self._list_page(parent, start_after=key))
        try:
            for file in sorted(files):
                if entry := cursor.find_file(file.key):
                    self._add_entry(file.bucket, entry)
                if cursor.has_folder(file.as_folder().key):
                    self._folder_names.add(file)
        except (Failure, UnicodeEncodeError):
            return False
        return True

    def _list_page(self, folder: StoredPath, **parameters: str | int) -> Any:
        query = urlencode({"prefix": folder.key, **parameters}, quote_via=quote)
        url = f"{folder.bucket_url}/objects?{query}"
        if self._retries:
            return self._client.request("GET", url).json()
        try:
            response = self._client.get_once(url)
        except NetworkError as error:
            raise Failure(str(error)) from None
        if response.status != 200:
            raise self._client.make_failure(response)
        return response.json()


def describe_folder_clash(file: StoredPath, verb: str) -> str:
    return (
        f"The target {file} names a file, but there is also a folder of that name. To {verb} into "
        f"the folder, write {shlex.quote(str(file.as_folder()))} with the slash."
    )
