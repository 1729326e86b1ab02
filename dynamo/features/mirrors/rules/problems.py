"""Mirror health checks for `dynamo status`."""

import shlex
from collections.abc import Iterator

import attrs

from dynamo.api.deliveries import DeliveryStatus
from dynamo.api.problems import Remedy
from dynamo.features.deliveries.rules.problems import (
    ProblemText,
    Statuses,
    TargetMessages,
    describe_missed_deletes,
    format_buckets,
    format_examples,
    is_recent,
    problems_per_target,
    target_problems,
)
from dynamo.features.deliveries.rules.waiting_deletes import DAMAGE_REMEDY, describe_waiting_deletes
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_count

_MESSAGES = TargetMessages(
    noun="mirror",
    if_failing="Check that the target is up and accepts the mirror's access key.",
    if_unserved="Add the remote again with `dynamo remote add`, or remove the mirror with "
    "`dynamo mirror rm`.",
    if_refusing="Fix the cause, then run `dynamo mirror resume BUCKET` to retry the files now.",
    after_gap="List the differences with `dynamo mirror verify BUCKET`. The target may "
    "have the last copy of a file that the source has lost, or that an earlier --deletes option "
    "has kept. Save any that you need, and then run it again with --repair, which deletes them on "
    "the target. If it leaves any, delete them there yourself.",
)

_TWO_WAY_ADVICE = (
    "If the target also mirrors to this bucket, deleted files may be back on both sides, and no "
    "comparison finds those. Look for them, delete them again, and then end this warning with "
    "`dynamo mirror resume BUCKET`."
)


def mirror_problems(deliveries: Statuses, now: float) -> Iterator[Problem]:
    """Yield the health problems of all mirrors. `now` is in Unix seconds."""
    mirrors = [delivery for delivery in deliveries if delivery.kind == "copy"]
    yield from (_conflict_problem(mirror) for mirror in mirrors if mirror.held)
    blocked_mirrors = (mirror for mirror in mirrors if mirror.deletes_wait_for)
    yield from problems_per_target(blocked_mirrors, "deletes_wait", _describe_damage, _MESSAGES)
    yield from target_problems(
        mirrors, now, attrs.evolve(_MESSAGES, after_gap=_advise_on_gaps(mirrors))
    )
    lossy_mirrors = (mirror for mirror in mirrors if is_recent(mirror.missed_ms, now))
    yield from problems_per_target(lossy_mirrors, "lost_copies", _describe_lost_copies, _MESSAGES)


def _conflict_problem(delivery: DeliveryStatus) -> Problem:
    target = delivery.title or delivery.target
    command = _resume_command(delivery)
    state = "has stopped" if delivery.is_stopped else "is skipping files"
    return Problem(
        "mirror_stopped" if delivery.is_stopped else "mirror_holds",
        "bad" if delivery.is_stopped else "warn",
        f"{target} {delivery.bucket} {delivery.mirror}",
        f"The mirror of {delivery.bucket} to {target} {state}, because the target is ahead of the "
        "source.",
        describe_conflicts(delivery),
        (
            Remedy(
                "Import these files from the target. None of its data is lost.",
                f"{command} --fetch",
            ),
            Remedy("Or discard the target's copies, after confirmation.", f"{command} --overwrite"),
        ),
    )


def _describe_damage(deliveries: Statuses, messages: TargetMessages) -> ProblemText:
    details = " ".join(
        describe_waiting_deletes(each.bucket, each.waiting_deletes, each.deletes_wait_for)
        for each in deliveries
    )
    return "holds deletes back, because the source cannot read a file", details, DAMAGE_REMEDY


def _advise_on_gaps(mirrors: Statuses) -> str:
    """Return the remedy for gaps. One without example keys may be that of a two-way mirror."""
    may_have_files_back = any(mirror.gap_ms and not mirror.gap_keys for mirror in mirrors)
    return _MESSAGES.after_gap + (f" {_TWO_WAY_ADVICE}" if may_have_files_back else "")


def describe_gap(status: DeliveryStatus) -> str:
    """Explain to the operator that a mirror may have missed deletes, and what to do."""
    remedy = _advise_on_gaps([status]).replace("BUCKET", shlex.join([status.bucket, status.mirror]))
    return f"{describe_missed_deletes([status])} {remedy}"


def _describe_lost_copies(deliveries: Statuses, messages: TargetMessages) -> ProblemText:
    details = (
        f"Files of {format_buckets(deliveries)} were missing on the target, and are being "
        "sent again."
    )
    remedy = (
        "Find out what deleted them, such as a lifecycle rule or a failed disk. Then check the "
        "target with `dynamo mirror verify`, and clear this warning with `dynamo mirror resume`."
    )
    return "has lost copies", details, remedy


def describe_conflicts(status: DeliveryStatus) -> str:
    """Explain to the operator which files a mirror skips as conflicts, and why."""
    files = ("at least " if status.has_more_held else "") + format_count(status.held, "file")
    file_list = f"{files} of {status.bucket}: {format_examples(status.held_keys, status.held)}."
    if status.is_stopped:
        return (
            f"The target is ahead in {file_list} The source has lost data that it had replicated, "
            "for example in a rollback to a snapshot. The mirror still sends new files, but "
            "overwrites and deletes nothing."
        )
    return (
        f"The target has content unknown to the source in {file_list} The mirror skips these "
        "files, because they may be the last copies. All other files are replicated."
    )


def describe_resolutions(status: DeliveryStatus) -> str:
    """Return advice with the two commands that resolve a mirror's conflicts."""
    command = _resume_command(status)
    return (
        f"To import these files, run `{command} --fetch`. To discard them, run `{command} "
        "--overwrite`."
    )


def _resume_command(status: DeliveryStatus) -> str:
    return f"dynamo mirror resume {shlex.quote(status.bucket)} {shlex.quote(status.mirror)}"
