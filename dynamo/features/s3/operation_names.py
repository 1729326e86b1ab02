"""AWS operation names for metrics and traces, mostly derived from method and policy action."""

import re

_NAMES_BY_ROUTE = {
    "GET /": "ListBuckets",
    "PUT /bucket": "CreateBucket",
    "GET /bucket": "ListObjects",
    "POST /bucket": "PostObject",
    "POST /bucket?delete": "DeleteObjects",
    "DELETE /bucket?lifecycle": "DeleteBucketLifecycle",
    "GET /bucket?versions": "ListObjectVersions",
    "GET /bucket?uploads": "ListMultipartUploads",
    "GET /bucket/key?attributes": "GetObjectAttributes",
    "POST /bucket/key?uploads": "CreateMultipartUpload",
    "PUT /bucket/key?partNumber&uploadId": "UploadPart",
    "GET /bucket/key?uploadId": "ListParts",
    "POST /bucket/key?uploadId": "CompleteMultipartUpload",
}
_SETTING_NAMES = {
    "accelerate": "BucketAccelerateConfiguration",
    "analytics": "BucketAnalyticsConfiguration",
    "intelligent-tiering": "BucketIntelligentTieringConfiguration",
    "inventory": "BucketInventoryConfiguration",
    "metrics": "BucketMetricsConfiguration",
    "cors": "BucketCors",
    "encryption": "BucketEncryption",
    "lifecycle": "BucketLifecycleConfiguration",
    "notification": "BucketNotificationConfiguration",
    "object-lock": "ObjectLockConfiguration",
    "publicAccessBlock": "PublicAccessBlock",
    "replication": "BucketReplication",
    "dynamo-mirror": "MirrorOffers",
}

COPY_OPERATIONS = {"PutObject": "CopyObject", "UploadPart": "UploadPartCopy"}
"""The operation names used when `x-amz-copy-source` is present."""


def name_operation(request: str, action: str) -> str:
    """Return the name of the operation for a `request` such as `GET /bucket/key?tagging`."""
    method = request.partition(" ")[0]
    sub_resources = request.partition("?")[2]
    resource = _SETTING_NAMES.get(sub_resources) or re.sub("^(Get|Put|Head|Delete)", "", action)
    has_own_verb = resource == action
    return _NAMES_BY_ROUTE.get(request) or (
        action if has_own_verb else method.capitalize() + resource
    )
