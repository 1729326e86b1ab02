"""Describes a client's effective permissions in sentences, for the console and the CLI."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from dynamo.features.access.rules.effective_access import PrefixPermission
from dynamo.text.phrases import render_names

Permissions = Mapping[str, Sequence[PrefixPermission]]
"""The merged permissions of each activity. The first has the empty prefix."""

_VERBS = {
    "read_versions": "read old versions",
    "delete_versions": "delete versions",
    "bypass_governance": "bypass governance retention",
    "configure": "change settings",
}


def summarize_permissions(permissions: Permissions) -> list[str]:
    """Return sentences about the whole bucket, followed by the exceptions for prefixes."""
    verbs_by_case = defaultdict[tuple[str, bool, str], list[str]](list)
    for activity, prefix_permissions in permissions.items():
        for permission in prefix_permissions:
            is_denied = permission.allowed == "no"
            if permission.prefix or permission.reason or not is_denied:
                case = permission.prefix, is_denied, _format_restriction(permission)
                verbs_by_case[case].append(_VERBS.get(activity, activity))
    sentences = []
    for (prefix, is_denied, restriction), verbs in sorted(verbs_by_case.items()):
        if len(verbs) == len(permissions):
            activities = "do nothing" if is_denied else "do everything"
        elif is_denied:
            activities = "not " + render_names(verbs).replace(" and ", " or ")
        else:
            activities = render_names(verbs)
        opening = f"For names that begin with {prefix!r}, may" if prefix else "May"
        sentences.append(f"{opening} {activities}{restriction}.")
    return sentences or ["May do nothing."]


def _format_restriction(permission: PrefixPermission) -> str:
    if permission.allowed == "conditional":
        return f", depending on {render_names(permission.depends_on)}"
    is_explicit_deny = permission.allowed == "no" and permission.reason
    return f": denied by {permission.reason}" if is_explicit_deny else ""
