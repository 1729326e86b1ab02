"""Problem rules for background tasks that are paused or stalled."""

from collections.abc import Collection, Iterator

from dynamo.api.problem_reports import OUTAGE_CODES
from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules import speed_rules
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, Problem
from dynamo.text.phrases import format_seconds

STALLED_S = 300.0
"""How long a task must fail or hang without progress before that is a problem."""

_CAUSES = frozenset(
    (
        *OUTAGE_CODES,
        *speed_rules.SLOWNESS_CODES,
        *("node_away", "process_away", "disk_away", "port_closed", "tcp_blocked"),
        *("not_joined", "configuration_differs", "neighbour_differs", "change_waits"),
        *("directory_outdated", "directory_replaced", "disk_fails", "disk_hangs", "disk_full"),
        "transfer_paused",
    )
)
"""The problems that can stop any task."""

_DAMAGE = ("copies_damaged", "files_lost", "fragments_missing")
_CAUSES_BY_TASK = {
    "antientropy": ("disk_refills", *_DAMAGE),
    "clearing": ("disk_refills", "snapshot_hold", *_DAMAGE),
    "coding": ("coding_waits", *_DAMAGE),
    "fragments": ("conversion_waits", *_DAMAGE),
    "freeing": ("freeing_waits",),
    "handoff": ("hints_stay",),
    "mending": _DAMAGE,
    "reaper": ("snapshot_hold",),
    "rebuilding": ("conversion_waits", *_DAMAGE),
    "tombstones": ("tombstones_wait",),
}
"""The problems that already report the failures of one task, or their cause."""


def is_stall_explained(task: str, codes: Collection[str]) -> bool:
    """Return True if a problem with one of these codes explains why a task makes no progress."""
    return any(code in _CAUSES or code in _CAUSES_BY_TASK.get(task, ()) for code in codes)


def task_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    for task in snapshot.paused:
        resume_command = snapshot.curl_command(f"/v1/background/{task}/resume", " -X POST")
        yield Problem(
            "task_paused",
            "note",
            task,
            f"The background task {task} is paused on {snapshot.name}.",
            "The task does not run until it is resumed or the node restarts.",
            (Remedy("Resume it.", resume_command),),
        )
    for task, last_failure in snapshot.stalled.items():
        if task not in snapshot.paused:
            yield _stalled_task_problem(snapshot, task, last_failure)


def _stalled_task_problem(snapshot: HealthSnapshot, task: str, last_failure: str) -> Problem:
    remedies: tuple[Remedy, ...] = (Remedy(f"Restart {snapshot.name}. The task then continues."),)
    reason = "Its current step does not end."
    if last_failure:
        reason = f"Its last failure: {last_failure.rstrip('.')}."
        hurry_command = snapshot.curl_command(f"/v1/background/{task}/hurry", " -X POST")
        remedies = (
            Remedy("Remove the cause. The task retries by itself, or at once with:", hurry_command),
            Remedy(f"If the cause is unclear, check the log of {snapshot.name}, and restart it."),
        )
    return Problem(
        "task_stalled",
        "warn",
        task,
        f"The background task {task} on {snapshot.name} has made no progress for over "
        f"{format_seconds(STALLED_S)}. {reason}",
        "Requests are served, but the repair or cleanup that this task does is delayed.",
        remedies,
    )
