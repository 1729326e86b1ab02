"""S3 operations that create, list, inspect and delete buckets."""

import re
import shlex
from collections.abc import Mapping
from contextlib import suppress

from dynamo.api.limits import REGION
from dynamo.errors import AccessDenied, BucketExists, ResultReplaced
from dynamo.features.access.rules.acl import decode_acl, private_acl
from dynamo.features.access.rules.bucket_rules import ACL, OWNERSHIP
from dynamo.features.s3.access.acls import change_bucket_acl, read_bucket_acl_headers
from dynamo.features.s3.access.users import user_elements
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument, not_implemented
from dynamo.features.s3.listing import decode_token, encode_token
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.tagging import read_tags
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, text_elements, xml_response
from dynamo.features.tags.rules import BUCKET_TAGS_MAX, TAGS
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.versions import LOCK
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.text.bucket_kinds import S3_NAME_RULE, S3_PROPERTIES, is_s3_bucket_name
from dynamo.text.timestamps import timestamp

BUCKETS_MAX = 10_000
"""Maximum buckets per ListBuckets page."""

_CREDENTIAL_REGION = re.compile(r"Credential=[^,]+/[0-9]{8}/([^/,]+)/[^/,]+/aws4_request")

_ACTIONS_OF_DOCUMENTS = {
    ACL: ("PutBucketAcl",),
    LOCK: ("PutBucketObjectLockConfiguration", "PutBucketVersioning"),
    OWNERSHIP: ("PutBucketOwnershipControls",),
    TAGS: ("PutBucketTagging",),
}
"""Extra actions that an identity policy must allow for each setting in CreateBucket."""

operations = Operations()


@operations.route("GET /", "HeadBucket")
async def list_buckets(store: S3Store, call: S3Call) -> HttpResponse:
    access = call.access
    if access.is_limited and not access.key_id:
        raise AccessDenied("no_credentials", "You need an access key to list buckets.")
    all_buckets = await store.coordinator.list_buckets()
    access.require_list_buckets()
    prefix = call.query.get("prefix", "")
    token = call.query.get("continuation-token")
    start_after = "" if token is None else decode_token(token)
    limit = call.read_number("max-buckets", BUCKETS_MAX, BUCKETS_MAX + 1)
    if not 0 < limit <= BUCKETS_MAX:
        raise invalid_argument(f"max-buckets must be 1 to {BUCKETS_MAX}.")
    buckets = [
        bucket
        for bucket in all_buckets
        if bucket.name.startswith(prefix)
        and bucket.name > start_after
        and access.can_see_bucket(bucket)
        if call.query.get("bucket-region", REGION) == REGION
    ]
    owner = element("Owner", None, user_elements(store.users, access.key_id))
    elements = [owner, f"<Buckets>{''.join(map(_bucket_element, buckets[:limit]))}</Buckets>"]
    if prefix:
        elements.append(element("Prefix", prefix))
    if len(buckets) > limit:
        elements.append(element("ContinuationToken", encode_token(buckets[limit - 1].name)))
    return xml_response("ListAllMyBucketsResult", elements)


def _bucket_element(bucket: Bucket) -> str:
    created_at = timestamp(bucket.created_ms)
    fields = text_elements(Name=bucket.name, CreationDate=created_at, BucketRegion=REGION)
    return element("Bucket", None, fields)


