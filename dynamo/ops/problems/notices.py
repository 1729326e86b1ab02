"""The notices that a problem has begun or ended."""

from __future__ import annotations

from typing import Literal

from dynamo.kernel.events import Notice
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import spoken_time

OWN_PROBLEMS = frozenset(
    (
        "disk_fails",
        "disk_hangs",
        "disk_full",
        "disk_fills",
        "folders_missing",
        "files_lost",
        "copies_damaged",
        "task_paused",
        "gossip_flooded",
        "log_fails",
        "certificate_ends",
        "member_certificate_ends",
    )
)
"""Problems of a node that it reports to the others, because they cannot find them."""

TOLD_OTHERWISE = frozenset(
    ("node_away", "copies_missing", "joining", "leaving", "tombstones_wait", "freeing_waits")
)
"""Problems that only the log has. Another notice tells of the same, or they harm nobody."""


def problem_began(problem: Problem, me: str) -> Notice:
    """Tell that there is a new problem, which the node `me` has found."""
    level: Literal["info", "warn", "error"] = "info"
    if problem.severity != "note":
        level = "error" if problem.severity == "bad" else "warn"
    code, text = problem.code, f"{problem.says} {problem.means}"
    own, quiet = code in OWN_PROBLEMS, code in TOLD_OTHERWISE
    node = me if own else problem.about
    return Notice("problem_began", node, text, level=level, own=own, quiet=quiet)


def problem_ended(problem: Problem, me: str, seconds: float) -> Notice:
    """Tell that a problem is over, which the node `me` has seen for so many seconds."""
    code, text = problem.code, f"Resolved after {spoken_time(seconds)}: {problem.says}"
    own, quiet = code in OWN_PROBLEMS, code in TOLD_OTHERWISE
    node = me if own else problem.about
    return Notice("problem_ended", node, text, own=own, quiet=quiet)
