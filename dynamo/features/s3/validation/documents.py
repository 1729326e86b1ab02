"""The structure of each XML document that a client can send. The handlers check the values.

A schema maps each element to its children; an element without an entry contains only text. Stored
configuration does not pass through these schemas.

    Child    has one value
    Child*   may be repeated
    Child?   affects neither objects nor access, so it is not checked
    Child!   is a feature of AWS or MinIO that is not implemented

Unknown children are ignored, except where each child is a rule or a part of one: without a mistyped
filter, a rule would expire every object. There, a lone `.` rejects them as malformed, and a lone
`!` as not implemented.
"""

from collections.abc import Iterator, Mapping
from functools import cache
from xml.etree.ElementTree import Element

from dynamo.features.s3.checksum_sizes import CHECKSUM_SIZES
from dynamo.features.s3.errors import S3Error, not_implemented

_CHECKSUMS = " ".join(f"Checksum{name.upper()}" for name in CHECKSUM_SIZES)
_SIZE_LIMITS = "ObjectSizeGreaterThan ObjectSizeLessThan"
_FILTERS = ("Filter", "And")
_SEPARATORS = " \t\r\n,;"

_DOCUMENTS = (
    {
        "AccessControlPolicy": "Owner AccessControlList",
        "Owner": "ID DisplayName?",
        "AccessControlList": "Grant* .",
        "Grant": "Grantee Permission",
        "Grantee": "ID EmailAddress URI DisplayName? Type?",
    },
    {"BucketLoggingStatus": "!"},
    {
        "CompleteMultipartUpload": "Part*",
        # Some clients send back the whole entries of ListParts.
        "Part": f"PartNumber ETag {_CHECKSUMS} Size? LastModified?",
    },
    {
        "CORSConfiguration": "CORSRule* .",
        "CORSRule": "ID? AllowedOrigin* AllowedMethod* AllowedHeader* ExposeHeader* "
        "MaxAgeSeconds? .",
    },
    {
        "CreateBucketConfiguration": "LocationConstraint? Tags Location! Bucket!",
        "Tags": "Tag* .",
        "Tag": "Key Value",
    },
    {
        "Delete": "Object* Quiet? VersionId! DryRun!",
        "Object": "Key VersionId ETag Size LastModifiedTime .",
    },
    {"LegalHold": "Status"},
    {
        "LifecycleConfiguration": "Rule* ExpiryUpdatedAt? .",  # MinIO exports this timestamp.
        "Rule": "ID Status Prefix Filter Expiration NoncurrentVersionExpiration "
        "AbortIncompleteMultipartUpload Transition* NoncurrentVersionTransition! "
        "DelMarkerExpiration! AllVersionsExpiration! .",
        "Filter": f"And Prefix Tag {_SIZE_LIMITS} .",
        "And": f"Prefix Tag* {_SIZE_LIMITS} .",
        "Tag": "Key Value",
        "Expiration": "Days Date ExpiredObjectDeleteMarker ExpiredObjectAllVersions! .",
        "NoncurrentVersionExpiration": "NoncurrentDays NewerNoncurrentVersions .",
        "AbortIncompleteMultipartUpload": "DaysAfterInitiation Prefix! Filter!",
        "Transition": "Days Date StorageClass",
    },
    {
        "NotificationConfiguration": "QueueConfiguration* TopicConfiguration* "
        "CloudFunctionConfiguration* !",
        "QueueConfiguration": "Id Queue Event* Filter .",
        "TopicConfiguration": "Id Topic Event* Filter .",
        "CloudFunctionConfiguration": "Id CloudFunction Event* Filter InvocationRole! .",
        "Filter": "S3Key .",
        "S3Key": "FilterRule* .",
        "FilterRule": "Name Value .",
    },
    {
        "ObjectLockConfiguration": "ObjectLockEnabled Rule .",
        "Rule": "DefaultRetention",
        "DefaultRetention": "Mode Days Years !",
    },
    {"OwnershipControls": "Rule", "Rule": "ObjectOwnership"},
    {
        "PublicAccessBlockConfiguration": "BlockPublicAcls IgnorePublicAcls BlockPublicPolicy "
        "RestrictPublicBuckets ."
    },
    {
        "ReplicationConfiguration": "Role Rule* .",
        "Rule": "ID Priority Status Prefix Filter Destination DeleteMarkerReplication "
        "DeleteReplication ExistingObjectReplication SourceSelectionCriteria .",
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
        "SourceSelectionCriteria": "ReplicaModifications SseKmsEncryptedObjects .",
        "ReplicaModifications": "Status",
        "SseKmsEncryptedObjects": "Status",
    },
    {"RequestPaymentConfiguration": "Payer"},
    {"Retention": "Mode RetainUntilDate !"},
    {
        "ServerSideEncryptionConfiguration": "Rule",
        "Rule": "ApplyServerSideEncryptionByDefault BlockedEncryptionTypes BucketKeyEnabled !",
        "ApplyServerSideEncryptionByDefault": "SSEAlgorithm KMSMasterKeyID",
        "BlockedEncryptionTypes": "EncryptionType .",
    },
    {"Tagging": "TagSet", "TagSet": "Tag* .", "Tag": "Key Value"},
    {"VersioningConfiguration": "Status MfaDelete MFADelete ExcludedPrefixes! ExcludeFolders!"},
    {
        "WebsiteConfiguration": "RedirectAllRequestsTo IndexDocument ErrorDocument RoutingRules .",
        "RedirectAllRequestsTo": "HostName Protocol .",
        "IndexDocument": "Suffix .",
        "ErrorDocument": "Key .",
        "RoutingRules": "RoutingRule* .",
        "RoutingRule": "Condition Redirect .",
        "Condition": "KeyPrefixEquals HttpErrorCodeReturnedEquals .",
        "Redirect": "HostName Protocol HttpRedirectCode ReplaceKeyWith ReplaceKeyPrefixWith .",
    },
)
SCHEMAS = {next(iter(schema)): schema for schema in _DOCUMENTS}


