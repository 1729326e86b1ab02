"""The problems of mirrors, as `dynamo status` names them."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from dynamo.features.deliveries.rules.deliveries import DeliveryStatus
from dynamo.features.deliveries.rules.problems import (
    Statuses,
    TargetWords,
    Words,
    is_recent,
    name_buckets,
    once_per_target,
    spoken_examples,
    target_problems,
)
from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.text.phrases import spoken_count

_WORDS = TargetWords(
    noun="mirror",
    if_failing="Check that the other store is up, and that it accepts the mirror's key.",
    if_unserved="Add the remote again with `dynamo remote add`, or end the mirror with `dynamo "
    "mirror rm`.",
    if_refusing="Mend the cause. `dynamo mirror resume BUCKET` then tries all of them at once.",
    after_gap="Compare both sides with `dynamo mirror verify`.",
)


def mirror_problems(deliveries: Statuses, now: float) -> Iterator[Problem]:
    """Yield the problems of the deliveries to mirrors. `now` is in seconds since the epoch."""
    mirrors = [each for each in deliveries if each.kind == "copy"]
    yield from (_holds(each) for each in mirrors if each.held)
    yield from target_problems(mirrors, now, _WORDS)
    lacking = (each for each in mirrors if is_recent(each.missed_ms, now))
    yield from once_per_target(lacking, "lost_copies", _lost_copies, _WORDS)


def _holds(delivery: DeliveryStatus) -> Problem:
    target, command = delivery.title or delivery.target, _resume_command(delivery)
    what = "has stopped" if delivery.is_stopped else "holds back files"
    return Problem(
        "mirror_stopped" if delivery.is_stopped else "mirror_holds",
        "bad" if delivery.is_stopped else "warn",
        f"{target} {delivery.bucket} {delivery.mirror}",
        f"The mirror of {delivery.bucket} to {target} {what}, because the other side is ahead.",
        explain_holding(delivery),
        (
            Remedy(
                "Bring these files here. No content is lost on that side.", f"{command} --fetch"
            ),
            Remedy("Or give them up. It shows how many, and asks.", f"{command} --overwrite"),
        ),
    )


def _lost_copies(found: Statuses, words: TargetWords) -> Words:
    means = f"Copies of files of {name_buckets(found)} were missing there. They are sent again."
    remedy = (
        "Find out what has deleted them, such as a lifecycle rule or a lost disk. Then `dynamo "
        "mirror verify` shows if all are back, and `dynamo mirror resume` ends this warning."
    )
    return "has lost copies", means, remedy


def explain_holding(status: DeliveryStatus) -> str:
    """Return what it means that a mirror holds files."""
    files = "at least " * status.has_more_held + spoken_count(status.held, "file")
    which = f"{files} of {status.bucket}: {spoken_examples(status.held_keys, status.held)}."
    if status.is_stopped:
        return (
            f"The other side is ahead in {which} This side has lost what it once sent, as after a "
            "restore from snapshots. The mirror replaces and deletes no copy now, but sends new "
            "files."
        )
    return (
        f"The other side has contents that this side does not know, in {which} The mirror leaves "
        "them, because they may be the last copies. It goes on with all other files."
    )


def offer_ways_out(status: DeliveryStatus) -> str:
    """Return a text with the two commands that end the holding."""
    command = _resume_command(status)
    return (
        f"To bring these files here, run `{command} --fetch`. To give them up, run "
        f"`{command} --overwrite`."
    )


def _resume_command(status: DeliveryStatus) -> str:
    """Return the command that lets a mirror go on, without its decision."""
    return f"dynamo mirror resume {shlex.quote(status.bucket)} {shlex.quote(status.mirror)}"
