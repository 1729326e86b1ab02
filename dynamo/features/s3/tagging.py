"""S3 operations and headers for object and bucket tags."""

from urllib.parse import parse_qsl
from xml.etree import ElementTree

from msgspec.structs import replace

from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument, malformed_xml
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.stored_objects import find_authorized, update_metadata
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, text_elements, xml_response
from dynamo.features.tags.rules import (
    BUCKET_TAGS_MAX,
    OBJECT_TAGS_MAX,
    TAGS,
    InvalidTags,
    decode_tags,
    encode_tags,
    tags_of,
)
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.model.record import Version

TAGGING_HEADER = "x-amz-tagging"

operations = Operations()


@operations.route("GET /bucket/key?tagging", "GetObjectTagging", takes_version=True)
async def get_object_tags(store: S3Store, call: S3Call) -> HttpResponse:
    """Return the tags of an object, sorted by their keys."""
    read_result, version = await find_authorized(store, call)
    return _tags_response(dict(sorted(tags_of(version).items())), read_result.version_id)


@operations.route(
    "PUT /bucket/key?tagging", "PutObjectTagging", takes_version=True, unaudited=FILE_WRITE
)
async def put_object_tags(store: S3Store, call: S3Call) -> HttpResponse:
    tags = await _read_tagging_body(store, call, OBJECT_TAGS_MAX)
    call.access.set_arguments(replace(call.access.arguments, tags=decode_tags(tags)))
    return await _set_object_tags(store, call, tags, 200)


@operations.route(
    "DELETE /bucket/key?tagging", "DeleteObjectTagging", takes_version=True, unaudited=FILE_WRITE
)
async def delete_object_tags(store: S3Store, call: S3Call) -> HttpResponse:
    return await _set_object_tags(store, call, "", 204)


async def _set_object_tags(
    store: S3Store, call: S3Call, encoded_tags: str, status: int
) -> HttpResponse:
    read_result, _ = await find_authorized(store, call)
    version_id = await update_metadata(store, call, read_result, lambda _: {TAGS: encoded_tags})
    return HttpResponse(status, version_headers(version_id))


@operations.route("GET /bucket?tagging", "GetBucketTagging")
async def get_bucket_tags(store: S3Store, call: S3Call) -> HttpResponse:
    tags = read_configuration(call, TAGS)
    if not tags:
        raise S3Error(404, "NoSuchTagSet", "The TagSet does not exist")
    return _tags_response(decode_tags(tags))


@operations.route("PUT /bucket?tagging", "PutBucketTagging")
async def put_bucket_tags(store: S3Store, call: S3Call) -> HttpResponse:
    tags = await _read_tagging_body(store, call, BUCKET_TAGS_MAX)
    await change_configuration(store, call, {TAGS: tags})
    return HttpResponse(204, [])


@operations.route("DELETE /bucket?tagging", "PutBucketTagging")
async def delete_bucket_tags(store: S3Store, call: S3Call) -> HttpResponse:
    await change_configuration(store, call, {TAGS: ""})
    return HttpResponse(204, [])


def read_tagging_header(call: S3Call) -> str:
    """Parse `x-amz-tagging` into the stored tag format."""
    header_value = call.header(TAGGING_HEADER)
    if not header_value:
        return ""
    pairs = parse_qsl(header_value, keep_blank_values=True, errors="surrogateescape")
    if not pairs or len(dict(pairs)) < len(pairs):
        raise invalid_argument(
            "The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL query "
            "parameters without tag name duplicates."
        )
    return _encode_tags(pairs, OBJECT_TAGS_MAX)


def tagging_headers(version: Version) -> Headers:
    tags = tags_of(version)
    return [(b"X-Amz-Tagging-Count", b"%d" % len(tags))] if tags else []


async def _read_tagging_body(store: S3Store, call: S3Call, max_tags: int) -> str:
    """Parse a Tagging body into the stored tag format."""
    root = parse_xml(await read_verified_body(store, call), "Tagging", call)
    tag_set = root.find("TagSet")
    if tag_set is None:
        raise malformed_xml("The body must have a TagSet.")
    return read_tags(tag_set, max_tags)


def read_tags(tag_set: ElementTree.Element, max_tags: int) -> str:
    """Convert a TagSet of at most `max_tags` tags into the stored format."""
    pairs = []
    for tag in tag_set:
        name = child_text(tag, "Key")
        value = child_text(tag, "Value")
        if name is None or value is None:
            raise malformed_xml("Each Tag needs a Key and a Value.")
        pairs.append((name, value))
    return _encode_tags(pairs, max_tags)


def _encode_tags(pairs: list[tuple[str, str]], max_tags: int) -> str:
    try:
        return encode_tags(pairs, max_tags)
    except InvalidTags as error:
        raise S3Error(400, "InvalidTag", str(error)) from None


def _tags_response(tags: dict[str, str], version_id: str = "") -> HttpResponse:
    elements = [element("Tag", None, text_elements(Key=key, Value=tags[key])) for key in tags]
    tag_set = element("TagSet", None, *elements)
    return xml_response("Tagging", [tag_set], version_headers(version_id))
