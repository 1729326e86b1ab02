"""S3 operations for bucket and object ACLs, and the ACL headers of uploads.

An object's ACL is stored with each version, unless only the bucket owner has access.
"""

from dynamo.features.access.permissions import object_permissions
from dynamo.features.access.rules.acl import Acl, encode_acl, private_acl
from dynamo.features.access.rules.bucket_rules import (
    ACL,
    OWNERSHIP,
    BucketRules,
    rules_from_properties,
    rules_of,
)
from dynamo.features.s3.access.acl_format import (
    acl_response,
    add_grant_headers,
    has_acl_headers,
    parse_acl_body,
    parse_acl_headers,
)
from dynamo.features.s3.access.acl_headers import CANNED_ACL_HEADER
from dynamo.features.s3.access.policies import parse_ownership, reject_acl_grants
from dynamo.features.s3.bucket_configuration import change_configuration
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.stored_objects import find_authorized, update_metadata
from dynamo.features.s3.uploads import read_verified_body
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.bucket import Bucket, BucketProperties

_BUCKET_OWNER_ACL = "bucket-owner-full-control"
"""The only canned ACL accepted when ACLs are disabled."""

operations = Operations()


@operations.route("GET /bucket?acl", "GetBucketAcl")
async def get_bucket_acl(store: S3Store, call: S3Call) -> HttpResponse:
    call.access.require("GetBucketAcl", call.bucket)
    bucket = call.known_bucket
    rules = rules_of(bucket)
    acl = rules.acl if rules.has_acls else private_acl(bucket.properties.owner)
    return acl_response(acl, store.users)


@operations.route("PUT /bucket?acl", "PutBucketAcl")
async def put_bucket_acl(store: S3Store, call: S3Call) -> HttpResponse:
    call.access.require("PutBucketAcl", call.bucket)
    owner = call.known_bucket.properties.owner
    await change_bucket_acl(store, call, await _read_requested_acl(store, call, owner, owner))
    return HttpResponse(200, [])


async def change_bucket_acl(store: S3Store, call: S3Call, acl: Acl) -> None:
    """Set a bucket's ACL, subject to permissions, object ownership and the public access block."""
    arguments = add_grant_headers(call.access.arguments, acl)
    call.access.require("PutBucketAcl", call.bucket, arguments=arguments)

    def edit(properties: BucketProperties) -> dict[str, str]:
        _require_acl_allowed(rules_from_properties(call.bucket, properties), call, acl)
        return {ACL: "" if acl.is_private else encode_acl(acl)}

    await change_configuration(store, call, edit)


def read_bucket_acl_headers(store: S3Store, call: S3Call, owner: str) -> dict[str, str]:
    """Return the ACL and ownership configuration from the headers of CreateBucket."""
    if call.access.ignores_acl_headers:
        return {}
    documents = {}
    ownership = call.header("x-amz-object-ownership")
    if ownership is not None:
        documents[OWNERSHIP] = parse_ownership(ownership, "InvalidArgument")
    acl = parse_acl_headers(call, owner, owner, store.users)
    if acl is not None and not acl.is_private:
        reject_acl_grants(ownership == "BucketOwnerEnforced")
        call.access.require_create_bucket(call.bucket)  # The caller checks the other spelling.
        call.access.set_arguments(add_grant_headers(call.access.arguments, acl))
        documents[ACL] = encode_acl(acl)
    return documents


async def _read_requested_acl(store: S3Store, call: S3Call, owner: str, bucket_owner: str) -> Acl:
    """Return the ACL that a request sets, from its headers or its body."""
    body = await read_verified_body(store, call)
    if not has_acl_headers(call):
        return parse_acl_body(call, body, owner, store.users)
    if body:
        raise S3Error(400, "UnexpectedContent", "Send the ACL in headers or in the body, not both.")
    acl = parse_acl_headers(call, owner, bucket_owner, store.users)
    assert acl is not None
    return acl


