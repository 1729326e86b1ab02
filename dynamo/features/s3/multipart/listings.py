"""ListMultipartUploads and ListParts."""

from collections.abc import Callable, Iterable

from dynamo.features.s3.access.users import make_owner_renderer
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.listing import page_elements, prefix_elements, select_key_encoder
from dynamo.features.s3.multipart.pending import (
    CHECKSUM_META,
    decode_checksum_choice,
    find_upload,
    iter_uploads,
)
from dynamo.features.s3.multipart.stored_parts import find_parts, part_number
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.storage_classes import (
    storage_class_of,
)
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.xml import element, text_elements, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.kernel.coordinator.requests import ListEntry
from dynamo.kernel.model.documents import Documents
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX
from dynamo.kernel.model.formats.upload_names import parse_marker_key
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.text.timestamps import timestamp

_LIST_MAX = 1000
_NUMBER_MAX = 2**31 - 1

operations = Operations()


@operations.route("GET /bucket/key?uploadId", "ListMultipartUploadParts")
async def list_parts(store: S3Store, call: S3Call) -> HttpResponse:
    """List the parts that were uploaded so far."""
    call.access.require("write", call.bucket, call.key)
    upload = await find_upload(store.coordinator, call.upload_name)
    part_marker = call.read_number("part-number-marker", 0, _NUMBER_MAX)
    limit = call.read_number("max-parts", _LIST_MAX, _LIST_MAX)
    parts = []
    if limit:
        parts = await find_parts(store.coordinator, upload, part_marker, limit + 1)
    page = parts[:limit]
    render_owners = _make_owners_renderer(store, call)
    elements = [
        text_elements(Bucket=call.bucket, Key=call.key, UploadId=upload.id),
        *render_owners(upload.version.notes),
        text_elements(
            StorageClass=storage_class_of(upload.version.meta),
            PartNumberMarker=part_marker,
            NextPartNumberMarker=part_number(page[-1]) if page else 0,
            MaxParts=limit,
            IsTruncated=len(parts) > limit,
        ),
        _checksum_elements(upload.checksum_choice),
        *(_part_element(part, upload.algorithm) for part in page),
    ]
    initiated_ms = wall_ms_of(upload.version.stamp)
    headers = store.expiry.abort_headers(call.known_bucket.properties, call.key, initiated_ms)
    return xml_response("ListPartsResult", elements, headers)


def _checksum_elements(choice: tuple[str, str] | None) -> str:
    if choice is None:
        return ""
    return text_elements(ChecksumAlgorithm=choice[0].upper(), ChecksumType=choice[1])


def _make_owners_renderer(store: S3Store, call: S3Call) -> Callable[[Documents], tuple[str, str]]:
    """Return a function that renders an upload's `Initiator` and `Owner` elements.

    They are identical, because an authorized access key acts for the bucket owner.
    """
    bucket = call.known_bucket
    render_initiator = make_owner_renderer(store, bucket, "Initiator")
    render_owner = make_owner_renderer(store, bucket)
    return lambda notes: (render_initiator(notes), render_owner(notes))


def _part_element(part: ListEntry, algorithm: str) -> str:
    checksum = part.meta.get(CHECKSUM_META_PREFIX + algorithm)
    return element(
        "Part",
        None,
        text_elements(
            PartNumber=part_number(part),
            LastModified=timestamp(part.modified_ms),
            ETag=f'"{part.etag}"',
            Size=part.size,
        ),
        "" if checksum is None else element(f"Checksum{algorithm.upper()}", checksum),
    )


@operations.route("GET /bucket?uploads", "ListBucketMultipartUploads")
async def list_uploads(store: S3Store, call: S3Call) -> HttpResponse:
    """List a bucket's incomplete multipart uploads."""
    prefix = call.query.get("prefix", "")
    delimiter = call.query.get("delimiter", "")
    call.access.require("write", call.bucket, prefix)
    key = call.query.get("key-marker", "")
    upload_id = call.query.get("upload-id-marker", "") if key else ""
    limit = call.read_number("max-uploads", _LIST_MAX, _LIST_MAX)
    encode = select_key_encoder(call)
    common_prefixes: list[str] = []
    uploads: list[str] = []
    is_truncated = False
    next_key = next_id = ""
    render_owners = _make_owners_renderer(store, call)
    async for name, entry in iter_uploads(
        store.coordinator, call.bucket, prefix, delimiter, key, upload_id
    ):
        if len(common_prefixes) + len(uploads) >= limit:
            is_truncated = limit > 0
            break
        next_key = name
        next_id = ""
        if entry is None:
            common_prefixes.append(name)
        else:
            next_id = parse_marker_key(entry.key)[1]
            uploads.append(
                _upload_element(encode(name), next_id, entry, render_owners(entry.notes))
            )
    elements = [
        text_elements(
            Bucket=call.bucket,
            KeyMarker=encode(key),
            UploadIdMarker=upload_id,
            Prefix=encode(prefix),
            MaxUploads=limit,
        ),
        *page_elements(call, encode, is_truncated),
    ]
    if is_truncated:
        elements.append(text_elements(NextKeyMarker=encode(next_key), NextUploadIdMarker=next_id))
    elements += uploads + prefix_elements(common_prefixes, encode)
    return xml_response("ListMultipartUploadsResult", elements)


def _upload_element(name: str, upload_id: str, entry: ListEntry, owners: Iterable[str]) -> str:
    return element(
        "Upload",
        None,
        text_elements(Key=name, UploadId=upload_id),
        *owners,
        text_elements(
            StorageClass=storage_class_of(entry.meta),
            Initiated=timestamp(entry.modified_ms),
        ),
        _checksum_elements(decode_checksum_choice(entry.meta.get(CHECKSUM_META))),
    )
