"""Reads the source's listings and headers into the formats of this store."""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from urllib.parse import urlencode
from xml.etree.ElementTree import Element

import msgspec

from dynamo.features.migration.rules.protocol import Attributes
from dynamo.features.s3.header_meta import REDIRECT_META, STORAGE_CLASS_META
from dynamo.features.s3_client.header_encoding import decode_metadata
from dynamo.features.s3_client.listing import parse_listing
from dynamo.features.s3_client.responses import unquote_etag
from dynamo.features.tags.rules import TAGS, decode_tags
from dynamo.kernel.model.documents import Documents, text_of
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION
from dynamo.kernel.model.formats.metadata import ETAG, HTTP_HEADER_NAMES, HTTP_HEADER_PREFIX
from dynamo.kernel.model.formats.versions import NULL

Headers = Mapping[str, str]
"""Headers by lower-case name."""

ENCRYPTION_HEADER = "x-amz-server-side-encryption"
_CUSTOMER_KEY_HEADER = ENCRYPTION_HEADER + "-customer-algorithm"
LOCK_PREFIX = "x-amz-object-lock-"
_LOCK_NAMES = ("mode", "retain-until-date", "legal-hold")
_META_PREFIX = "x-amz-meta-"
_REDUCED = "REDUCED_REDUNDANCY"
_EPOCH = datetime.fromtimestamp(0, UTC)


class SourceEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A version or a delete marker in the source."""

    key: str
    version_id: str
    date_ms: int
    etag: str = ""
    size: int = 0
    is_marker: bool = False
    attributes: Attributes | None = None
    """None if the listing does not show them."""

    has_customer_key: bool = False
    is_from_drives: bool = False
    """True if `attributes` were read from MinIO's drives, because its responses may be stale."""


def parse_entries(
    root: Element, *, with_versions: bool
) -> tuple[list[SourceEntry], dict[str, str] | None]:
    """Return a page of a listing, and the query for the next one or None. Raises `ValueError`."""
    root_tag = "ListVersionsResult" if with_versions else "ListBucketResult"
    if root.tag != root_tag or root.findtext("IsTruncated") not in ("true", "false"):
        raise ValueError("is no listing")
    listed_entries, next_query = parse_listing(root, with_versions=with_versions)
    elements = [child for child in root if child.tag in ("Contents", "Version", "DeleteMarker")]
    entries = []
    for listed, element in zip(listed_entries, elements, strict=True):
        name = listed.key, listed.id or NULL, read_date_ms(listed.modified)
        if listed.is_marker:
            entries.append(SourceEntry(*name, is_marker=True, attributes=Attributes()))
            continue
        attributes = None
        headers = {}
        if (metadata := element.find("UserMetadata")) is not None:
            headers = {child.tag.lower(): child.text or "" for child in metadata}
            tags = decode_tags(element.findtext("UserTags", ""))
            attributes = read_attributes(headers, tags.items())
        has_customer_key = _CUSTOMER_KEY_HEADER in headers
        etag = normalize_etag(listed.etag)
        entries.append(SourceEntry(*name, etag, listed.size, False, attributes, has_customer_key))
    return entries, next_query


def read_date_ms(text: str) -> int:
    """Parse an ISO 8601 date. One before 1970 becomes 1970. Raises `ValueError`."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"has the invalid date {text[:40]!r}") from None
    moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    return max((moment - _EPOCH) // timedelta(milliseconds=1), 0)


def normalize_etag(text: str) -> str:
    """Return an ETag without quotes. One that cannot be stored becomes a placeholder."""
    etag = unquote_etag(text)
    return etag if ETAG.fullmatch(etag) else "0-1"


def read_attributes(headers: Headers, tags: Iterable[tuple[str, str]]) -> Attributes:
    """Raises `ValueError` for a lock that cannot be read."""
    mode = headers.get(LOCK_PREFIX + "mode", "").upper()
    until = headers.get(LOCK_PREFIX + "retain-until-date", "")
    if mode not in ("", "GOVERNANCE", "COMPLIANCE"):
        raise ValueError(f"has the unknown retention mode {mode[:40]!r}")
    retention = f"{mode} {read_date_ms(until)}" if mode and until else ""
    hold = headers.get(LOCK_PREFIX + "legal-hold", "").upper()
    return Attributes(
        urlencode(sorted(tags)), retention, "ON" if hold == "ON" else "OFF" if hold else ""
    )


def list_omissions(headers: Headers) -> list[str]:
    """Describe what a version has in the source, according to its headers, but cannot have here."""
    locks = {
        name.removeprefix(LOCK_PREFIX): value
        for name, value in headers.items()
        if name.startswith(LOCK_PREFIX) and value
    }
    omissions = []
    if locks.get("event-hold", "OFF").upper() != "OFF":
        omissions.append(
            "Its event hold stays behind, because this store has none. Set a legal hold on it, in "
            "the source or here after the finish."
        )
    elif "mode" in locks and "retain-until-date" not in locks:
        omissions.append("Its retention stays behind, because the source shows no date for it.")
    if names := [n for n in sorted(locks) if not n.startswith((*_LOCK_NAMES, "event-hold"))]:
        omissions.append(f"Its lock {names[0][:40]!r} stays behind, because this store lacks it.")
    if headers.get("x-amz-missing-meta", "0") != "0":
        omissions.append("Some of its metadata stays behind, because the source does not send it.")
    return omissions


def decode_headers(headers: Headers) -> dict[str, str]:
    """Return a file's headers with the metadata that a store such as AWS has encoded."""
    return {
        name: decode_metadata(value) if name.startswith(_META_PREFIX) else value
        for name, value in headers.items()
    }


def read_meta(headers: Headers) -> dict[str, str]:
    """Return the headers that are stored with a file, in the form of `Version.meta`."""
    meta = {
        name.removeprefix(_META_PREFIX): value
        for name, value in headers.items()
        if name.startswith(_META_PREFIX)
    }
    meta |= {HTTP_HEADER_PREFIX + n: headers[n] for n in HTTP_HEADER_NAMES if headers.get(n)}
    if location := headers.get("x-amz-website-redirect-location"):
        meta[REDIRECT_META] = location
    if headers.get("x-amz-storage-class") == _REDUCED:
        meta[STORAGE_CLASS_META] = _REDUCED
    return meta


def encode_attributes(attributes: Attributes) -> dict[str, str]:
    """Return the attributes by their names in `Version.notes`."""
    return {
        TAGS: attributes.tags,
        RETENTION: attributes.retention,
        LEGAL_HOLD: attributes.legal_hold,
    }


def decode_attributes(notes: Mapping[str, str]) -> Attributes:
    """Reverse `encode_attributes`."""
    hold = notes.get(LEGAL_HOLD, "")
    return Attributes(
        notes.get(TAGS, ""),
        notes.get(RETENTION, ""),
        "ON" if hold == "ON" else "OFF" if hold else "",
    )


def has_attributes(notes: Documents, attributes: Attributes) -> bool:
    return all(text_of(notes, name) == text for name, text in encode_attributes(attributes).items())