def _require_acl_allowed(rules: BucketRules, call: S3Call, acl: Acl) -> None:
    """Reject a blocked public ACL, and if ACLs are disabled, all but the owner's full control."""
    canned_name = call.header(CANNED_ACL_HEADER)
    if not rules.has_acls and not (
        acl.is_private if canned_name is None else canned_name == _BUCKET_OWNER_ACL
    ):
        raise S3Error(
            400,
            "AccessControlListNotSupported",
            "ACLs are disabled in this bucket, because it has BucketOwnerEnforced.",
        )
    if acl.is_public and rules.block.block_public_acls:
        raise S3Error(403, "AccessDenied", "The bucket's public access block forbids public ACLs.")


@operations.route("GET /bucket/key?acl", "GetObjectAcl", takes_version=True)
async def get_object_acl(store: S3Store, call: S3Call) -> HttpResponse:
    read_result, version = await find_authorized(store, call)
    permissions = object_permissions(version)
    rules = rules_of(read_result.bucket)
    acl = None if permissions is None or not rules.has_acls else permissions.acl
    acl = acl or private_acl(read_result.bucket.properties.owner)
    return acl_response(acl, store.users, read_result.version_id)


@operations.route("PUT /bucket/key?acl", "PutObjectAcl", takes_version=True)
async def put_object_acl(store: S3Store, call: S3Call) -> HttpResponse:
    """Replace an object's ACL without changing its owner."""
    read_result, version = await find_authorized(store, call)
    rules = rules_of(read_result.bucket)
    bucket_owner = read_result.bucket.properties.owner
    permissions = object_permissions(version)
    owner = (
        bucket_owner if permissions is None or permissions.acl is None else permissions.acl.owner
    )
    acl = await _read_requested_acl(store, call, owner, bucket_owner)
    call.access.require(
        "", call.bucket, call.key, permissions, add_grant_headers(call.access.arguments, acl)
    )
    _require_acl_allowed(rules, call, acl)
    encoded_acl = _encode_object_acl(acl, bucket_owner) if rules.has_acls else ""
    version_id = await update_metadata(store, call, read_result, lambda _: {ACL: encoded_acl})
    return HttpResponse(200, version_headers(version_id))


def upload_acl_attribute(store: S3Store, call: S3Call, bucket: Bucket) -> dict[str, str]:
    """Return the ACL attribute for an upload. Empty if only the bucket owner has access."""
    owner = call.access.owner_of_upload(call.bucket, call.key)
    if owner is None and (not has_acl_headers(call) or call.access.ignores_acl_headers):
        return {}
    rules = rules_of(bucket)
    bucket_owner = bucket.properties.owner
    if (
        call.header(CANNED_ACL_HEADER) == _BUCKET_OWNER_ACL
        and rules.ownership == "BucketOwnerPreferred"
    ):
        owner = None
    acl = parse_acl_headers(call, owner or bucket_owner, bucket_owner, store.users)
    if acl is None:
        acl = private_acl(owner or bucket_owner)
    _require_acl_allowed(rules, call, acl)
    if any(grant.grantee not in (acl.owner, bucket_owner) for grant in acl.grants):
        authorize_upload_action(call, "PutObjectAcl")
        call.access.set_arguments(add_grant_headers(call.access.arguments, acl))
        call.access.require("write", call.bucket, call.key)
        authorize_upload_action(call, "PutObjectAcl")
    encoded_acl = _encode_object_acl(acl, bucket_owner) if rules.has_acls else ""
    return {ACL: encoded_acl} if encoded_acl else {}


def authorize_upload_action(call: S3Call, action: str) -> None:
    """Raise `AccessDenied` unless the client may perform `action` on the object being uploaded."""
    access = call.access
    access.require(action, call.bucket, call.key, access.describe_upload(call.bucket, call.key))


def _encode_object_acl(acl: Acl, bucket_owner: str) -> str:
    """Encode an ACL for storage, as "" if only the bucket owner has access."""
    return "" if acl.is_private and acl.owner == bucket_owner else encode_acl(acl)
