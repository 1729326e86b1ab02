"""Reports a store that collides with this one, and the ways out."""

from collections.abc import Iterator

from dynamo.api.problem_reports import SEED_VETOED
from dynamo.api.problems import Remedy
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.merging.meetings import Meeting
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_names

_REMEDIES: tuple[Remedy, ...] = (
    Remedy(
        "Keep both stores, and copy the files that you need. For that, remove the nodes of each "
        "from cluster.seeds of the other, and restart those that you change."
    ),
    Remedy("Or compare the stores, and see what a merge would replace.", "dynamo merge"),
    Remedy(
        "Or, if you know that you need nothing of one store, stop all its nodes, move their data "
        "directories away, and start them with cluster.join_only and a seed in the other store."
    ),
)


def list_collision_problems(view: Membership) -> Iterator[Problem]:
    """Yield a problem for each store, first for those that keep this node from serving."""
    meetings = [met for met in view.meetings.by_address.values() if met.collisions or met.must_wait]
    meetings.sort(key=lambda meeting: (not meeting.must_wait, meeting.address))
    lineages = set()
    for meeting in meetings:
        if meeting.lineage not in lineages:
            lineages.add(meeting.lineage)
            yield _describe_meeting(host_of(view.name), meeting)


def list_split_problems(view: Membership) -> Iterator[Problem]:
    """Yield a problem if this node serves beside a store that may have its clients' files."""
    if addresses := [met.address for met in view.meetings.by_address.values() if met.is_split]:
        host = host_of(view.name)
        summary = (
            f"{host} serves beside another store at {format_names(addresses)}, and does not merge "
            "with it unasked."
        )
        impact = (
            "Each store answers 404 for the files of the other. `dynamo wait` does not succeed."
        )
        yield Problem(SEED_VETOED, "warn", host, summary, impact, _REMEDIES)


def _describe_meeting(host: str, meeting: Meeting) -> Problem:
    other = host_of(meeting.name) or meeting.address
    summary = (
        f"The store of {other} ({meeting.address}) collides with this one. {meeting.collisions}"
    )
    if not meeting.collisions:
        summary = (
            f"{host} has tried to join the store at {meeting.address}, which collides with its "
            "own. It has not compared the two since its start."
        )
    impact = "The two stores stay apart, and neither has changed. "
    if meeting.shares_names:
        impact += (
            "They have nodes of the same names, as after a start without volumes. Merge them "
            "before you mount another volume, or the files of the newer store stay behind. "
        )
    if meeting.must_wait:
        impact += f"{host} is not ready, so that no load balancer mixes them."
    else:
        impact += f"{host} does not stop for this. Let no load balancer mix the two."
    impact = " ".join([*meeting.stores, impact])
    remedies = _REMEDIES
    if meeting.is_silent:
        advice = (
            f"{meeting.address} does not answer, and a merge needs a node of that store. Start it. "
            f"If it has moved, correct cluster.seeds of {host}, and restart {host}."
        )
        remedies = (Remedy(advice), *remedies)
    return Problem("store_collision", "warn", other, summary, impact, remedies, meeting.must_wait)
