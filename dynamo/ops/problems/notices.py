"""Notices for problems that appear or are resolved."""

from __future__ import annotations

from typing import Literal

from dynamo.kernel.events import Notice
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_time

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
        "task_stalled",
        "gossip_flooded",
        "log_fails",
        "certificate_ends",
        "member_certificate_ends",
    )
)
"""Local problems that a node reports to its peers, because they cannot detect them."""

LOGGED_ONLY = frozenset(
    ("node_away", "copies_missing", "joining", "leaving", "tombstones_wait", "freeing_waits")
)
"""Problems that are only logged, because they are harmless or covered by another notice."""


def problem_began(problem: Problem, me: str) -> Notice:
    """Return the notice for a new problem detected by node `me`."""
    level: Literal["info", "warn", "error"] = "info"
    if problem.severity != "note":
        level = "error" if problem.severity == "bad" else "warn"
    code = problem.code
    text = f"{problem.says} {problem.means}"
    own = code in OWN_PROBLEMS
    quiet = code in LOGGED_ONLY
    node = me if own else problem.about
    return Notice("problem_began", node, text, level=level, own=own, quiet=quiet)


def problem_ended(problem: Problem, me: str, seconds: float) -> Notice:
    """Return the notice that a problem seen by node `me` was resolved after `seconds`."""
    code = problem.code
    text = f"Resolved after {format_time(seconds)}: {problem.says}"
    own = code in OWN_PROBLEMS
    quiet = code in LOGGED_ONLY
    node = me if own else problem.about
    return Notice("problem_ended", node, text, own=own, quiet=quiet)
