"""Merges the problems that several nodes report.

Problems are the JSON objects of `GET /v1/problems`. Commands apply the same rules to the nodes that
they ask themselves.
"""

from collections.abc import Container, Iterable, Mapping
from typing import Any

from dynamo.text.phrases import format_names, format_size

Json = Mapping[str, Any]

HEALTH_UNKNOWN = "health_unknown"
SEED_VETOED = "seed_vetoed"
"""The code for two stores that collide, and both serve."""

REPLICAS_LOST = "replicas_lost"
"""The code for a loss of all replicas that no operator has accepted."""

MIGRATION_UNFINISHED = "migration_unfinished"
BUCKET_NEAR_QUOTA = "bucket_near_quota"

OUTAGE_CODES = ("quorum_lost", "partitions_unreadable", "buckets_unavailable")
"""The problems that say which requests fail."""

REDUNDANCY_CODES = ("redundancy_degraded", "redundancy_unknown")

SURVEY_CODES = (
    *REDUNDANCY_CODES,
    *("fragments_missing", "files_lost", "partitions_unreadable", "buckets_unavailable"),
    BUCKET_NEAR_QUOTA,
)
"""The results of asking all members. Only the node that was asked first has current ones."""

MAINTENANCE_PREFIXES = ("rebuild_", "snapshot_")
"""Begin the codes of automatic rebuilds and of the hold for snapshots, which every node reports."""

_SEVERITY_RANKS = {"bad": 0, "warn": 1}


def rank_severity(problem: Json) -> int:
    """Return a sort key that puts the worst problem first."""
    return _SEVERITY_RANKS.get(problem["severity"], 2)


def merge_reports(
    known_problems: Iterable[Json], reports: Mapping[str, Iterable[Json]], nodes: Container[str]
) -> list[Json]:
    """Add each node's problems, except known ones and those about another of the `nodes`."""
    problems = list(known_problems)
    known_keys = set(map(_identify_problem, problems))
    for name in sorted(reports):
        own_problems = [p for p in reports[name] if p["about"] == name or p["about"] not in nodes]
        new_problems = (p for p in own_problems if _identify_problem(p) not in known_keys)
        problems += (_attribute_outage(problem, name) for problem in new_problems)
        known_keys.update(map(_identify_problem, own_problems))
    return problems


def _attribute_outage(problem: Json, node: str) -> Json:
    """Name the node that has lost its quorum, because the others may still have one."""
    if problem["code"] != "quorum_lost":
        return problem
    return {**problem, "says": f"{node} reports: {problem['says']}"}


def _identify_problem(problem: Json) -> object:
    """Return what two nodes' reports of the same problem share. Countdowns differ slightly."""
    is_shared = problem["code"].startswith(MAINTENANCE_PREFIXES)
    return (problem["code"], problem["about"]) if is_shared else problem["says"]


def add_up_orphans(problems: list[Json]) -> list[Json]:
    """Replace the members' shares of the orphaned fragments with their sum."""
    shares = [problem for problem in problems if problem["code"] == "fragments_orphaned"]
    if len(shares) < 2:
        return problems
    size = format_size(sum(share["size_bytes"] for share in shares))
    nodes = format_names({share["about"] for share in shares})
    message = (
        f"{size} of fragments belong to files that no node has a record of (found by {nodes})."
    )
    total = {**shares[0], "about": "cluster", "says": message}
    return [total if p is shares[0] else p for p in problems if p not in shares[1:]]


def make_unknown_problem(node: str, state: str) -> Json:
    """Return the problem of a node that is up, but whose report is missing."""
    severity = "note"
    if state == "pending":
        reason = "It has not been asked yet."
        remedy = "Check again in a few seconds."
    else:
        severity = "warn"
        reason = "It does not respond." if state == "silent" else "It could not be asked."
        remedy = f"If this persists, check that {node} is running, and read its log."
    return {
        "code": HEALTH_UNKNOWN,
        "severity": severity,
        "about": node,
        "says": f"The health of {node} is unknown. {reason}",
        "means": "Problems that only this node knows, such as a full disk, are not shown.",
        "do": [{"text": remedy, "command": ""}],
    }
