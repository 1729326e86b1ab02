"""Notices for problems that appear or are resolved."""

from typing import Literal

from dynamo.kernel.events import Notice
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_seconds

OWN_PROBLEMS = frozenset(
    (
        "disk_fails",
        "disk_hangs",
        "disk_full",
        "disk_fills",
        "metadata_fills",
        "folders_missing",
        "files_lost",
        "copies_damaged",
        "task_paused",
        "task_stalled",
        "check_failed",
        "gossip_flooded",
        "transfer_paused",
        "log_fails",
        "certificate_ends",
        "member_certificate_ends",
        "certificate_reload_fails",
    )
)
"""Local problems that a node reports to its peers, because they cannot detect them."""

LOGGED_ONLY = frozenset(
    ("node_away", "copies_missing", "joining", "leaving", "tombstones_wait", "freeing_waits")
)
"""Problems that are only logged, because they are harmless or covered by another notice."""

ENDINGS = {
    "rebuild_pending": "The countdown to the automatic rebuild has ended.",
    "rebuild_paused": "Automatic rebuilds are no longer paused.",
    "snapshot_hold": "The hold for snapshots has ended.",
}
"""What to say when a countdown ends. Its last description would announce a time that has passed."""


def problem_started_notice(problem: Problem, local_name: str) -> Notice:
    """Return the notice for a new problem detected by this node."""
    level: Literal["info", "warn", "error"] = "info"
    if problem.severity != "note":
        level = "error" if problem.severity == "bad" else "warn"
    code = problem.code
    message = f"{problem.says} {problem.means}"
    if code in ("disk_full", "disk_fills", "metadata_fills"):
        message += " `dynamo doctor` says how to free space."
    is_own = code in OWN_PROBLEMS
    is_quiet = code in LOGGED_ONLY
    node = local_name if is_own else problem.about
    return Notice("problem_began", node, message, level=level, own=is_own, quiet=is_quiet)


def problem_ended(problem: Problem, local_name: str, duration_s: float) -> Notice:
    """Return the notice that a problem seen by this node was resolved after `duration_s`."""
    code = problem.code
    message = f"Resolved after {format_seconds(duration_s)}: {ENDINGS.get(code, problem.says)}"
    is_own = code in OWN_PROBLEMS
    is_quiet = code in LOGGED_ONLY
    node = local_name if is_own else problem.about
    return Notice("problem_ended", node, message, own=is_own, quiet=is_quiet)
