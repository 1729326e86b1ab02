"""Reports a store that collides with this one, and the ways out."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote

from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.meetings import Meeting
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.store_contents import MISSING_CLUSTER, describe_collisions
from dynamo.ops.problems.rules.snapshot import Problem, Remedy


def list_collision_problems(view: Membership) -> Iterator[Problem]:
    """Yield a problem for each store, first for those that keep this node from serving."""
    meetings = [met for met in view.meetings.by_address.values() if met.collisions or met.must_wait]
    meetings.sort(key=lambda meeting: (not meeting.must_wait, meeting.address))
    lineages = set()
    for meeting in meetings:
        if meeting.lineage not in lineages:
            lineages.add(meeting.lineage)
            yield _describe_meeting(host_of(view.name), meeting)


def _describe_meeting(host: str, meeting: Meeting) -> Problem:
    other = host_of(meeting.name) or meeting.address
    summary = (
        f"The store of {other} ({meeting.address}) collides with this one. "
        f"{describe_collisions(meeting.collisions)}"
    )
    if not meeting.collisions:
        summary = (
            f"{host} has tried to join the store at {meeting.address}, which collides with its "
            "own. It has not compared the two since its start."
        )
    impact = "The two stores stay apart, and neither has changed. "
    if meeting.must_wait:
        impact += f"{host} is not ready, so that no load balancer mixes them."
    else:
        impact += f"{host} goes on serving. Keep {other} out of its load balancer."
    newcomer = "the node that was added by mistake"
    consent = "dynamo merge"
    if meeting.must_wait != meeting.must_other_wait and meeting.collisions:
        newcomer, kept = (host, other) if meeting.must_wait else (other, host)
        if MISSING_CLUSTER not in meeting.collisions:  # Otherwise that side may be empty.
            consent += f" --keep {quote(kept)}"
    elif not meeting.collisions:
        newcomer = host
    return Problem(
        "store_collision",
        "warn",
        other,
        summary,
        impact,
        (
            Remedy(
                f"If you do not need the files of {newcomer}, stop it, empty its data directory, "
                "and add it as a new node. Do the same with any other node of its store."
            ),
            Remedy(
                f"Or run {newcomer} alone again, and copy its files. For that, remove the nodes "
                "of each store from cluster.seeds of the other, and restart those that you change."
            ),
            Remedy(
                "Or merge the stores, once all their nodes run 0.10.0 or later. This first "
                "shows what would be replaced.",
                consent,
            ),
        ),
        stops=meeting.must_wait,
    )
