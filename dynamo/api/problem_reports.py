"""Merges the problems that several nodes report.

Commands apply the same rules to the nodes that they ask themselves.
"""

from collections.abc import Container, Iterable, Mapping

import msgspec

from .problems import BaseProblemJson, Remedy, Severity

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


def rank_severity(problem: BaseProblemJson) -> int:
    """Return a sort key that puts the worst problem first."""
    return _SEVERITY_RANKS.get(problem.severity, 2)


def merge_reports[P: BaseProblemJson](
    known_problems: Iterable[P], reports: Mapping[str, Iterable[P]], nodes: Container[str]
) -> list[P]:
    """Add each node's problems, except known ones and those about another of the `nodes`."""
    problems = list(known_problems)
    known_keys = set(map(_identify_problem, problems))
    for name in sorted(reports):
        own_problems = [p for p in reports[name] if p.about == name or p.about not in nodes]
        new_problems = (p for p in own_problems if _identify_problem(p) not in known_keys)
        problems += (_attribute_outage(problem, name) for problem in new_problems)
        known_keys.update(map(_identify_problem, own_problems))
    return problems


def _attribute_outage[P: BaseProblemJson](problem: P, node: str) -> P:
    """Name the node that has lost its quorum, because the others may still have one."""
    if problem.code != "quorum_lost":
        return problem
    return msgspec.structs.replace(problem, says=f"{node} reports: {problem.says}")


def _identify_problem(problem: BaseProblemJson) -> object:
    """Return what two nodes' reports of the same problem share. Countdowns differ slightly."""
    is_shared = problem.code.startswith(MAINTENANCE_PREFIXES)
    return (problem.code, problem.about) if is_shared else problem.says


def make_unknown_problem(node: str, state: str) -> BaseProblemJson:
    """Return the problem of a node that is up, but whose report is missing."""
    severity: Severity = "note"
    if state == "pending":
        reason = "It has not been asked yet."
        remedy = "Check again in a few seconds."
    else:
        severity = "warn"
        reason = "It does not respond." if state == "silent" else "It could not be asked."
        remedy = f"If this persists, check that {node} is running, and read its log."
    return BaseProblemJson(
        code=HEALTH_UNKNOWN,
        severity=severity,
        since="",
        about=node,
        says=f"The health of {node} is unknown. {reason}",
        means="Problems that only this node knows, such as a full disk, are not shown.",
        do=(Remedy(remedy),),
    )
