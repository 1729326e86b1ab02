"""S3 policy actions, with the grant and the ACL permission that allow each.

See "Mapping of ACL permissions and access policy permissions" in the AWS documentation.
"""

from typing import Literal, get_args

import attrs

lazy from dynamo.features.access.rules.access_table import Action

Permission = Literal["READ", "WRITE", "READ_ACP", "WRITE_ACP", "FULL_CONTROL"]
"""ACL permissions. `FULL_CONTROL` includes all others."""

PERMISSIONS: tuple[Permission, ...] = get_args(Permission)


@attrs.frozen
class S3ActionPermissions:
    """The grant and the ACL permission for an S3 action. Either one is sufficient."""

    need: Action
    """The action class that a grant must cover."""

    kind: Literal["bucket", "object", "write"] = "bucket"
    """The action's target: the `bucket`, an existing `object` (its own ACL applies), or an object
    key to `write` (the bucket ACL applies)."""

    permission: Permission | None = None

    alias: str = ""
    """The action to check in policies instead, if S3 defines none with this name."""

    replaces: bool = False
    """True for overwrites and deletes. A bucket ACL allows them only on the client's own
    objects."""


_READ = S3ActionPermissions("read", "object", "READ")
_READ_ACL = S3ActionPermissions("read", "object", "READ_ACP")
_READ_METADATA = S3ActionPermissions("read", "object")
_CHANGE_ACL = S3ActionPermissions("configure", "object", "WRITE_ACP")
_CHANGE = S3ActionPermissions("write", "object")
_WRITE = S3ActionPermissions("write", "write", "WRITE")
_REPLACE = S3ActionPermissions("write", "write", "WRITE", replaces=True)
_LIST = S3ActionPermissions("list", "bucket", "READ")
_SEE = S3ActionPermissions("see")
_CONFIGURE = S3ActionPermissions("configure")

