"""Describes a client's effective permissions in words, for the console and the CLI."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from math import inf

from dynamo.api.access import PrefixPermission
from dynamo.features.access.rules.activities import ACTIVITIES
from dynamo.features.access.rules.effective_access import SOME_ACTIONS, SOME_SETTINGS
from dynamo.text.phrases import render_names

Permissions = Mapping[str, Sequence[PrefixPermission]]
"""The merged permissions of each activity. The first has the empty prefix."""

_NOTHING = "May do nothing"

_Case = tuple[str, bool, str]
"""A prefix, whether its activities are denied, and the end of the sentence."""


def summarize_permissions(permissions: Permissions) -> list[str]:
    """Return sentences about the whole bucket, followed by the exceptions for prefixes."""
    possible_activities = [
        activity
        for activity, prefix_permissions in permissions.items()
        if any(permission.allowed != "no" for permission in prefix_permissions)
    ]
    is_only_visible = possible_activities == ["see"]
    sentences = [f"May {ACTIVITIES['see'].verb}."] if is_only_visible else []
    for (prefix, is_denied, restriction), verbs in sorted(_group_verbs(permissions).items()):
        if len(verbs) == len(ACTIVITIES) - 1 and not any("(" in verb for verb in verbs):
            activities = "do nothing" if is_denied else "do everything"
            activities += " else" if is_only_visible else ""
        elif is_denied:
            activities = "not " + render_names(verbs, len(verbs)).replace(" and ", " or ")
        else:
            activities = ", ".join(verbs[:-1]) + (" and " if len(verbs) > 1 else "") + verbs[-1]
        opening = f"For names that begin with {prefix!r}, may" if prefix else "May"
        sentences.append(f"{opening} {activities}{restriction}.")
    if not possible_activities and not any(text.startswith(_NOTHING) for text in sentences):
        return [f"{_NOTHING}."]
    return sentences


def list_main_activities(limits: Mapping[str, int]) -> list[str]:
    """Omit each activity for which another stands in a short label, unless that is more limited."""
    main_activities = [
        name
        for name, activity in ACTIVITIES.items()
        if name in limits and name != "see" and limits.get(activity.part_of, inf) > limits[name]
    ]
    return main_activities or list(limits)


def render_activities(activities: Sequence[str]) -> str:
    return render_names([ACTIVITIES[name].verb for name in activities], len(activities))


def _group_verbs(permissions: Permissions) -> dict[_Case, list[str]]:
    verbs_by_case = defaultdict[_Case, list[str]](list)
    can_list_versions = any(rule.allowed != "no" for rule in permissions["list_versions"])
    for activity, prefix_permissions in permissions.items():
        for permission in prefix_permissions if activity != "see" else ():
            is_denied = permission.allowed == "no"
            if is_denied and not (permission.prefix or permission.reason):
                continue
            verb = ACTIVITIES[activity].verb
            if activity == "list" and is_denied and can_list_versions:
                verb = "list with s3:ListBucket"  # A listing of versions has all names too.
            if permission.only_actions:
                verb += f" ({_format_actions(activity, permission.only_actions)})"
            verbs_by_case[permission.prefix, is_denied, _format_restriction(permission)].append(
                verb
            )
    return verbs_by_case


def _format_actions(activity: str, actions: Sequence[str]) -> str:
    other_actions = [action for action in ACTIVITIES[activity].actions if action not in actions]
    if len(other_actions) < len(actions):
        return "except " + ", ".join(f"s3:{action}" for action in other_actions)
    return "only " + ", ".join(f"s3:{action}" for action in actions)


def _format_restriction(permission: PrefixPermission) -> str:
    if permission.allowed == "no":
        return f": denied by {permission.reason}" if permission.reason else ""
    explained = (SOME_ACTIONS, SOME_SETTINGS) if permission.only_actions else ()
    unknowns = [unknown for unknown in permission.depends_on if unknown not in explained]
    return f", depending on {render_names(unknowns)}" if unknowns else ""
