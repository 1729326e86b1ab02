"""ListObjects and ListObjectsV2."""

import base64
import binascii
import re
from collections.abc import Callable, Iterable
from urllib.parse import quote

from dynamo.features.s3.access.users import make_owner_renderer
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksum_sizes import CHECKSUM_SIZES
from dynamo.features.s3.checksums import checksum_type
from dynamo.features.s3.errors import invalid_argument
from dynamo.features.s3.minio.listing_metadata import metadata_elements
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.storage_classes import (
    storage_class_of,
)
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.xml import ListedKey, element, escape_text, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.kernel.coordinator.requests import STRICT, ListEntry, Page
from dynamo.kernel.model.folders import common_prefix_of
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.kernel.model.record import Version
from dynamo.runtime.steps import map_in_steps
from dynamo.text.timestamps import timestamp

KEYS_MAX = 1000

_RESERVED_CHAR = re.compile(r"[^A-Za-z0-9/_.~*-]")
_ALGORITHM_ELEMENTS = {
    CHECKSUM_META_PREFIX + algorithm: element("ChecksumAlgorithm", algorithm.upper())
    for algorithm in CHECKSUM_SIZES
}
"""The element for each name under which an object's metadata may have a checksum."""

KeyEncoder = Callable[[str], str]

operations = Operations()


@operations.route("GET /bucket", "ListBucket")
async def list_objects(store: S3Store, call: S3Call) -> HttpResponse:
    """Handle ListObjects, or ListObjectsV2 if the request has `list-type=2`."""
    query = call.query
    prefix = query.get("prefix", "")
    delimiter = query.get("delimiter", "")
    call.access.require("list", call.bucket, prefix)
    encode = select_key_encoder(call)
    limit = call.read_number("max-keys", KEYS_MAX, KEYS_MAX)
    is_v2 = query.get("list-type") == "2"
    start_after = _read_v2_start(call) if is_v2 else _read_v1_start(call)
    page = Page(objects=(), prefixes=(), next=None)
    if limit:
        page = await store.coordinator.list(
            call.bucket,
            prefix=prefix,
            delimiter=delimiter,
            start_after=start_after,
            limit=limit,
            options=STRICT,
            bounded=True,
        )
    elements = [
        element("Name", call.bucket),
        element("Prefix", encode(prefix)),
        element("MaxKeys", limit),
        *page_elements(call, encode, page.next is not None),
    ]
    elements += _v2_elements(call, page, encode) if is_v2 else _v1_elements(call, page, encode)
    render_owner = make_owner_renderer(store, call.known_bucket)
    include_owner = call.read_flag("fetch-owner") or not is_v2
    include_metadata = call.read_flag("metadata")
    are_keys_plain = not _RESERVED_CHAR.search("".join([entry.key for entry in page.objects]))

    def render(entry: ListEntry) -> str:
        extra_elements = render_owner(entry.notes) if include_owner else ""
        if include_metadata:
            extra_elements += metadata_elements(call, entry.key, entry)
        return (
            f"<Contents><Key>{entry.key if are_keys_plain else key_text(entry.key, encode)}</Key>"
            f"<LastModified>{timestamp(entry.modified_ms)}</LastModified>"
            f"<ETag>&quot;{unquoted_s3_etag(entry.etag)}&quot;</ETag>"
            f"{content_elements(entry)}{extra_elements}</Contents>"
        )

    elements += await map_in_steps(store.coordinator.clock, render, page.objects)
    elements += prefix_elements(page.prefixes, encode)
    return xml_response("ListBucketResult", elements)


def _read_v1_start(call: S3Call) -> str:
    """Return the V1 start key. A marker inside a common prefix skips that whole prefix."""
    marker = call.query.get("marker", "")
    prefix = call.query.get("prefix", "")
    if not marker.startswith(prefix):
        return marker
    return common_prefix_of(marker, prefix, call.query.get("delimiter", "")) or marker


def _v1_elements(call: S3Call, page: Page, encode: KeyEncoder) -> list[str]:
    elements = [element("Marker", encode(call.query.get("marker", "")))]
    if page.next is not None:
        # AWS omits it without a delimiter, but rclone then decodes the last key twice.
        elements.append(element("NextMarker", encode(page.next)))
    return elements


def _read_v2_start(call: S3Call) -> str:
    """Return the V2 start key, from `continuation-token` or `start-after`."""
    token = call.query.get("continuation-token")
    return call.query.get("start-after", "") if not token else decode_token(token)


def _v2_elements(call: S3Call, page: Page, encode: KeyEncoder) -> list[str]:
    elements = [element("KeyCount", len(page.objects) + len(page.prefixes))]
    if "continuation-token" in call.query:
        elements.append(element("ContinuationToken", call.query["continuation-token"]))
    if call.query.get("start-after"):
        elements.append(element("StartAfter", encode(call.query["start-after"])))
    if page.next is not None:
        elements.append(element("NextContinuationToken", encode_token(page.next)))
    return elements


def select_key_encoder(call: S3Call) -> KeyEncoder:
    """Return the key encoder selected by `encoding-type`."""
    encoding_type = call.query.get("encoding-type")
    if encoding_type not in (None, "url"):
        raise invalid_argument("encoding-type must be url.")
    # A space becomes %20, because not all clients read a plus as a space.
    return ListedKey if encoding_type is None else lambda name: quote(name, safe="/-_.~*")


def key_text(key: str, encode: KeyEncoder) -> str:
    """Return a key as the text of an element. Most need neither encoding nor escaping."""
    return escape_text(encode(key)) if _RESERVED_CHAR.search(key) else key


def encode_token(key: str) -> str:
    return base64.urlsafe_b64encode(key.encode()).decode()


def decode_token(token: str) -> str:
    """Decode a continuation token into a key. Raise `S3Error` if it is invalid."""
    try:
        key = base64.urlsafe_b64decode(token, padded=True).decode()
    except binascii.Error, ValueError:
        key = ""
    if not key:
        raise invalid_argument("The continuation token is wrong.")
    return key


def page_elements(call: S3Call, encode: KeyEncoder, is_truncated: bool) -> list[str]:
    """Return a listing's IsTruncated, Delimiter and EncodingType elements."""
    elements = [element("IsTruncated", is_truncated)]
    if delimiter := call.query.get("delimiter"):
        elements.append(element("Delimiter", encode(delimiter)))
    if "encoding-type" in call.query:
        elements.append(element("EncodingType", "url"))
    return elements


def prefix_elements(prefixes: Iterable[str], encode: KeyEncoder) -> list[str]:
    names = (key_text(prefix, encode) for prefix in prefixes)
    return [f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>" for name in names]


def content_elements(entry: ListEntry | Version) -> str:
    """Return an object's checksum algorithm and type, size, and storage class."""
    meta = entry.meta
    checksums = ""
    for name in meta:
        if name in _ALGORITHM_ELEMENTS:
            checksums += _ALGORITHM_ELEMENTS[name]
            checksums += f"<ChecksumType>{checksum_type(meta[name])}</ChecksumType>"
    storage_class = storage_class_of(meta)
    return f"{checksums}<Size>{entry.size}</Size><StorageClass>{storage_class}</StorageClass>"
