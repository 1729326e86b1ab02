"""Groups all actions on a bucket into the activities that reports on access name."""

from typing import NamedTuple

from dynamo.features.access.rules.s3_actions import ACTIONS


class Activity(NamedTuple):
    verb: str
    """Completes "may" in a sentence."""

    actions: tuple[str, ...]

    part_of: str = ""
    """The activity that stands for this one in a short label, if a client may do both."""


_SETTINGS_ACTIONS = [
    name
    for name, action in ACTIONS.items()
    if (action.need, action.kind) == ("configure", "bucket")
]

ACTIVITIES = {
    "list": Activity("list", ("ListBucket",)),
    "list_versions": Activity("list versions", ("ListBucketVersions",), "list"),
    "read": Activity("read", ("GetObject",)),
    "read_versions": Activity("read old versions", ("GetObjectVersion",), "read"),
    "read_metadata": Activity(
        "read metadata",
        (
            *("GetObjectAttributes", "GetObjectVersionAttributes"),
            *("GetObjectTagging", "GetObjectVersionTagging", "GetObjectAcl", "GetObjectVersionAcl"),
            *("GetObjectRetention", "GetObjectLegalHold"),
        ),
        "read",
    ),
    "write": Activity("write", ("PutObject",)),
    "manage_uploads": Activity(
        "manage unfinished uploads",
        ("ListBucketMultipartUploads", "ListMultipartUploadParts", "AbortMultipartUpload"),
        "write",
    ),
    "tag": Activity(
        "change tags",
        (
            *("PutObjectTagging", "PutObjectVersionTagging"),
            *("DeleteObjectTagging", "DeleteObjectVersionTagging"),
        ),
        "write",
    ),
    "share_files": Activity("share files by ACL", ("PutObjectAcl", "PutObjectVersionAcl"), "write"),
    "set_retention": Activity("set retention", ("PutObjectRetention",), "write"),
    "set_legal_holds": Activity("set or release legal holds", ("PutObjectLegalHold",), "write"),
    "delete": Activity("delete", ("DeleteObject",)),
    "delete_versions": Activity("delete versions", ("DeleteObjectVersion",), "delete"),
    "bypass_governance": Activity(
        "bypass governance retention", ("BypassGovernanceRetention",), "delete"
    ),
    "read_settings": Activity(
        "read settings",
        tuple(name for name in _SETTINGS_ACTIONS if name.startswith("Get")),
        "configure",
    ),
    "configure": Activity(
        "change settings", tuple(name for name in _SETTINGS_ACTIONS if not name.startswith("Get"))
    ),
    "see": Activity(
        "see the bucket's properties",
        ("HeadBucket", "GetBucketLocation", "GetBucketVersioning", "DescribeBucket"),
    ),
}
"""Each action of `ACTIONS` is in exactly one. Texts name `see` only if nothing else is allowed."""

SETTINGS_ACTIVITIES = ("read_settings", "configure")
