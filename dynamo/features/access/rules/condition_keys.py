"""The condition keys that policies may use, in lowercase, and the actions that have each.

See "Condition keys for Amazon S3" and "AWS global condition context keys" in the AWS documentation.
"""

import re
from collections.abc import Iterable
from urllib.parse import unquote

from dynamo.features.access.rules.people import is_claim_key
from dynamo.features.access.rules.s3_actions import ACTIONS, PERMISSIONS

ANONYMOUS = "anonymous"
"""The value of `KEYS_OF_ANONYMOUS` for a client without an access key."""

KEYS_OF_ANONYMOUS = frozenset(("aws:principalaccount", "aws:userid"))
KEYS_OF_CLIENTS = KEYS_OF_ANONYMOUS | {"aws:principalarn", "aws:username"}
"""Condition keys that identify the principal."""

SHORT_ARN = re.compile(r"arn:aws:iam::(:user/.+|[^*].*:root)")
"""Matches the short forms of a key's ARN. `*:root` means AWS's root users, which no key is."""

SESSION_ARN = re.compile(r"arn:aws:(iam::[^:]*:role|sts::[^:]*:assumed-role)/.+")
"""Matches the ARN of a role, or of one of its sessions."""

ROLE_WITH_PATH = re.compile(r"arn:aws:iam::[^:]*:role/(?P<path>.+/)(?P<name>[^/]+)")
"""Matches the ARN of a role that has a path. STS ignores that path."""

EXISTING_TAG = "s3:existingobjecttag/"
REQUEST_TAG = "s3:requestobjecttag/"
GRANT_KEYS = {f"s3:x-amz-grant-{name.lower().replace('_', '-')}": name for name in PERMISSIONS}
_LOCK_KEYS = (
    *("s3:object-lock-mode", "s3:object-lock-retain-until-date", "s3:object-lock-legal-hold"),
    "s3:object-lock-remaining-retention-days",
)

_OBJECT_ACTIONS = frozenset(name for name, action in ACTIONS.items() if action.kind == "object")
_LIST_ACTIONS = frozenset(("ListBucket", "ListBucketVersions", "ListBucketMultipartUploads"))
_DELETE_ACTIONS = frozenset(("DeleteObject", "DeleteObjectVersion", "BypassGovernanceRetention"))
_UPLOAD_ACTIONS = frozenset(
    ("PutObject", "PutObjectAcl", "PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold")
)
_CREATE_BUCKET_ACTIONS = frozenset(("CreateBucket", "PutBucketAcl", "PutBucketOwnershipControls"))

ACTIONS_OF_KEYS: dict[str, frozenset[str]] = {
    EXISTING_TAG: _OBJECT_ACTIONS,
    "s3:versionid": _OBJECT_ACTIONS | (_DELETE_ACTIONS - {"DeleteObject"}),
    "s3:if-match": _UPLOAD_ACTIONS | _DELETE_ACTIONS,
    "s3:x-amz-object-ownership": _CREATE_BUCKET_ACTIONS,
    "s3:x-amz-server-side-encryption-customer-algorithm": _UPLOAD_ACTIONS | _OBJECT_ACTIONS,
    **dict.fromkeys(("s3:prefix", "s3:delimiter", "s3:max-keys"), _LIST_ACTIONS),
    **dict.fromkeys(_LOCK_KEYS, _UPLOAD_ACTIONS | {"BypassGovernanceRetention"}),
    **dict.fromkeys(
        (REQUEST_TAG, "s3:requestobjecttagkeys"), _UPLOAD_ACTIONS | {"PutObjectVersionTagging"}
    ),
    **dict.fromkeys(
        ("s3:x-amz-acl", *GRANT_KEYS),
        _UPLOAD_ACTIONS | _CREATE_BUCKET_ACTIONS | {"PutObjectVersionAcl"},
    ),
    **dict.fromkeys(
        (
            *("s3:x-amz-copy-source", "s3:x-amz-metadata-directive", "s3:x-amz-storage-class"),
            *("s3:x-amz-server-side-encryption", "s3:x-amz-server-side-encryption-aws-kms-key-id"),
            *("s3:x-amz-website-redirect-location", "s3:if-none-match"),
            "s3:objectcreationoperation",
        ),
        _UPLOAD_ACTIONS,
    ),
}
"""The keys that only some actions have. A name that ends in a slash is followed by a tag's name."""

