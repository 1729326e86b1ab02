"""Compares the members' settings, and describes each difference as a problem."""

import json
from collections import Counter
from collections.abc import Container, Iterator, Mapping
from typing import Any

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_names

IS_SET = "set"
"""The reported value of a setting whose content is not compared."""

GROUPS_MAX = 4
"""The most values that one problem lists."""

_EFFECTS = {
    "access": "Clients of an open node can read, change and delete all files without a key.",
    "advertise.names": "A node rejects requests for a host name that it lacks, with status 421.",
    "listen.admin": "A node without it serves admin requests on the port for clients.",
    "tls.cert": "Clients that trust only one of the certificates cannot use all nodes.",
    "tls.required": "Some nodes accept credentials over plain HTTP, and the others reject them.",
    "cluster.secret": "Where it is optional, anyone who reaches the cluster port has full access.",
    "cluster.tls.ca": "A node without it accepts members without a certificate from your CA.",
    "cluster.admin_token": "A node rejects the token that is configured on another.",
    "cluster.metrics_token": "A node rejects the token that is configured on another.",
    "limits.max_object_bytes": "Some nodes reject uploads that others accept.",
    "lifecycle.day_seconds": "Some nodes expire files earlier than others.",
    "events.webhooks": "A node cannot deliver events to a webhook that it lacks.",
    "http.trusted_proxies": "Policies and the audit log of a node that lacks a proxy see the "
    "proxy's address instead of the client's.",
}
_CRITICAL_EFFECT = "This can weaken security, or fail requests on some nodes."
_HARMLESS_EFFECT = "Each node uses its own value. If that is intended, nothing needs to be done."


def find_differences(
    reports: Mapping[str, Mapping[str, Any]], critical_keys: Container[str]
) -> Iterator[Problem]:
    """Yield a problem for each setting that differs between the nodes that report it.

    `reports` has the values by node and key. All nodes word a problem alike.
    """
    nodes = sorted(reports)
    if all(reports[node] == reports[nodes[0]] for node in nodes):
        return
    for key in sorted({key for values in reports.values() for key in values}):
        by_node = {node: reports[node][key] for node in nodes if key in reports[node]}
        if len(groups := _group_nodes_by_value(by_node)) > 1:
            is_harmful = key in critical_keys and not _has_per_node_entries(by_node)
            yield Problem(
                "setting_differs",
                "warn" if is_harmful else "note",
                key,
                f"The setting {key} differs: {_describe_groups(groups)}.",
                _EFFECTS.get(key, _CRITICAL_EFFECT) if is_harmful else _HARMLESS_EFFECT,
                (_suggest_remedy(key, groups),),
            )


def _group_nodes_by_value(by_node: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the nodes by the description of their value, the largest group first."""
    secrets = [value for value in by_node.values() if isinstance(value, dict)]
    key_ids = sorted(set.intersection(*map(set, secrets))) if secrets else []
    digests = list(dict.fromkeys(secret[key_ids[0]] for secret in secrets)) if key_ids else []
    groups: dict[str, list[str]] = {}
    for node, value in by_node.items():
        if not isinstance(value, dict):
            description = _describe_value(value)
        elif len(digests) > 1:
            description = f"secret value {digests.index(value[key_ids[0]]) + 1}"
        else:
            description = IS_SET
        groups.setdefault(description, []).append(node)
    return dict(sorted(groups.items(), key=lambda group: -len(group[1])))


def _describe_value(value: object) -> str:
    if value is None:
        return "not set"
    if isinstance(value, list):
        return f"[{', '.join(map(str, value))}]"
    return value if isinstance(value, str) else json.dumps(value).removesuffix(".0")


def _describe_groups(groups: Mapping[str, list[str]]) -> str:
    parts = [f"{value} on {format_names(nodes)}" for value, nodes in groups.items()]
    if len(parts) > GROUPS_MAX:
        other_nodes = [node for nodes in list(groups.values())[GROUPS_MAX - 1 :] for node in nodes]
        parts[GROUPS_MAX - 1 :] = [f"other values on {format_names(other_nodes)}"]
    return "; ".join(parts)


def _has_per_node_entries(by_node: Mapping[str, Any]) -> bool:
    """Return True for lists with entries for single nodes or sites, such as n1.example.com.

    It is an omission if a node lacks an entry that most have, or has nothing in its place.
    """
    if not all(isinstance(value, list) for value in by_node.values()):
        return False
    lists = [frozenset(map(str, value)) for value in by_node.values()]
    counts = Counter(entry for entries in lists for entry in entries)
    if any(len(lists) / 2 < count < len(lists) for count in counts.values()):
        return False
    node_entries = {entry for entry in counts if {entry, entry.partition(".")[0]} & by_node.keys()}
    variants = {entries - node_entries for entries in lists}
    return not any(smaller < larger for smaller in variants for larger in variants)


def _suggest_remedy(key: str, groups: Mapping[str, list[str]]) -> Remedy:
    if key == "access":
        return Remedy(
            f"Set `access: keys` on {format_names(groups.get('open', ()))}, and restart one node "
            "at a time. If no client should need a key, set `access: local` or `access: "
            "open` on all nodes instead."
        )
    if key == "cluster.secret":
        return Remedy(
            f"Remove null from cluster.secret on {format_names(groups.get('optional', ()))}, and "
            "restart one node at a time."
        )
    if key == "advertise.names":
        return Remedy(
            "List the names on all nodes, and restart those that you change, one at a time. A name "
            "that leads to only one node does no harm on the others."
        )
    return Remedy(
        f"Configure {key} alike on all nodes, and restart those that you change, one at a time."
    )