@operations.route("PUT /bucket", "HeadBucket")
async def create_bucket(store: S3Store, call: S3Call) -> HttpResponse:
    """Create a bucket. As in us-east-1, recreating your own bucket succeeds and resets its ACL."""
    if not is_s3_bucket_name(call.bucket):
        raise S3Error(400, "InvalidBucketName", f"A bucket name must have {S3_NAME_RULE}.")
    if (call.header("x-amz-bucket-namespace") or "global") != "global":
        raise not_implemented("All buckets of this store share one namespace.")
    access = call.access
    documents = await _read_configuration(store, call)
    owner = access.owner_of_new_bucket()
    documents |= read_bucket_acl_headers(store, call, owner)
    documents |= store.locks.documents_of_new_bucket(call)
    properties = BucketProperties(**S3_PROPERTIES, owner=owner)
    try:
        access.require_create_bucket(call.bucket)
        if access.has_policy:
            for name in documents.keys() & _ACTIONS_OF_DOCUMENTS:
                for action in _ACTIONS_OF_DOCUMENTS[name]:
                    access.require(action, call.bucket)
        editor = BucketEditor(store.coordinator, call.request, call.bucket)
        await editor.create(properties.with_documents(0, documents))
    except BucketExists:
        existing_bucket = await store.coordinator.find_bucket(call.bucket)
        is_creator = not access.is_limited or existing_bucket.properties.owner == access.key_id
        # A key that creates buckets by its policy shares them, like the users of an AWS account.
        is_shared = not owner and access.is_allowed("CreateBucket", call.bucket)
        is_owner = is_creator or is_shared or access.is_allowed("configure", call.bucket)
        if not is_owner or (access.kind == "admin" and not is_creator):
            raise
        if not is_creator or not _has_requested_settings(existing_bucket.properties, documents):
            raise S3Error(
                409, "BucketAlreadyOwnedByYou", "The bucket exists already, and is yours."
            ) from None
        if existing_bucket.properties.document(ACL) != documents.get(ACL, ""):
            encoded_acl = documents.get(ACL)
            acl = decode_acl(encoded_acl) if encoded_acl else private_acl(access.key_id)
            await change_bucket_acl(store, call, acl)
    return HttpResponse(200, [(b"Location", b"/" + call.bucket.encode())])


async def _read_configuration(store: S3Store, call: S3Call) -> dict[str, str]:
    """Parse CreateBucketConfiguration into bucket configuration entries."""
    body = await read_verified_body(store, call)
    if not body:
        return {}
    root = parse_xml(body, "CreateBucketConfiguration", call)
    region = child_text(root, "LocationConstraint")
    # Accept whichever region the client signed with.
    signed_region = _CREDENTIAL_REGION.search(call.header("authorization") or "")
    if region not in (None, "", REGION, signed_region and signed_region[1]):
        raise S3Error(400, "InvalidLocationConstraint", f"The region of this store is {REGION}.")
    tags = root.find("Tags")
    return {} if tags is None else {TAGS: read_tags(tags, BUCKET_TAGS_MAX)}


def _has_requested_settings(properties: BucketProperties, documents: Mapping[str, str]) -> bool:
    """Return True if an existing bucket has the requested lock, ownership and tags."""
    if LOCK in documents and not properties.document(LOCK):
        return False
    return all(
        properties.document(name) == documents[name]
        for name in (OWNERSHIP, TAGS)
        if documents.get(name)
    )


@operations.route("HEAD /bucket", "HeadBucket")
async def head_bucket(store: S3Store, call: S3Call) -> HttpResponse:
    call.access.require("list", call.bucket)
    region = (b"X-Amz-Bucket-Region", REGION.encode())
    return HttpResponse(200, [region, (b"X-Amz-Access-Point-Alias", b"false")])


@operations.route("DELETE /bucket", "DeleteBucket")
async def delete_bucket(store: S3Store, call: S3Call) -> HttpResponse:
    call.access.require("configure", call.bucket)
    not_empty_error = S3Error(
        409,
        "BucketNotEmpty",
        f"The bucket {call.bucket!r} is not empty. Old versions and delete markers count too, "
        "although only a listing of versions shows them. To delete the bucket with all its files "
        f"and versions, run `dynamo bucket rm {shlex.quote(call.bucket)}`.",
    )
    # An earlier attempt may have deleted the bucket, which was then recreated.
    with suppress(ResultReplaced):
        await store.coordinator.delete_empty_bucket(
            call.bucket,
            not_empty_error,
            attempt=read_idempotent_attempt(call.request),
            client_left=call.request.check_client_left,
        )
    return HttpResponse(204, [])


@operations.route("GET /bucket?location", "GetBucketLocation")
async def get_bucket_location(store: S3Store, call: S3Call) -> HttpResponse:
    """Return an empty LocationConstraint, which means us-east-1."""
    call.access.require("see", call.bucket)
    return xml_response("LocationConstraint", ())
