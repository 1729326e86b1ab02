"""ListMultipartUploads and ListParts."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from dynamo.features.s3.access.users import owners_in
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.listing import form_elements, group_elements, name_encoder
from dynamo.features.s3.multipart.pending import (
    CHECKSUM_META,
    find_upload,
    iter_uploads,
    read_choice,
)
from dynamo.features.s3.multipart.stored_parts import find_parts
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.storage_classes import (
    storage_class_of,
)
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.xml import element, xml_answer
from dynamo.http.errors import Answer
from dynamo.kernel.coordinator.requests import ListEntry
from dynamo.kernel.model.documents import Documents
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX
from dynamo.kernel.model.formats.upload_names import split_marker
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.text.timestamps import timestamp

_LIST_MAX = 1000
_NUMBER_MAX = 2**31 - 1

operations = Operations()


@operations.route("GET /bucket/key?uploadId", "ListMultipartUploadParts")
async def list_parts(store: S3Store, call: S3Call) -> Answer:
    """List the parts that were uploaded so far."""
    call.access.require("write", call.bucket, call.key)
    upload = await find_upload(store, call)
    after = call.number("part-number-marker", 0, _NUMBER_MAX)
    limit = call.number("max-parts", _LIST_MAX, _LIST_MAX)
    found = []
    if limit:
        found = await find_parts(
            store.coordinator, call.bucket, call.key, upload.id, after, limit + 1
        )
    shown = found[:limit]
    owners = _owners(store, call)
    elements = [
        element("Bucket", call.bucket),
        element("Key", call.key),
        element("UploadId", upload.id),
        *owners(upload.version.notes),
        element("StorageClass", storage_class_of(upload.version.meta)),
        element("PartNumberMarker", after),
        element("NextPartNumberMarker", _number(shown[-1]) if shown else 0),
        element("MaxParts", limit),
        element("IsTruncated", len(found) > limit),
    ]
    if upload.chosen_checksum is not None:
        elements.append(element("ChecksumAlgorithm", upload.chosen_checksum[0].upper()))
        elements.append(element("ChecksumType", upload.chosen_checksum[1]))
    elements += [_part(each, upload.algorithm) for each in shown]
    answer = xml_answer("ListPartsResult", elements)
    bucket = call.known_bucket
    begun_ms = wall_ms_of(upload.version.stamp)
    answer.headers.extend(store.expiry.of_upload(bucket.properties, call.key, begun_ms))
    return answer


def _owners(store: S3Store, call: S3Call) -> Callable[[Documents], tuple[str, str]]:
    """Return a function that renders an upload's `Initiator` and `Owner` elements.

    They are identical, because an authorized access key acts for the bucket owner.
    """
    bucket = call.known_bucket
    initiator_of = owners_in(store, bucket, "Initiator")
    owner_of = owners_in(store, bucket)
    return lambda notes: (initiator_of(notes), owner_of(notes))


def _part(part: ListEntry, algorithm: str) -> str:
    checksum = part.meta.get(CHECKSUM_META_PREFIX + algorithm)
    return element(
        "Part",
        None,
        element("PartNumber", _number(part)),
        element("LastModified", timestamp(part.modified_ms)),
        element("ETag", f'"{part.etag}"'),
        element("Size", part.size),
        "" if checksum is None else element(f"Checksum{algorithm.upper()}", checksum),
    )


def _number(part: ListEntry) -> int:
    return int(part.key[-5:])


@operations.route("GET /bucket?uploads", "ListBucketMultipartUploads")
async def list_uploads(store: S3Store, call: S3Call) -> Answer:
    """List a bucket's incomplete multipart uploads."""
    prefix = call.query.get("prefix", "")
    delimiter = call.query.get("delimiter", "")
    call.access.require("write", call.bucket, prefix)
    key = call.query.get("key-marker", "")
    upload_id = call.query.get("upload-id-marker", "") if key else ""
    limit = call.number("max-uploads", _LIST_MAX, _LIST_MAX)
    encode = name_encoder(call)
    groups: list[str] = []
    uploads: list[str] = []
    is_truncated = False
    next_key = next_id = ""
    owners = _owners(store, call)
    async for name, entry in iter_uploads(store, call.bucket, prefix, delimiter, key, upload_id):
        if len(groups) + len(uploads) >= limit:
            is_truncated = limit > 0
            break
        next_key = name
        next_id = ""
        if entry is None:
            groups.append(name)
        else:
            next_id = split_marker(entry.key)[1]
            uploads.append(_upload(encode(name), next_id, entry, owners(entry.notes)))
    elements = [
        element("Bucket", call.bucket),
        element("KeyMarker", encode(key)),
        element("UploadIdMarker", upload_id),
        element("Prefix", encode(prefix)),
        element("MaxUploads", limit),
        *form_elements(call, encode, is_truncated),
    ]
    if is_truncated:
        elements.append(element("NextKeyMarker", encode(next_key)))
        elements.append(element("NextUploadIdMarker", next_id))
    return xml_answer(
        "ListMultipartUploadsResult", [*elements, *uploads, *group_elements(groups, encode)]
    )


def _upload(name: str, upload_id: str, entry: ListEntry, owners: Iterable[str]) -> str:
    chosen = read_choice(entry.meta.get(CHECKSUM_META))
    elements = [
        element("Key", name),
        element("UploadId", upload_id),
        *owners,
        element("StorageClass", storage_class_of(entry.meta)),
        element("Initiated", timestamp(entry.modified_ms)),
    ]
    if chosen is not None:
        elements.append(element("ChecksumAlgorithm", chosen[0].upper()))
        elements.append(element("ChecksumType", chosen[1]))
    return element("Upload", None, *elements)
