"""Lists and reads the files of one bucket of the source. All methods raise `SourceError`."""

from collections.abc import Iterator
from email.utils import mktime_tz, parsedate_tz
from xml.etree.ElementTree import Element

import attrs

from dynamo.cli.migrate.engine.source import SourceError, SourceResponse
from dynamo.cli.migrate.engine.store import SourceStore
from dynamo.cli.migrate.rules.verification import count_parts
from dynamo.features.migration.rules.entries import (
    Headers,
    SourceEntry,
    decode_headers,
    normalize_etag,
    parse_entries,
)
from dynamo.features.migration.rules.protocol import PARTS_MAX
from dynamo.features.s3_client.listing import make_listing_query

PAGE_SIZE = 1000

EMPTY_PAGES_MAX = 1000
"""How many pages in a row may be empty, before a listing counts as endless."""

_WITH_CHECKSUM = {"x-amz-checksum-mode": "ENABLED"}


class VersionChanged(SourceError):
    def __init__(self) -> None:
        super().__init__("The source serves other content than it lists.", 412)


@attrs.frozen(repr=False)
class SourceFiles:
    store: SourceStore
    bucket: str
    may_have_locks: bool

    def list_pages(self, prefix: str = "") -> Iterator[list[SourceEntry]]:
        """Yield all versions from MinIO, and the current files from other stores."""
        with_versions = self.store.identity.is_minio
        common_query = make_listing_query(prefix, with_versions=with_versions)
        common_query |= {"max-keys": str(PAGE_SIZE)}
        query: dict[str, str] | None = {}
        empty_count = 0
        while query is not None:
            root = self._read_page(common_query | query)
            try:
                entries, next_query = parse_entries(root, with_versions=with_versions)
            except ValueError as error:
                raise SourceError(f"The source's response {error}.", 200) from None
            empty_count = 0 if entries else empty_count + 1
            if next_query in (query, {}) or empty_count > EMPTY_PAGES_MAX:
                raise SourceError("The source's listing does not advance.", 200)
            yield entries
            query = next_query

    def _read_page(self, query: dict[str, str]) -> Element:
        path = f"/{self.bucket}"
        if self.store.identity.is_minio:
            try:
                return self.store.client.get_xml(path, query | {"metadata": "true"})
            except SourceError as error:
                # MinIO writes a metadata name such as `$id` as an element, which is no valid XML.
                if error.status != 200:
                    raise
        return self.store.client.get_xml(path, query)

    def find_listed(self, key: str, version_id: str) -> SourceEntry | None:
        """Return a version as the source lists it now."""
        for page in self.list_pages(key):
            for entry in page:
                if (entry.key, entry.version_id) == (key, version_id):
                    return entry
            if page and page[-1].key != key:
                break
        return None

    def exists(self, key: str, version_id: str) -> bool:
        """Return False only if the store itself says that a version or delete marker is gone."""
        try:
            # The answer to a HEAD would not tell a missing file from a missing bucket.
            response = self.store.client.open(
                "GET", self._path(key), self._query(version_id), {"range": "bytes=0-0"}
            )
        except SourceError as error:
            if error.status in (405, 416) or error.is_archived:  # Or a delete marker, or empty.
                return True
            if error.is_absence:
                return False
            raise
        response.close()
        return True

    def head(self, key: str, version_id: str) -> Headers:
        return self.store.client.head(self._path(key), self._query(version_id), _WITH_CHECKSUM)

    def describe(self, entry: SourceEntry) -> Headers:
        """Return the headers of a listed version. Raises `VersionChanged`."""
        return self._decode(self._require_version(entry, self.head(entry.key, entry.version_id)))

    def open(self, entry: SourceEntry, span: tuple[int, int] | None = None) -> SourceResponse:
        """Request a listed version, or a half-open range of it. Raises `VersionChanged`."""
        headers = {"range": f"bytes={span[0]}-{span[1] - 1}"} if span else _WITH_CHECKSUM
        query = self._query(entry.version_id)
        response = self.store.client.open("GET", self._path(entry.key), query, headers)
        try:
            response.headers = self._decode(self._require_version(entry, response.headers))
            if span and response.headers.get("content-range") != (
                f"bytes {span[0]}-{span[1] - 1}/{entry.size}"
            ):
                raise SourceError("The source sent another range than was requested.")
        except SourceError:
            response.close()
            raise
        return response

    def read_part_sizes(self, entry: SourceEntry) -> list[int]:
        """Return the sizes of a version's parts, or nothing if the source does not reveal them."""
        count = count_parts(entry.etag)
        sizes = list[int]()
        while len(sizes) < count <= PARTS_MAX:
            query = self._query(entry.version_id) | {"partNumber": str(len(sizes) + 1)}
            try:
                headers = self.store.client.head(self._path(entry.key), query)
            except SourceError as error:
                if error.status not in (400, 416, 501) or error.is_temporary:
                    raise
                return []
            length = headers.get("content-length", "")
            is_part = headers.get("x-amz-mp-parts-count") == str(count) and length.isdecimal()
            if not is_part or int(length) + sum(sizes) > entry.size:
                return []
            sizes.append(int(length))
        return sizes if sum(sizes) == entry.size else []

    def read_document(self, entry: SourceEntry, name: str) -> Element:
        query = self._query(entry.version_id) | {name: ""}
        return self.store.client.get_xml(self._path(entry.key), query)

    def _decode(self, headers: Headers) -> dict[str, str]:
        return decode_headers(headers) if self.store.encodes_metadata else dict(headers)

    def _require_version(self, entry: SourceEntry, headers: Headers) -> Headers:
        if normalize_etag(headers.get("etag", "")) != entry.etag:
            raise VersionChanged
        # A copy in place keeps the ETag, with which MinIO accepts a drive that has missed it.
        date = parsedate_tz(headers.get("last-modified", ""))
        if (
            self.store.identity.is_minio
            and date
            and max(mktime_tz(date), 0) < entry.date_ms // 1000
        ):
            raise SourceError(
                "MinIO answered from a drive that has missed its latest change. Repair that with "
                f"`mc admin heal --recursive ALIAS/{self.bucket}`."
            )
        return headers

    def _path(self, key: str) -> str:
        return f"/{self.bucket}/{key}"

    def _query(self, version_id: str) -> dict[str, str]:
        return {"versionId": version_id} if self.store.identity.is_minio else {}
