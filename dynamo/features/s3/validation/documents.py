"""The structure of each XML document that a client can send. The handlers check the values.

A schema maps each element to its children; an element without an entry contains only text. A child
occurs at most once, or any number of times if it ends in `*`. One that ends in `!` is a feature of
AWS or MinIO that is not implemented, and a lone `!` says that of all unlisted children. Stored
configuration does not pass through these schemas.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from xml.etree.ElementTree import Element

from dynamo.features.s3.checksums import SIZES
from dynamo.features.s3.errors import S3Error, not_implemented

_CHECKSUMS = " ".join(f"Checksum{name.upper()}" for name in SIZES)
_SIZE_LIMITS = "ObjectSizeGreaterThan ObjectSizeLessThan"
_SWITCHES = ("MfaDelete", "MFADelete", "ExcludeFolders", "ExpiredObjectAllVersions")

_DOCUMENTS = (
    {
        "AccessControlPolicy": "Owner AccessControlList",
        "Owner": "ID DisplayName",
        "AccessControlList": "Grant*",
        "Grant": "Grantee Permission",
        "Grantee": "ID EmailAddress URI DisplayName Type",
    },
    {"BucketLoggingStatus": "!"},
    {
        "CompleteMultipartUpload": "Part*",
        # Some clients send back the whole entries of ListParts.
        "Part": f"PartNumber ETag {_CHECKSUMS} Size LastModified",
    },
    {
        "CORSConfiguration": "CORSRule*",
        "CORSRule": "ID AllowedOrigin* AllowedMethod* AllowedHeader* ExposeHeader* MaxAgeSeconds",
    },
    {
        "CreateBucketConfiguration": "LocationConstraint Tags !",
        "Tags": "Tag*",
        "Tag": "Key Value",
    },
    {"Delete": "Object* Quiet", "Object": "Key VersionId ETag Size LastModifiedTime"},
    {"LegalHold": "Status"},
    {
        "LifecycleConfiguration": "Rule* ExpiryUpdatedAt",  # MinIO exports this timestamp.
        "Rule": "ID Status Prefix Filter Expiration NoncurrentVersionExpiration "
        "AbortIncompleteMultipartUpload Transition* NoncurrentVersionTransition! "
        "DelMarkerExpiration! AllVersionsExpiration!",
        "Filter": f"And Prefix Tag {_SIZE_LIMITS}",
        "And": f"Prefix Tag* {_SIZE_LIMITS}",
        "Tag": "Key Value",
        "Expiration": "Days Date ExpiredObjectDeleteMarker ExpiredObjectAllVersions!",
        "NoncurrentVersionExpiration": "NoncurrentDays NewerNoncurrentVersions",
        "AbortIncompleteMultipartUpload": "DaysAfterInitiation",
        "Transition": "Days Date StorageClass",
    },
    {
        "NotificationConfiguration": "QueueConfiguration* TopicConfiguration* "
        "CloudFunctionConfiguration* !",
        "QueueConfiguration": "Id Queue Event* Filter",
        "TopicConfiguration": "Id Topic Event* Filter",
        "CloudFunctionConfiguration": "Id CloudFunction Event* Filter InvocationRole!",
        "Filter": "S3Key",
        "S3Key": "FilterRule*",
        "FilterRule": "Name Value",
    },
    {
        "ObjectLockConfiguration": "ObjectLockEnabled Rule",
        "Rule": "DefaultRetention",
        "DefaultRetention": "Mode Days Years !",
    },
    {"OwnershipControls": "Rule", "Rule": "ObjectOwnership"},
    {
        "PublicAccessBlockConfiguration": "BlockPublicAcls IgnorePublicAcls BlockPublicPolicy "
        "RestrictPublicBuckets"
    },
    {
        "ReplicationConfiguration": "Role Rule*",
        "Rule": "ID Priority Status Prefix Filter Destination DeleteMarkerReplication "
        "DeleteReplication ExistingObjectReplication SourceSelectionCriteria",
        "Filter": "Prefix And !",
        "And": "Prefix !",
        "Destination": "Bucket Account StorageClass Metrics ReplicationTime !",
        "Metrics": "Status EventThreshold",
        "EventThreshold": "Minutes",
        "ReplicationTime": "Status Time",
        "Time": "Minutes",
        "DeleteMarkerReplication": "Status",
        "DeleteReplication": "Status",
        "ExistingObjectReplication": "Status",
        "SourceSelectionCriteria": "ReplicaModifications SseKmsEncryptedObjects",
        "ReplicaModifications": "Status",
        "SseKmsEncryptedObjects": "Status",
    },
    {"RequestPaymentConfiguration": "Payer"},
    {"Retention": "Mode RetainUntilDate !"},
    {
        "ServerSideEncryptionConfiguration": "Rule",
        "Rule": "ApplyServerSideEncryptionByDefault BlockedEncryptionTypes BucketKeyEnabled !",
        "ApplyServerSideEncryptionByDefault": "SSEAlgorithm KMSMasterKeyID",
        "BlockedEncryptionTypes": "EncryptionType",
    },
    {"Tagging": "TagSet", "TagSet": "Tag*", "Tag": "Key Value"},
    {"VersioningConfiguration": "Status MfaDelete! MFADelete! ExcludedPrefixes! ExcludeFolders!"},
    {
        "WebsiteConfiguration": "RedirectAllRequestsTo IndexDocument ErrorDocument RoutingRules",
        "RedirectAllRequestsTo": "HostName Protocol",
        "IndexDocument": "Suffix",
        "ErrorDocument": "Key",
        "RoutingRules": "RoutingRule*",
        "RoutingRule": "Condition Redirect",
        "Condition": "KeyPrefixEquals HttpErrorCodeReturnedEquals",
        "Redirect": "HostName Protocol HttpRedirectCode ReplaceKeyWith ReplaceKeyPrefixWith",
    },
)
SCHEMAS = {next(iter(schema)): schema for schema in _DOCUMENTS}


def check_document(root: Element, code: str) -> None:
    """Raise `S3Error` with this code unless a document follows its schema.

    A feature that is not implemented gets status 501, or is removed if the client disables it.
    """
    _check(root, SCHEMAS[root.tag], code)


def _check(parent: Element, schema: Mapping[str, str], code: str) -> None:
    allowed, seen, kept = read_children(schema.get(parent.tag, "")), set(), []
    texts = (parent.text, *(child.tail for child in parent))
    if allowed and any(text and text.strip() for text in texts):
        raise S3Error(400, code, f"{parent.tag} can contain elements, but no text.")
    for child in parent:
        name, suffix = child.tag, allowed.get(child.tag, allowed.get(""))
        if suffix is None:
            known = ", ".join(each for each in allowed if allowed[each] != "!") or "only text"
            raise S3Error(400, code, f"{parent.tag} has no element {name}. It can have: {known}.")
        if suffix == "!":
            if name not in allowed or not _is_disabled(child):
                raise not_implemented(f"{name} in {parent.tag} is not supported.")
            continue
        if name in seen and suffix != "*":
            raise S3Error(400, code, f"{parent.tag} can have the element {name} only once.")
        seen.add(name)
        kept.append(child)
        if len(child) or name in schema:
            _check(child, schema, code)
    parent[:] = kept


def _is_disabled(switch: Element) -> bool:
    is_switch = switch.tag in _SWITCHES and not len(switch)
    return is_switch and (switch.text or "").strip().lower() in ("", "false", "disabled")


@cache
def read_children(entry: str) -> Mapping[str, str]:
    """Return the children in an entry of a schema, each with its suffix or ""."""
    return {word.rstrip("*!"): word[-1] if word[-1] in "*!" else "" for word in entry.split()}
