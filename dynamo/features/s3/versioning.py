"""Versioning of buckets (`?versioning`), and the listing of all versions (`?versions`)."""

from collections.abc import Sequence

from dynamo.features.s3.access.users import make_owner_renderer, marker_owner_element
from dynamo.features.s3.bucket_configuration import change_configuration
from dynamo.features.s3.call import S3Call, check_version_id
from dynamo.features.s3.errors import S3Error, invalid_argument, malformed_xml, not_implemented
from dynamo.features.s3.listing import (
    KEYS_MAX,
    KeyEncoder,
    content_elements,
    key_text,
    page_elements,
    prefix_elements,
    select_key_encoder,
)
from dynamo.features.s3.minio.listing_metadata import metadata_elements
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.validation.documents import is_disabled
from dynamo.features.s3.xml import (
    child_text,
    element,
    escape_text,
    parse_xml,
    text_elements,
    xml_response,
)
from dynamo.features.versioning.listing import VersionPage, list_file_versions
from dynamo.features.versioning.old_formats import VersionMarker, format_marker, list_dates
from dynamo.features.versioning.origin_ids import resolve_version_id
from dynamo.features.versioning.rules.file_versions import FileVersion, versioning_of
from dynamo.http.errors import HttpResponse
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.authors import author_of
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.kernel.model.formats.versions import VERSIONING, is_delete_marker
from dynamo.runtime.steps import map_in_steps
from dynamo.text.timestamps import timestamp

_MFA_DELETE = "mfa delete"
"""As on AWS, this setting is returned only after a client has sent it."""

operations = Operations()


@operations.route("GET /bucket?versioning", "GetBucketVersioning")
async def get_versioning(store: S3Store, call: S3Call) -> HttpResponse:
    """Return the versioning status, which is omitted if versioning was never enabled."""
    call.access.require("see", call.bucket)
    properties = call.known_bucket.properties
    settings = {"Status": versioning_of(properties), "MfaDelete": properties.document(_MFA_DELETE)}
    elements = [element(name, value) for name, value in settings.items() if value]
    return xml_response("VersioningConfiguration", elements)


@operations.route("PUT /bucket?versioning", "PutBucketVersioning")
async def put_versioning(store: S3Store, call: S3Call) -> HttpResponse:
    """Enable or suspend versioning. Existing versions are retained."""
    root = parse_xml(await read_verified_body(store, call), "VersioningConfiguration", call)
    mfa_switches = [child for child in root if child.tag.lower() == "mfadelete"]
    if not all(map(is_disabled, mfa_switches)):
        raise not_implemented("MfaDelete in VersioningConfiguration is not supported.")
    status = child_text(root, "Status")
    if status is None:
        raise S3Error(
            400,
            "IllegalVersioningConfigurationException",
            "The Versioning element must be specified",
        )
    if status not in ("Enabled", "Suspended"):
        raise malformed_xml("The Status must be Enabled or Suspended.")
    documents = {VERSIONING: status} | ({_MFA_DELETE: "Disabled"} if mfa_switches else {})

    def edit(properties: BucketProperties) -> dict[str, str]:
        # An unchanged entry must keep its timestamp, which `latest_null` relies on.
        return {name: text for name, text in documents.items() if properties.document(name) != text}

    await change_configuration(store, call, edit)
    return HttpResponse(200, [])


@operations.route("GET /bucket?versions", "ListBucketVersions")
async def list_versions(store: S3Store, call: S3Call) -> HttpResponse:
    """List all versions of the objects in a bucket, the newest first for each object."""
    query = call.query
    prefix = query.get("prefix", "")
    delimiter = query.get("delimiter", "")
    call.access.require("list", call.bucket, prefix)
    key = query.get("key-marker", "")
    marker_text = query.get("version-id-marker", "")
    marker = VersionMarker.parse(key, marker_text)
    version_id = marker.version_id
    if version_id:
        version_id = await resolve_version_id(store.coordinator, call.bucket, key, version_id)
        check_version_id(version_id)
        if not key:
            raise invalid_argument("A version-id marker cannot be specified without a key marker.")
    encode = select_key_encoder(call)
    limit = call.read_number("max-keys", KEYS_MAX, KEYS_MAX)
    page = VersionPage(versions=(), prefixes=(), next=None)
    if limit:
        page = await list_file_versions(
            store.coordinator,
            call.bucket,
            prefix=prefix,
            delimiter=delimiter,
            start_after=(key, version_id),
            limit=limit,
            bounded=True,
            options=STRICT,
        )
    elements = [
        text_elements(
            Name=call.bucket,
            Prefix=encode(prefix),
            KeyMarker=encode(key),
            VersionIdMarker=marker_text,
            MaxKeys=limit,
        ),
        *page_elements(call, encode, page.next is not None),
    ]
    dates_ms = list_dates(page.versions + page.lookahead, marker)
    if page.next is not None:
        elements.append(element("NextKeyMarker", encode(page.next[0])))
        if page.next[1]:
            next_marker = format_marker(page.next[1], page.lookahead[0], dates_ms[-1])
            elements.append(element("NextVersionIdMarker", next_marker))
    dated_versions = list(zip(page.versions, dates_ms, strict=False))
    elements += await _version_elements(store, call, dated_versions, encode)
    elements += prefix_elements(page.prefixes, encode)
    return xml_response("ListVersionsResult", elements)


async def _version_elements(
    store: S3Store, call: S3Call, versions: Sequence[tuple[FileVersion, int]], encode: KeyEncoder
) -> list[str]:
    render_owner = make_owner_renderer(store, call.known_bucket)
    include_metadata = call.read_flag("metadata")

    def render(dated_version: tuple[FileVersion, int]) -> str:
        file_version, date_ms = dated_version
        version = file_version.version
        metadata = ""
        if include_metadata and not file_version.is_delete_marker:
            old_id = None if file_version.is_latest else file_version.id
            metadata = metadata_elements(call, file_version.key, version, old_version_id=old_id)
        return _version_element(
            file_version, date_ms, encode, render_owner(version.notes), metadata
        )

    return await map_in_steps(store.coordinator.clock, render, versions)


def _version_element(
    file_version: FileVersion, date_ms: int, encode: KeyEncoder, owner: str, metadata: str
) -> str:
    version = file_version.version
    head = (
        f"<Key>{key_text(file_version.key, encode)}</Key>"
        f"<VersionId>{escape_text(file_version.id)}</VersionId>"
        f"<IsLatest>{'true' if file_version.is_latest else 'false'}</IsLatest>"
        f"<LastModified>{timestamp(date_ms)}</LastModified>"
    )
    if not is_delete_marker(version):
        etag = f'<ETag>"{escape_text(unquoted_s3_etag(version.etag))}"</ETag>'
        return f"<Version>{head}{owner}{etag}{content_elements(version)}{metadata}</Version>"
    if author := author_of(version):
        owner = marker_owner_element(author)
    return f"<DeleteMarker>{head}{owner}</DeleteMarker>"