def strip_unknown_elements(root: Element, code: str) -> list[str]:
    """Remove the unknown elements of a document, and return their names.

    Raise `S3Error` with this code if the document is ambiguous, and with status 501 if it enables a
    feature that is not implemented.
    """
    return list(dict.fromkeys(_check_element(root, SCHEMAS[root.tag], code)))


def _check_element(parent: Element, schema: Mapping[str, str], code: str) -> Iterator[str]:
    child_marks = parse_schema_children(schema.get(parent.tag, "."))
    if "" in child_marks and parent.tag in schema and _has_misplaced_text(parent):
        raise S3Error(400, code, f"{parent.tag} can contain elements, but no text.")
    valid_children = []
    first_by_tag: dict[str, Element] = {}
    unknown_tags = []
    for child in parent:
        name = child.tag
        mark = child_marks.get(name)
        if mark is None:
            unknown_tags.append(name)
        elif mark == "!":
            if not is_disabled(child):
                raise not_implemented(f"{name} in {parent.tag} is not supported.")
        elif first_by_tag.setdefault(name, child) is child or mark == "*":
            valid_children.append(child)
        elif mark != "?" and not _is_equal(child, first_by_tag[name]):
            raise S3Error(400, code, f"{parent.tag} can have the element {name} only once.")
    if unknown_tags:
        missing_tags = {
            name.lower()
            for name in child_marks
            if name not in first_by_tag and child_marks[name] != "?"
        }
        for name in unknown_tags:
            if "" in child_marks or name.lower() in missing_tags:
                raise _unknown_element(parent.tag, name, child_marks, code)
        yield from unknown_tags
    parent[:] = valid_children
    for child in valid_children:
        if (len(child) or child.tag in schema) and child_marks[child.tag] != "?":
            yield from _check_element(child, schema, code)


def _unknown_element(parent: str, name: str, child_marks: Mapping[str, str], code: str) -> S3Error:
    if child_marks.get("") == "!":
        return not_implemented(f"{name} in {parent} is not supported.")
    allowed_tags = (
        ", ".join(tag for tag in child_marks if tag and child_marks[tag] != "!") or "only text"
    )
    return S3Error(400, code, f"{parent} has no element {name}. It can have: {allowed_tags}.")


def _has_misplaced_text(parent: Element) -> bool:
    """Return True if text stands in place of an element, as in `<Filter>logs/</Filter>`."""
    if len(parent) and parent.tag not in _FILTERS:
        return False
    texts = (parent.text, *(child.tail for child in parent))
    return any(text and text.strip(_SEPARATORS) for text in texts)


def _is_equal(left_tree: Element, right_tree: Element) -> bool:
    # Equal child counts at each step imply that both trees end together.
    return all(
        (a.tag, a.text, len(a)) == (b.tag, b.text, len(b))
        for a, b in zip(left_tree.iter(), right_tree.iter(), strict=True)
    )


def is_disabled(feature: Element) -> bool:
    """Return True if an element is a switch that is off, or has no content."""
    text = "".join(feature.itertext()).strip().lower()
    return not text or (not len(feature) and text in ("0", "false", "disabled"))


@cache
def parse_schema_children(entry: str) -> Mapping[str, str]:
    """Return the children in an entry of a schema, each with its mark or ""."""
    return {word.rstrip("*?!."): word[-1] if word[-1] in "*?!." else "" for word in entry.split()}
