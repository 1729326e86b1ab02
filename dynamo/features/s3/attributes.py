"""The GetObjectAttributes operation."""

from dynamo.features.access.permissions import object_permissions
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import checksum_type, checksums_of, encode_digest
from dynamo.features.s3.encryption import check_customer_key, encryption_headers, reject_sse_on_read
from dynamo.features.s3.errors import invalid_argument
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.storage_classes import (
    storage_class_of,
)
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.stored_objects import find_authorized
from dynamo.features.s3.xml import element, text_elements, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.formats.parts import Part, unquoted_s3_etag
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import http_date

_ATTRIBUTE_NAMES = ("ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize")
_PARTS_MAX = 1000

operations = Operations()


@operations.route("GET /bucket/key?attributes", "GetObjectAttributes", takes_version=True)
async def get_object_attributes(store: S3Store, call: S3Call) -> HttpResponse:
    attribute_names = {
        name.strip() for name in (call.header("x-amz-object-attributes") or "").split(",")
    }
    if not attribute_names <= set(_ATTRIBUTE_NAMES):
        raise invalid_argument(
            f"x-amz-object-attributes must name one or more of {', '.join(_ATTRIBUTE_NAMES)}."
        )
    read_result, version = await find_authorized(store, call)
    # Checksums can reveal content, so read permission is also required, as on AWS.
    read_action = "GetObjectVersion" if call.version_id else "GetObject"
    call.access.require(read_action, call.bucket, call.key, object_permissions(version))
    reject_sse_on_read(call)
    check_customer_key(store, call, version)
    elements = []
    if "ETag" in attribute_names:
        elements.append(element("ETag", unquoted_s3_etag(version.etag)))
    checksums = checksums_of(version)
    if "Checksum" in attribute_names and checksums:
        elements.append(_checksum_element(checksums))
    if "ObjectParts" in attribute_names:
        parts = await store.coordinator.contents.parts(read_result, version)
        if parts:
            elements.append(_parts_element(call, version, parts))
    if "StorageClass" in attribute_names:
        elements.append(element("StorageClass", storage_class_of(version.meta)))
    if "ObjectSize" in attribute_names:
        elements.append(element("ObjectSize", version.size))
    headers = [(b"Last-Modified", http_date(date_ms_of(version) // 1000).encode())]
    headers += version_headers(read_result.version_id) + encryption_headers(call, version)
    return xml_response("GetObjectAttributesResponse", elements, headers)


def _checksum_element(checksums: dict[str, str]) -> str:
    elements = [
        element(f"Checksum{name.upper()}", value.partition("-")[0])
        for name, value in checksums.items()
    ]
    type_name = checksum_type(next(iter(checksums.values())))
    return element("Checksum", None, *elements, element("ChecksumType", type_name))


def _parts_element(call: S3Call, version: Version, parts: list[Part]) -> str:
    """Return the ObjectParts element with one page of parts."""
    part_marker = _read_number_header(call, "x-amz-part-number-marker", 0)
    limit = min(_read_number_header(call, "x-amz-max-parts", _PARTS_MAX), _PARTS_MAX)
    remaining_parts = [part for part in parts if part.number > part_marker]
    algorithm = next(iter(checksums_of(version)), "")
    page = remaining_parts[:limit]
    elements = [
        element("PartsCount", len(parts)),
        element("PartNumberMarker", part_marker),
        element("NextPartNumberMarker", page[-1].number if page else 0),
        element("MaxParts", limit),
        element("IsTruncated", len(remaining_parts) > len(page)),
    ]
    for part in page:
        checksum = ""
        if part.checksum and algorithm:
            checksum = element(f"Checksum{algorithm.upper()}", encode_digest(part.checksum))
        fields = text_elements(PartNumber=part.number, Size=part.size)
        elements.append(element("Part", None, fields, checksum))
    return element("ObjectParts", None, *elements)


def _read_number_header(call: S3Call, header: str, default: int) -> int:
    text = call.header(header)
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise invalid_argument(f"{header} must be a number of 0 or more.")
    return int(text)