KEYS_OF_REQUESTS = KEYS_OF_CLIENTS | {
    *("aws:currenttime", "aws:epochtime", "aws:referer", "aws:securetransport", "s3:tlsversion"),
    *("aws:sourceip", "aws:useragent", "aws:principaltype", "aws:requestedregion"),
    *("aws:resourceaccount", "s3:resourceaccount", "aws:tokenissuetime"),
    *("aws:principalisawsservice", "aws:viaawsservice"),
    *("s3:authtype", "s3:signatureversion", "s3:signatureage", "s3:x-amz-content-sha256"),
}
"""The keys that every action has."""

KEYS = KEYS_OF_REQUESTS.union(ACTIONS_OF_KEYS)

KEYS_OF_NETWORKS = frozenset(
    (
        *("aws:sourcevpc", "aws:sourcevpce", "aws:sourcearn", "aws:sourceaccount"),
        *("aws:sourceowner", "aws:sourceorgid", "aws:principalorgid"),
        *("s3:dataaccesspointarn", "s3:dataaccesspointaccount"),
    )
)
"""Condition keys for AWS networks, organizations and services. They make a statement non-public."""

ABSENT_KEYS = KEYS_OF_NETWORKS | {
    *("aws:calledviafirst", "aws:calledvialast", "aws:vpcsourceip", "aws:sourceorgpaths"),
    *("aws:principalorgpaths", "aws:resourceorgid", "aws:resourceorgpaths"),
    *("aws:principalservicenameslist", "aws:resourcetag/", "s3:buckettag/"),
    *("s3:accesspointnetworkorigin", "s3:accesspointtag/", "s3:accessgrantsinstancearn"),
    *("aws:multifactorauthpresent", "aws:multifactorauthage"),
    *("aws:principalservicename", "aws:calledvia", "aws:federatedprovider", "aws:sourceidentity"),
    *("aws:principaltag/", "s3:locationconstraint"),
}
"""Condition keys that policies may use, but that never have a value."""

_KEYS_OF_OBJECTS = frozenset(
    (
        *(REQUEST_TAG, "s3:requestobjecttagkeys", *_LOCK_KEYS),
        *("s3:versionid", "s3:x-amz-copy-source", "s3:if-match"),
    )
)


def strip_tag_name(key: str) -> str:
    """Return a key without the name of its tag, as it is listed in this module."""
    head, slash, _ = key.partition("/")
    return head + slash


def can_have_value(key: str, action: str) -> bool:
    if key in KEYS_OF_REQUESTS or action in ACTIONS_OF_KEYS.get(strip_tag_name(key), ()):
        return True
    return is_claim_key(key)


def depends_on_object(key: str, action: str) -> bool:
    """Return True if a key's value may be unknown until the objects involved have been read."""
    name = strip_tag_name(key)
    return name == EXISTING_TAG or (name in _KEYS_OF_OBJECTS and can_have_value(key, action))


def list_equivalent_values(key: str, value: str, policy_value: str) -> Iterable[str]:
    """Return the equivalent forms of a condition value, to compare with `policy_value`."""
    if key == "aws:principalarn" and SHORT_ARN.fullmatch(policy_value):
        key_id = value.rpartition(":user/")[2]
        return value, f"arn:aws:iam::{key_id}:root", f"arn:aws:iam:::user/{key_id}"
    role = ROLE_WITH_PATH.fullmatch(policy_value) if key == "aws:principalarn" else None
    if role and value.endswith(f":role/{role['name']}"):
        return value, value.replace(":role/", f":role/{role['path']}", 1)
    if key == "s3:x-amz-copy-source":
        names = {value, value.partition("?")[0]}
        return {
            slash + form for name in names for form in (name, unquote(name)) for slash in ("", "/")
        }
    if key in ("s3:if-match", "s3:if-none-match"):
        return value, value.replace('"', "")
    if key == "s3:object-lock-retain-until-date":
        return value, value.replace(".000Z", "Z")
    if key in GRANT_KEYS:
        return value, _format_grantees(value, ""), _format_grantees(value, '"')
    return (value,)


def _format_grantees(text: str, quote: str) -> str:
    grantees = []
    for grantee in text.replace('"', "").split(","):
        grantee_type, _, name = grantee.partition("=")
        grantee_type = grantee_type.strip().lower().replace("address", "Address")
        grantees.append(f"{grantee_type}={quote}{name.strip()}{quote}")
    return ", ".join(grantees)
