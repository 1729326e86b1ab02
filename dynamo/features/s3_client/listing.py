"""Builds and parses S3 listing requests to another store."""

from typing import NamedTuple
from urllib.parse import unquote_plus
from xml.etree.ElementTree import Element

PAGE_SIZE = 250


class ListingEntry(NamedTuple):
    """A file, a version or a delete marker in a listing."""

    key: str
    id: str
    is_marker: bool
    is_latest: bool
    modified: str
    etag: str = ""
    size: int = 0


class TargetListingPage(NamedTuple):
    """One listing response. It may be empty even if more pages follow."""

    entries: list[ListingEntry]
    next: dict[str, str] | None
    """Query parameters for the next page, or None on the last page."""


def make_listing_query(prefix: str, *, with_versions: bool) -> dict[str, str]:
    """Return the query parameters common to all pages of a listing."""
    type_query = {"versions": ""} if with_versions else {"list-type": "2"}
    return {"prefix": prefix, "max-keys": str(PAGE_SIZE), "encoding-type": "url", **type_query}


def make_start_query(key: str, version_id: str, *, with_versions: bool) -> dict[str, str]:
    """Return the query parameters that start a listing after a key or version."""
    markers = {"key-marker": key, "version-id-marker": version_id}
    return {
        name: value
        for name, value in (markers if with_versions else {"start-after": key}).items()
        if value
    }


def parse_listing(root: Element, *, with_versions: bool) -> TargetListingPage:
    decode = unquote_plus if root.findtext("EncodingType") == "url" else str
    entries = [
        ListingEntry(
            decode(element.findtext("Key", "")),
            element.findtext("VersionId", ""),
            element.tag == "DeleteMarker",
            element.findtext("IsLatest") == "true",
            element.findtext("LastModified", ""),
            element.findtext("ETag", "").strip('"'),
            int(size) if (size := element.findtext("Size", "")[:20]).isdecimal() else 0,
        )
        for element in root
        if element.tag in ("Contents", "Version", "DeleteMarker")
    ]
    if root.findtext("IsTruncated") != "true":
        return TargetListingPage(entries, None)
    if with_versions:
        key, version_id = (root.findtext(f"Next{name}Marker", "") for name in ("Key", "VersionId"))
        return TargetListingPage(
            entries, make_start_query(decode(key), version_id, with_versions=True)
        )
    if token := root.findtext("NextContinuationToken"):
        return TargetListingPage(entries, {"continuation-token": token})
    # Providers that support only ListObjects v1 ignore `start-after`.
    marker = decode(root.findtext("NextMarker", "")) or (entries[-1].key if entries else "")
    return TargetListingPage(entries, {"marker": marker})
