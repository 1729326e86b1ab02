"""The problems and events of automatic rebuilds."""

from collections.abc import Collection, Iterable, Sequence
from shlex import join, quote

from dynamo.api.problems import Remedy
from dynamo.kernel.events import Notice
from dynamo.kernel.hosts import host_of, is_first
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_names, format_seconds

ABOUT = "rebuild"
AUTHOR = "rebuild"
"""The name under which automatic changes appear in the audit log."""


def describe_countdown(units: Collection[str], seconds: float) -> Problem:
    start_time = f"in {format_seconds(seconds)}" if seconds >= 1 else "now"
    return Problem(
        "rebuild_pending",
        "note",
        ABOUT,
        f"The automatic rebuild of {format_units(units)} starts {start_time}.",
        "The other nodes and disks then restore full redundancy.",
        (Remedy("During maintenance, postpone it.", "dynamo rebuild pause 2h"),),
    )


def describe_wait(units: Collection[str], reason: str) -> Problem:
    message = f"The automatic rebuild of {format_units(units)} is on hold. {reason}"
    return Problem("rebuild_waits", "note", ABOUT, message, "It starts once that has changed.")


def describe_pause(seconds: float) -> Problem:
    return Problem(
        "rebuild_paused",
        "note",
        ABOUT,
        f"Automatic rebuilds are paused for another {format_seconds(seconds)}.",
        "Until then, no node or disk that is down is evicted.",
        (Remedy("End the pause now.", "dynamo rebuild resume"),),
    )


def suggest_eviction(units: Collection[str]) -> Problem:
    return Problem(
        "rebuild_off",
        "note",
        ABOUT,
        f"The cluster could rebuild the data of {format_units(units)} by itself.",
        "Without repair.rebuild_after, redundancy stays reduced until an operator acts.",
        (Remedy("Set `repair.rebuild_after: 1h` on all nodes, and restart them one at a time."),),
    )


def describe_obstacle(reason: str) -> Problem:
    message = f"No automatic rebuild can start. {reason}"
    impact = "After a failure, redundancy stays reduced until an operator acts."
    return Problem("rebuild_impossible", "note", ABOUT, message, impact)


def describe_evicted(hosts: Sequence[str]) -> Problem:
    names = format_names(hosts)
    verb, subject = ("is", "it") if len(hosts) == 1 else ("are", "a node")
    return Problem(
        "rebuild_done",
        "warn",
        ABOUT,
        f"{names} {verb} evicted and down. The other nodes have rebuilt the replicas.",
        "The cluster has less capacity, and can rebuild fewer further failures. A write that only "
        "an evicted node has, such as one with w=1, is missing until it returns.",
        (
            Remedy(
                f"If {subject} can be repaired, start it. It rejoins by itself. If the cluster "
                "secret was rotated meanwhile, it needs the new one first."
            ),
            Remedy(
                "For new hardware under the same name, this command prints the steps.",
                f"dynamo ring replace {quote(hosts[0])}",
            ),
            Remedy(
                f"To go on without {names}, make the removal final.",
                f"dynamo ring remove {join(hosts)}",
            ),
        ),
    )


def describe_waiting(host: str, units: Collection[str], reason: str) -> Problem:
    return Problem(
        "rebuild_return_waits",
        "note",
        host,
        f"The cluster has not let {format_units(units)} rejoin yet. {reason}".strip(),
        "It is up, stays evicted, and rejoins by itself when it can. Meanwhile it hands over its "
        "files, except set-aside ones, which take space until they are restored or discarded.",
    )


def describe_withdrawal(cause: str, wait_s: float) -> str:
    return (
        f"Its last attempt to rejoin was withdrawn, because {cause}. It tries again in "
        f"{format_seconds(wait_s)}, or after `dynamo rebuild resume`."
    )


def make_eviction_notice(unit: str) -> Notice:
    message = f"The automatic rebuild has evicted {format_units([unit])}, which may rejoin later."
    return Notice("evicted", host_of(unit), message, level="warn")


def make_return_notice(unit: str) -> Notice:
    message = f"The cluster lets {format_units([unit])} rejoin."
    return Notice("readmitted", host_of(unit), message)


def format_units(units: Iterable[str]) -> str:
    return format_names(unit if is_first(unit) else f"the disk {unit}" for unit in units)


def group_into_units(members: Collection[str]) -> list[str]:
    """Return the units that consist of these members: a host stands for its other members."""
    return sorted(name for name in members if is_first(name) or host_of(name) not in members)