ACTIONS: dict[str, S3ActionPermissions] = {
    "GetObject": _READ,
    "GetObjectVersion": _READ,
    "GetObjectAttributes": _READ_METADATA,
    "GetObjectVersionAttributes": _READ_METADATA,
    "GetObjectAcl": _READ_ACL,
    "GetObjectVersionAcl": _READ_ACL,
    "PutObjectAcl": _CHANGE_ACL,
    "PutObjectVersionAcl": _CHANGE_ACL,
    "GetObjectTagging": _READ_METADATA,
    "GetObjectVersionTagging": _READ_METADATA,
    "GetObjectRetention": _READ_METADATA,
    "GetObjectLegalHold": _READ_METADATA,
    "PutObjectTagging": _CHANGE,
    "PutObjectVersionTagging": _CHANGE,
    "DeleteObjectTagging": _CHANGE,
    "DeleteObjectVersionTagging": _CHANGE,
    "PutObjectRetention": _CHANGE,
    "PutObjectLegalHold": _CHANGE,
    "BypassGovernanceRetention": S3ActionPermissions("configure", "write"),
    "PutObject": _REPLACE,
    "AbortMultipartUpload": _WRITE,
    "ListMultipartUploadParts": _WRITE,
    "DeleteObject": _REPLACE,
    "DeleteObjectVersion": S3ActionPermissions("write", "write"),
    "ListBucket": _LIST,
    "ListBucketVersions": _LIST,
    "ListBucketMultipartUploads": S3ActionPermissions("write", "bucket", "READ"),
    "HeadBucket": S3ActionPermissions("see", "bucket", "READ", alias="ListBucket"),
    "GetBucketLocation": S3ActionPermissions("see", "bucket", "READ"),
    "GetBucketVersioning": _SEE,
    "GetBucketAcl": S3ActionPermissions("configure", "bucket", "READ_ACP"),
    "PutBucketAcl": S3ActionPermissions("configure", "bucket", "WRITE_ACP"),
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
"""The supported actions, without the `s3:` prefix."""

ACCOUNT_ACTIONS = ("CreateBucket", "ListAllMyBuckets")
"""Actions that only an identity policy can name."""

UNSUPPORTED_ACTIONS = frozenset(
    (
        *("GetObjectTorrent", "GetObjectVersionTorrent", "RestoreObject"),
        *("GetObjectVersionForReplication", "ReplicateObject", "ReplicateDelete"),
        *("ReplicateTags", "ObjectOwnerOverrideToBucketOwner"),
    )
)
"""Actions of unsupported operations. Policies may list them, with no effect."""

_AWS_ONLY = """
    AllowVendedLogDeliveryForResource AssociateAccessGrantsIdentityCenter CreateAccessGrant
    CreateAccessGrantsInstance CreateAccessGrantsLocation CreateAccessPoint
    CreateAccessPointForObjectLambda CreateBucketMetadataTableConfiguration CreateJob
    CreateMultiRegionAccessPoint CreateStorageLensGroup DeleteAccessGrant DeleteAccessGrantsInstance
    DeleteAccessGrantsInstanceResourcePolicy DeleteAccessGrantsLocation DeleteAccessPoint
    DeleteAccessPointForObjectLambda DeleteAccessPointPolicy DeleteAccessPointPolicyForObjectLambda
    DeleteBucketMetadataTableConfiguration DeleteJobTagging DeleteMultiRegionAccessPoint
    DeleteObjectAnnotation DeleteObjectVersionAnnotation DeleteStorageLensConfiguration
    DeleteStorageLensConfigurationTagging DeleteStorageLensGroup DescribeJob
    DescribeMultiRegionAccessPointOperation DissociateAccessGrantsIdentityCenter GetAccessGrant
    GetAccessGrantsInstance GetAccessGrantsInstanceForPrefix GetAccessGrantsInstanceResourcePolicy
    GetAccessGrantsLocation GetAccessPoint GetAccessPointConfigurationForObjectLambda
    GetAccessPointForObjectLambda GetAccessPointPolicy GetAccessPointPolicyForObjectLambda
    GetAccessPointPolicyStatus GetAccessPointPolicyStatusForObjectLambda GetAccountPublicAccessBlock
    GetBucketAbac GetBucketMetadataTableConfiguration GetDataAccess GetJobTagging
    GetMultiRegionAccessPoint GetMultiRegionAccessPointPolicy GetMultiRegionAccessPointPolicyStatus
    GetMultiRegionAccessPointRoutes GetObjectAnnotation GetObjectVersionAnnotation
    GetObjectVersionAnnotationForReplication GetStorageLensConfiguration
    GetStorageLensConfigurationTagging GetStorageLensDashboard GetStorageLensGroup
    InitiateReplication ListAccessGrants ListAccessGrantsInstances ListAccessGrantsLocations
    ListAccessPoints ListAccessPointsForObjectLambda ListCallerAccessGrants ListJobs
    ListMultiRegionAccessPoints ListObjectAnnotations ListObjectVersionAnnotations
    ListStorageLensConfigurations ListStorageLensGroups ListTagsForResource PauseReplication
    PutAccessGrantsInstanceResourcePolicy PutAccessPointConfigurationForObjectLambda
    PutAccessPointPolicy PutAccessPointPolicyForObjectLambda PutAccessPointPublicAccessBlock
    PutAccountPublicAccessBlock PutBucketAbac PutJobTagging PutMultiRegionAccessPointPolicy
    PutObjectAnnotation PutObjectVersionAnnotation PutStorageLensConfiguration
    PutStorageLensConfigurationTagging ReplicateObjectAnnotation SubmitMultiRegionAccessPointRoutes
    TagResource UntagResource UpdateAccessGrantsLocation
    UpdateBucketMetadataAnnotationTableConfiguration UpdateBucketMetadataInventoryTableConfiguration
    UpdateBucketMetadataJournalTableConfiguration UpdateJobPriority UpdateJobStatus
    UpdateObjectEncryption UpdateStorageLensGroup
"""
AWS_ONLY = frozenset(_AWS_ONLY.split())
"""The other S3 actions of AWS. They match nothing."""

VERSION_ACTIONS = {
    "GetObject": "GetObjectVersion",
    "GetObjectAttributes": "GetObjectVersionAttributes",
    "GetObjectAcl": "GetObjectVersionAcl",
    "PutObjectAcl": "PutObjectVersionAcl",
    "GetObjectTagging": "GetObjectVersionTagging",
    "PutObjectTagging": "PutObjectVersionTagging",
    "DeleteObjectTagging": "DeleteObjectVersionTagging",
    "DeleteObject": "DeleteObjectVersion",
}
"""Maps an action to the one required when the request has a version ID."""
