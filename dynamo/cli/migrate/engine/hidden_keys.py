"""Reads MinIO's drives, to find the keys that it does not list: `img/1` hides `img/1/thumb`."""

from collections.abc import Iterable, Iterator
from contextlib import closing
from email.utils import parsedate_to_datetime
from threading import Event

import attrs

from dynamo.cli.migrate.engine.files import SourceFiles
from dynamo.cli.migrate.engine.inventory import Inventory
from dynamo.cli.migrate.engine.report import Progress, Report
from dynamo.cli.migrate.engine.source import SourceError
from dynamo.cli.migrate.engine.store import ADMIN_PATH
from dynamo.cli.migrate.rules.inspection import (
    ArchiveReader,
    DriveVersion,
    IncompleteResponse,
    VersionHint,
    decrypt_answer,
    key_of,
    read_versions,
)
from dynamo.features.migration.rules.entries import SourceEntry, normalize_etag
from dynamo.features.migration.rules.protocol import Attributes

SEARCH_TIMEOUT_S = 1800.0
"""MinIO is silent while it walks through a drive."""

BATCH_VERSIONS = 500

_PATTERN = "**/*/xl.meta"
"""Without the single star, MinIO misses the keys that end in a name with a backslash."""

_SYSTEM_FOLDER = ".minio.sys"
_DRIVE_FILE = "format.json"
_ERROR_FILE = "GetRawData-err.txt"

_UNKNOWN_VERSIONS = DriveVersion("", 0, False, b"", 0, b"")
"""Stands for the versions in an `xl.meta` that cannot be decoded."""


@attrs.define
class BlindSpot:
    """MinIO's search does not enter a name with a backslash. This has an example of each kind."""

    folder: str = ""
    file: str = ""

    def add_keys(self, keys: Iterable[str]) -> None:
        for key in keys:
            folder, _, name = key.rpartition("/")
            if "\\" in folder:
                self.folder = self.folder or f"{folder}/"
            elif "\\" in name:
                self.file = self.file or key

    def report_to(self, report: Report) -> None:
        if self.folder:
            report.add_loss(
                "Could not search for unlisted keys in folders with a backslash, such as "
                f"{self.folder}. Only a key below another, like a/b beside a, would stay behind."
            )
        elif self.file:
            report.warn(
                f"Could not search below files with a backslash. A key such as {self.file}/thumb "
                "would stay behind."
            )


@attrs.define(eq=False, repr=False)
class HiddenKeySearch:
    """Its methods raise `SourceError`."""

    files: SourceFiles
    inventory: Inventory
    progress: Progress
    cancellation: Event = attrs.field(factory=Event, init=False)
    _has_found_any: bool = attrs.field(default=False, init=False)

    def read_drives(self) -> None:
        """Add what each drive has to the inventory. Another thread may add the listing."""
        bucket = self.files.bucket
        suffix = f"{_SYSTEM_FOLDER}/{_DRIVE_FILE}"
        drives = [n for n, _ in self._inspect(_SYSTEM_FOLDER, _DRIVE_FILE) if n.endswith(suffix)]
        folders = tuple(f"{name.removesuffix(suffix)}{bucket}/" for name in drives)
        batch = list[tuple[str, DriveVersion]]()
        for path, meta in self._inspect(bucket, _PATTERN):
            if self.cancellation.is_set():
                return
            if not (key := key_of(path, folders)):
                continue
            self._has_found_any = True
            try:
                batch += [(key, version) for version in read_versions(meta)]
            except ValueError:
                batch.append((key, _UNKNOWN_VERSIONS))
            if len(batch) >= BATCH_VERSIONS:
                self.inventory.add_drive_versions(batch)
                self.progress.advance(len(batch))
                batch = []
        self.inventory.add_drive_versions(batch)

    def add_unlisted(self, *, is_listing_empty: bool) -> Iterator[tuple[str, str]]:
        """Add the unlisted versions to the inventory, which must have the listing and the drives.

        Yield each key that cannot be read, with the reason.
        """
        bucket = self.files.bucket
        if not (self._has_found_any or is_listing_empty):
            raise SourceError("The search did not even find the listed files.", 200)
        for key, hint in self.inventory.list_unlisted(bucket):
            if not hint.version_id:
                if not self.inventory.has_key(bucket, key):
                    yield key, "MinIO does not list it, and its versions cannot be determined."
                continue
            try:
                self.inventory.add_entries(bucket, list(self._confirm(key, hint)))
            except SourceError as error:
                if error.is_temporary:
                    raise SourceError(
                        f"MinIO does not list a version of {key!r}, and cannot read it now. "
                        f"{error} If it is damaged for good, delete it in MinIO."
                    ) from None
                yield key, f"MinIO does not list it, and it cannot be read. {error}"

    def _inspect(self, folder: str, pattern: str) -> Iterator[tuple[str, bytes]]:
        query = {"volume": folder, "file": pattern}
        client = self.files.store.client
        response = client.open("GET", ADMIN_PATH + "inspect-data", query, None, SEARCH_TIMEOUT_S)
        with closing(response):
            try:
                for name, content in ArchiveReader(decrypt_answer(response.read)):
                    if name == _ERROR_FILE:
                        reason = content[:300].decode(errors="replace").strip().rstrip(".")
                        raise SourceError(f"MinIO could not read a drive: {reason}.")
                    yield name, content
            except IncompleteResponse:
                raise SourceError("The source broke off the search of its drives.") from None
            except ValueError as error:
                raise SourceError(f"The source's response {error}.", 200) from None

    def _confirm(self, key: str, hint: VersionHint) -> Iterator[SourceEntry]:
        """Yield the version if S3 knows it. A drive may have the remains of a deleted one."""
        date_ms = hint.date_ms
        if not self.files.exists(key, hint.version_id):
            return
        if hint.is_marker:
            yield SourceEntry(key, hint.version_id, date_ms, "", 0, True, Attributes())
            return
        headers = self.files.head(key, hint.version_id)
        try:
            date_s = int(parsedate_to_datetime(headers["last-modified"]).timestamp())
            size = int(headers["content-length"])
        except KeyError, ValueError:
            raise SourceError("The source's response lacks its date or size.", 200) from None
        date_ms = date_ms if date_ms // 1000 == date_s else max(date_s, 0) * 1000
        yield SourceEntry(
            key, hint.version_id, date_ms, normalize_etag(headers.get("etag", "")), size
        )
