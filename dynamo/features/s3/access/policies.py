"""S3 operations for the bucket policy, public access block and ownership controls."""

from typing import get_args

import msgspec

from dynamo.api.settings import PublicAccessBlock
from dynamo.features.access.rules.acl import Ownership
from dynamo.features.access.rules.bucket_rules import (
    BLOCK,
    OWNERSHIP,
    POLICY,
    rules_from_properties,
    rules_of,
)
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, malformed_xml
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.text.decoding import BadText, decode_text

_BLOCK_FIELDS = {
    "BlockPublicAcls": "block_public_acls",
    "IgnorePublicAcls": "ignore_public_acls",
    "BlockPublicPolicy": "block_public_policy",
    "RestrictPublicBuckets": "restrict_public_buckets",
}
"""Elements of a public access block, and the fields that store them."""

operations = Operations()


@operations.route("GET /bucket?policy", "GetBucketPolicy")
async def get_policy(store: S3Store, call: S3Call) -> HttpResponse:
    """Return the policy of a bucket as it was sent."""
    policy_json = read_configuration(call, POLICY)
    if not policy_json:
        raise S3Error(404, "NoSuchBucketPolicy", "The bucket has no policy.")
    return HttpResponse(200, [(b"Content-Type", b"application/json")], policy_json.encode())


@operations.route("PUT /bucket?policy", "PutBucketPolicy")
async def put_policy(store: S3Store, call: S3Call) -> HttpResponse:
    """Replace a bucket's policy. Unsupported elements are rejected."""
    call.access.require("PutBucketPolicy", call.bucket)
    try:
        policy_json = decode_text(await read_verified_body(store, call))
    except BadText as error:
        raise S3Error(400, "MalformedPolicy", f"The policy {error}.") from None
    if not policy_json:
        raise S3Error(400, "MalformedPolicy", "The policy is empty.")
    await change_configuration(store, call, {POLICY: policy_json})
    return HttpResponse(204, [])


@operations.route("DELETE /bucket?policy", "DeleteBucketPolicy")
async def delete_policy(store: S3Store, call: S3Call) -> HttpResponse:
    await change_configuration(store, call, {POLICY: ""})
    return HttpResponse(204, [])


@operations.route("GET /bucket?policyStatus", "GetBucketPolicyStatus")
async def get_policy_status(store: S3Store, call: S3Call) -> HttpResponse:
    """Report whether a bucket is public through its policy, ACL or `public` property."""
    call.access.require("GetBucketPolicyStatus", call.bucket)
    bucket = call.known_bucket
    is_public = bucket.properties.public is not None or rules_of(bucket).is_public
    return xml_response("PolicyStatus", (element("IsPublic", is_public),))


@operations.route("GET /bucket?publicAccessBlock", "GetBucketPublicAccessBlock")
async def get_public_access_block(store: S3Store, call: S3Call) -> HttpResponse:
    block_json = read_configuration(call, BLOCK)
    if not block_json:
        raise S3Error(
            404, "NoSuchPublicAccessBlockConfiguration", "The bucket has no public access block."
        )
    block = msgspec.json.decode(block_json, type=PublicAccessBlock)
    elements = [element(name, getattr(block, field)) for name, field in _BLOCK_FIELDS.items()]
    return xml_response("PublicAccessBlockConfiguration", elements)


@operations.route("PUT /bucket?publicAccessBlock", "PutBucketPublicAccessBlock")
async def put_public_access_block(store: S3Store, call: S3Call) -> HttpResponse:
    body = await read_verified_body(store, call)
    root = parse_xml(body, "PublicAccessBlockConfiguration", call)
    options = {}
    for child in root:
        value = (child.text or "").strip().lower()
        if child.tag not in _BLOCK_FIELDS or value not in ("true", "false"):
            raise malformed_xml(f"The element {child.tag} is not valid.")
        options[_BLOCK_FIELDS[child.tag]] = value == "true"
    block_json = msgspec.json.encode(PublicAccessBlock(**options)).decode()
    await change_configuration(store, call, {BLOCK: block_json})
    return HttpResponse(200, [])


@operations.route("DELETE /bucket?publicAccessBlock", "PutBucketPublicAccessBlock")
async def delete_public_access_block(store: S3Store, call: S3Call) -> HttpResponse:
    await change_configuration(store, call, {BLOCK: ""})
    return HttpResponse(204, [])


@operations.route("GET /bucket?ownershipControls", "GetBucketOwnershipControls")
async def get_ownership(store: S3Store, call: S3Call) -> HttpResponse:
    ownership = read_configuration(call, OWNERSHIP)
    if not ownership:
        raise S3Error(
            404, "OwnershipControlsNotFoundError", "The bucket has no ownership controls."
        )
    rule = element("Rule", None, element("ObjectOwnership", ownership))
    return xml_response("OwnershipControls", (rule,))


@operations.route("PUT /bucket?ownershipControls", "PutBucketOwnershipControls")
async def put_ownership(store: S3Store, call: S3Call) -> HttpResponse:
    """Set Object Ownership, which also enables or disables ACLs."""
    root = parse_xml(await read_verified_body(store, call), "OwnershipControls", call)
    rules = root.findall("Rule")
    if len(rules) != 1:
        raise malformed_xml("Send one Rule.")
    ownership = parse_ownership(child_text(rules[0], "ObjectOwnership") or "")
    call.access.set_arguments(Arguments(object_ownership=ownership))

    def edit(properties: BucketProperties) -> dict[str, str]:
        if ownership == "BucketOwnerEnforced":
            reject_acl_grants(not rules_from_properties(call.bucket, properties).acl.is_private)
        return {OWNERSHIP: ownership}

    await change_configuration(store, call, edit)
    return HttpResponse(200, [])


@operations.route("DELETE /bucket?ownershipControls", "PutBucketOwnershipControls")
async def delete_ownership(store: S3Store, call: S3Call) -> HttpResponse:
    """Delete the ownership controls. Objects then belong to the users who upload them."""
    await change_configuration(store, call, {OWNERSHIP: ""})
    return HttpResponse(204, [])


def parse_ownership(ownership: str, error_code: str = "MalformedXML") -> str:
    """Return a valid `Ownership`. Raise `S3Error` with the code `error_code` for any other text."""
    if ownership not in get_args(Ownership):
        raise S3Error(400, error_code, f"There is no ObjectOwnership {ownership!r}.")
    return ownership


def reject_acl_grants(has_grants: bool) -> None:
    """Reject BucketOwnerEnforced if the bucket's ACL has grants to others."""
    if has_grants:
        raise S3Error(
            400,
            "InvalidBucketAclWithObjectOwnership",
            "BucketOwnerEnforced cannot be set while the bucket's ACL grants access to others.",
        )
