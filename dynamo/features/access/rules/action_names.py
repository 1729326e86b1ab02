"""Translates the action that a route names into the one to decide, and that one into words.

A route names an S3 action, a composite action (`decision.COMPOSITE_ACTIONS`), or only the class of
its action, such as "read". Decisions and policies never see a class.
"""

from typing import NamedTuple

from dynamo.features.access.rules.access_table import Action
from dynamo.features.access.rules.s3_actions import ACTIONS, VERSION_ACTIONS


class ActionClass(NamedTuple):
    s3_action: str
    """The action that the class stands for, so that policies apply on every port."""

    activity: str
    """Completes "may not" in a refusal."""


ACTION_CLASSES: dict[str, ActionClass] = {
    "see": ActionClass("HeadBucket", "see this bucket"),
    "read": ActionClass("GetObject", "read this file"),
    "list": ActionClass("ListBucket", "list this bucket"),
    "write": ActionClass("PutObject", "change this file"),
    "configure": ActionClass("PutBucketPolicy", "change this bucket"),
}

_COMPOSITES: dict[str, tuple[Action, str]] = {
    "DescribeBucket": ("see", "see this bucket"),
    "ManageGrants": ("configure", "manage the access to this bucket, as its owner can"),
    "ShareBucket": ("configure", "change this bucket"),
    "DeleteBucketWithFiles": ("configure", "delete this bucket and all files that it may contain"),
    "MirrorFiles": ("read", "read all of these files, with their tags and versions"),
    "FetchFiles": ("write", "write all of these files"),
    "CopyTags": ("read", "read the tags of this file"),
}
"""The class and the activity of each composite action that a route can require."""

_OWN_ACTIVITIES = {
    "ListBucketMultipartUploads": "list these unfinished uploads",
    "ListMultipartUploadParts": "list the parts of this upload",
    "PutObjectAcl": "set the ACL of this file",
    "PutObjectVersionAcl": "set the ACL of this version",
    "BypassGovernanceRetention": "override the retention of this file",
    **{
        name: "read this setting"
        for name, action in ACTIONS.items()
        if action.need == "configure" and name.startswith("Get")
    },
}
"""For the S3 actions that the activity of their class would misdescribe."""

_PLAIN_ACTIONS = frozenset((*(each.s3_action for each in ACTION_CLASSES.values()), "DeleteObject"))
"""The actions that a refusal need not name."""


def resolve_action(name: str, s3_action: str, *, has_version_id: bool) -> str:
    """Return the action to decide for the `name` that a route has given.

    `s3_action` is the action of the S3 operation, for which the name "" stands. It is "" on the API
    port.
    """
    if not name:
        return s3_action
    if name not in ACTION_CLASSES:
        is_recursive = name == "DeleteBucket" and not s3_action
        return "DeleteBucketWithFiles" if is_recursive else name
    if s3_action and ACTIONS[s3_action].need == name:
        return s3_action
    action = ACTION_CLASSES[name].s3_action
    return VERSION_ACTIONS.get(action, action) if has_version_id else action


def class_of(action: str) -> Action:
    """Return the class that a grant must cover to allow an S3 action or a composite one."""
    return ACTIONS[action].need if action in ACTIONS else _COMPOSITES[action][0]


def describe_action(action: str) -> str:
    """Return the words that complete "may not"."""
    if action in _COMPOSITES:
        return _COMPOSITES[action][1]
    activity = _OWN_ACTIVITIES.get(action) or ACTION_CLASSES[class_of(action)].activity
    return activity if action in _PLAIN_ACTIONS else f"{activity} with s3:{action}"
