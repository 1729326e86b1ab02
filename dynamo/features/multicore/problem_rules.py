"""Rules that make one list from the problems that the processes of a host have found."""

from __future__ import annotations

from collections.abc import Iterable

from dynamo.ops.problems.rules.snapshot import Found, Problem

OF_ONE_PROCESS = frozenset(
    (
        "disk_fails",
        "folders_missing",
        "files_lost",
        "copies_damaged",
        "store_rebuilt",
        "chunks_unclaimed",
        "gossip_flooded",
    )
)
"""Problems of which each process of a host can have its own."""

OF_ANY_PROCESS = frozenset(
    (
        "disk_hangs",
        "disk_full",
        "disk_fills",
        "task_paused",
        "log_fails",
        "hints_stay",
        "many_versions",
        "tombstones_wait",
        "processes_unused",
    )
)
"""Problems that a host has once, and that perhaps only one of its processes knows of."""


def is_unknown_to_others(problem: Problem) -> bool:
    """Return True if the other processes of a host may not find a problem by themselves."""
    return problem.code in OF_ONE_PROCESS or problem.code in OF_ANY_PROCESS


def merge_problems(by_process: Iterable[Iterable[Found]]) -> list[Found]:
    """Return each problem of a host once, in the words of the first process that has it."""
    merged: dict[tuple[str, ...], Found] = {}
    for found in by_process:
        for problem, since in found:
            own = (problem.says, problem.means) if problem.code in OF_ONE_PROCESS else ()
            key = (problem.code, problem.about, *own)
            first, began = merged.get(key, (problem, since))
            merged[key] = first, min(began, since)
    return list(merged.values())
