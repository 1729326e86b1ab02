"""The actions that S3 knows, by the names that bucket policies use.

For each action, the table says which right of an access key allows it, and which permission of an
access control list (ACL) does. The source is "Mapping of ACL permissions and access policy
permissions" in the AWS documentation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, get_args

import attrs

if TYPE_CHECKING:  # The CLI parses policies, and should not load the kernel.
    from dynamo.features.access.rules.access_table import Action

Permission = Literal["READ", "WRITE", "READ_ACP", "WRITE_ACP", "FULL_CONTROL"]
"""The rights that an ACL grants. `FULL_CONTROL` is all the others together."""

PERMISSIONS: tuple[Permission, ...] = get_args(Permission)


@attrs.frozen
class S3Action:
    """The ways in which a client can be allowed an action. Any one is enough."""

    need: Action
    """The right in the bucket, given to an access key."""

    kind: Literal["bucket", "object", "write"] = "bucket"
    """`bucket` is an action on the bucket itself. `object` is one on a stored object, whose own ACL
    counts. `write` is one on a key whose stored object does not matter, so the bucket's ACL counts.
    """

    permission: Permission | None = None
    """The permission of the ACL."""

    alias: str = ""
    """The name in bucket policies, if S3 has no name of its own for this action."""

    replaces: bool = False
    """True if the action replaces or deletes the object that has the key. The bucket's ACL allows
    this only if there is no such object, or if the client owns it."""


_READ = S3Action("read", "object", "READ")
_READ_ACL = S3Action("read", "object", "READ_ACP")
_READ_MORE = S3Action("read", "object")
_CHANGE_ACL = S3Action("configure", "object", "WRITE_ACP")
_CHANGE = S3Action("write", "object")
_WRITE = S3Action("write", "write", "WRITE")
_REPLACE = S3Action("write", "write", "WRITE", replaces=True)
_LIST = S3Action("list", "bucket", "READ")
_SEE = S3Action("see")
_CONFIGURE = S3Action("configure")

ACTIONS: dict[str, S3Action] = {
    "GetObject": _READ,
    "GetObjectVersion": _READ,
    "GetObjectAttributes": _READ_MORE,
    "GetObjectVersionAttributes": _READ_MORE,
    "GetObjectAcl": _READ_ACL,
    "GetObjectVersionAcl": _READ_ACL,
    "PutObjectAcl": _CHANGE_ACL,
    "PutObjectVersionAcl": _CHANGE_ACL,
    "GetObjectTagging": _READ_MORE,
    "GetObjectVersionTagging": _READ_MORE,
    "GetObjectRetention": _READ_MORE,
    "GetObjectLegalHold": _READ_MORE,
    "PutObjectTagging": _CHANGE,
    "PutObjectVersionTagging": _CHANGE,
    "DeleteObjectTagging": _CHANGE,
    "DeleteObjectVersionTagging": _CHANGE,
    "PutObjectRetention": _CHANGE,
    "PutObjectLegalHold": _CHANGE,
    "BypassGovernanceRetention": S3Action("configure", "write"),
    "PutObject": _REPLACE,
    "AbortMultipartUpload": _WRITE,
    "ListMultipartUploadParts": _WRITE,
    "DeleteObject": _REPLACE,
    "DeleteObjectVersion": S3Action("write", "write"),
    "ListBucket": _LIST,
    "ListBucketVersions": _LIST,
    "ListBucketMultipartUploads": S3Action("write", "bucket", "READ"),
    "HeadBucket": S3Action("see", "bucket", "READ", alias="ListBucket"),
    "GetBucketLocation": S3Action("see", "bucket", "READ"),
    "GetBucketVersioning": _SEE,
    "GetBucketAcl": S3Action("configure", "bucket", "READ_ACP"),
    "PutBucketAcl": S3Action("configure", "bucket", "WRITE_ACP"),
    **dict.fromkeys(
        (
            *("GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy", "GetBucketPolicyStatus"),
            *("GetBucketPublicAccessBlock", "PutBucketPublicAccessBlock"),
            *("GetBucketOwnershipControls", "PutBucketOwnershipControls"),
            *("GetBucketCORS", "PutBucketCORS", "GetBucketTagging", "PutBucketTagging"),
            *("GetLifecycleConfiguration", "PutLifecycleConfiguration"),
            *("GetEncryptionConfiguration", "PutEncryptionConfiguration"),
            *("GetBucketObjectLockConfiguration", "PutBucketObjectLockConfiguration"),
            *("PutBucketVersioning", "DeleteBucket"),
            *("GetAccelerateConfiguration", "PutAccelerateConfiguration"),
            *("GetAnalyticsConfiguration", "PutAnalyticsConfiguration"),
            *("GetBucketLogging", "PutBucketLogging"),
            *("GetBucketNotification", "PutBucketNotification"),
            *("GetBucketRequestPayment", "PutBucketRequestPayment"),
            *("GetBucketWebsite", "PutBucketWebsite", "DeleteBucketWebsite"),
            *("GetIntelligentTieringConfiguration", "PutIntelligentTieringConfiguration"),
            *("GetInventoryConfiguration", "PutInventoryConfiguration"),
            *("GetMetricsConfiguration", "PutMetricsConfiguration"),
            *("GetReplicationConfiguration", "PutReplicationConfiguration"),
        ),
        _CONFIGURE,
    ),
}
"""The actions that some operation of this store asks for, without the prefix `s3:`."""

ACCOUNT_ACTIONS = ("CreateBucket", "ListAllMyBuckets")
"""Actions that only an identity policy can name."""

NOT_OFFERED = frozenset(
    (
        *("GetObjectTorrent", "GetObjectVersionTorrent", "RestoreObject"),
        *("GetObjectVersionForReplication", "ReplicateObject", "ReplicateDelete"),
        *("ReplicateTags", "ObjectOwnerOverrideToBucketOwner"),
    )
)
"""Actions of operations that this store refuses. A policy may name them, to no effect."""

OF_VERSIONS = {
    "GetObject": "GetObjectVersion",
    "GetObjectAttributes": "GetObjectVersionAttributes",
    "GetObjectAcl": "GetObjectVersionAcl",
    "PutObjectAcl": "PutObjectVersionAcl",
    "GetObjectTagging": "GetObjectVersionTagging",
    "PutObjectTagging": "PutObjectVersionTagging",
    "DeleteObjectTagging": "DeleteObjectVersionTagging",
    "DeleteObject": "DeleteObjectVersion",
}
"""The action that a request needs instead if it names a version."""
