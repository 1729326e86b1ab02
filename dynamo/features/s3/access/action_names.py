"""The action of each operation, by which bucket policies allow or deny it."""

from __future__ import annotations

from collections.abc import Mapping

from dynamo.features.access.rules.s3_actions import OF_VERSIONS
from dynamo.features.mirrors.rules.offers import RESOURCE

_CONFIGURATIONS = {
    "accelerate": ("GetAccelerateConfiguration", "PutAccelerateConfiguration"),
    "acl": ("GetBucketAcl", "PutBucketAcl"),
    "analytics": ("GetAnalyticsConfiguration", "PutAnalyticsConfiguration"),
    "cors": ("GetBucketCORS", "PutBucketCORS"),
    "encryption": ("GetEncryptionConfiguration", "PutEncryptionConfiguration"),
    "intelligent-tiering": (
        "GetIntelligentTieringConfiguration",
        "PutIntelligentTieringConfiguration",
    ),
    "inventory": ("GetInventoryConfiguration", "PutInventoryConfiguration"),
    "lifecycle": ("GetLifecycleConfiguration", "PutLifecycleConfiguration"),
    "logging": ("GetBucketLogging", "PutBucketLogging"),
    "metrics": ("GetMetricsConfiguration", "PutMetricsConfiguration"),
    "notification": ("GetBucketNotification", "PutBucketNotification"),
    "object-lock": ("GetBucketObjectLockConfiguration", "PutBucketObjectLockConfiguration"),
    "ownershipControls": ("GetBucketOwnershipControls", "PutBucketOwnershipControls"),
    "policy": ("GetBucketPolicy", "PutBucketPolicy"),
    "publicAccessBlock": ("GetBucketPublicAccessBlock", "PutBucketPublicAccessBlock"),
    "replication": ("GetReplicationConfiguration", "PutReplicationConfiguration"),
    "requestPayment": ("GetBucketRequestPayment", "PutBucketRequestPayment"),
    "tagging": ("GetBucketTagging", "PutBucketTagging"),
    "versioning": ("GetBucketVersioning", "PutBucketVersioning"),
    "website": ("GetBucketWebsite", "PutBucketWebsite"),
}
"""The actions that read and change a part of a bucket's configuration. Deleting it is a change."""

_NAMES = {
    ("GET", "service", ""): "HeadBucket",
    ("PUT", "bucket", ""): "HeadBucket",
    ("HEAD", "bucket", ""): "HeadBucket",
    ("DELETE", "bucket", ""): "DeleteBucket",
    ("GET", "bucket", ""): "ListBucket",
    ("POST", "bucket", ""): "PutObject",
    ("POST", "bucket", "delete"): "DeleteObject",
    ("GET", "bucket", RESOURCE): "HeadBucket",
    ("POST", "bucket", RESOURCE): "PutObject",
    ("GET", "bucket", "location"): "GetBucketLocation",
    ("GET", "bucket", "policyStatus"): "GetBucketPolicyStatus",
    ("GET", "bucket", "uploads"): "ListBucketMultipartUploads",
    ("GET", "bucket", "versions"): "ListBucketVersions",
    **{
        (method, "bucket", part): names[method != "GET"]
        for part, names in _CONFIGURATIONS.items()
        for method in ("GET", "PUT", "DELETE")
    },
    ("DELETE", "bucket", "policy"): "DeleteBucketPolicy",
    ("DELETE", "bucket", "website"): "DeleteBucketWebsite",
    ("PUT", "object", ""): "PutObject",
    ("GET", "object", ""): "GetObject",
    ("HEAD", "object", ""): "GetObject",
    ("DELETE", "object", ""): "DeleteObject",
    ("GET", "object", "partNumber"): "GetObject",
    ("HEAD", "object", "partNumber"): "GetObject",
    ("GET", "object", "acl"): "GetObjectAcl",
    ("PUT", "object", "acl"): "PutObjectAcl",
    ("GET", "object", "attributes"): "GetObjectAttributes",
    ("GET", "object", "tagging"): "GetObjectTagging",
    ("PUT", "object", "tagging"): "PutObjectTagging",
    ("DELETE", "object", "tagging"): "DeleteObjectTagging",
    ("GET", "object", "retention"): "GetObjectRetention",
    ("PUT", "object", "retention"): "PutObjectRetention",
    ("GET", "object", "legal-hold"): "GetObjectLegalHold",
    ("PUT", "object", "legal-hold"): "PutObjectLegalHold",
    ("POST", "object", "uploads"): "PutObject",
    ("PUT", "object", "partNumber uploadId"): "PutObject",
    ("GET", "object", "uploadId"): "ListMultipartUploadParts",
    ("POST", "object", "uploadId"): "PutObject",
    ("DELETE", "object", "uploadId"): "AbortMultipartUpload",
}


def action_name(route: tuple[str, str, str], query: Mapping[str, str]) -> str | None:
    """Return the action of an operation, a name in `dynamo.features.access.rules.s3_actions`.

    `route` has the method, the level and the sub-resources. None if the operation is not known.
    """
    found = _NAMES.get(route)
    return OF_VERSIONS.get(found or "", found) if query.get("versionId") else found
