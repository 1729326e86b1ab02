"""Sentences about what happens in a cluster.

Each function makes a `Notice` from facts. The log and `/v1/events` both have its text.
`dynamo.kernel.membership.member_notices` decides when members and rings are worth a sentence.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Literal

import attrs
import msgspec

from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.hosts import host_of
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import spoken_count, spoken_names, spoken_size, spoken_time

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

TOLD_OTHERWISE = frozenset(("node_away", "copies_missing", "joining", "leaving", "tombstones_wait"))
"""Problems that only the log has. Another notice tells of the same, or they harm nobody."""


SIZE_MIN = 1_000_000
"""Fewer bytes than this are not worth a word."""


class Notice(msgspec.Struct, frozen=True):
    """A thing that happened to a node or to its data."""

    kind: str
    """A stable word that clients can rely on, such as `died`."""

    node: str
    """Name of the node that it happened to."""

    text: str
    """A sentence or two for people."""

    cause: str = ""
    """A technical reason, which only the log has."""

    level: Literal["info", "warn", "error"] = "info"
    """Level of the line in the log."""

    own: bool = False
    """True if other nodes cannot know of it unless this node tells them."""

    quiet: bool = False
    """True if only the log needs it."""

    summary: str = ""
    """The sentence for clients if hosts have several processes, many of which tell of one thing.
    The log has the text of each."""


Tell = Callable[[Notice], object]
"""A function that tells people of a notice."""


def tell_nobody(notice: Notice) -> None:
    """Do nothing with a notice."""


class NoticeReport(msgspec.Struct, frozen=True):
    """A notice that a node reports to the others."""

    number: int
    """Position among the reports of one run of the node's process, from 1 on."""

    at: float
    """Time by the node's wall clock, in seconds since the epoch."""

    kind: str
    node: str
    text: str


# Members.


def member_died(member: MemberRecord, cause: str) -> Notice:
    """Tell that a member does not answer any more."""
    name = host_of(member.name)
    return Notice("died", name, f"{name} is away: it does not answer.", cause)


def member_stopped(member: MemberRecord, cause: str) -> Notice:
    """Tell that a member said that it stops."""
    name = host_of(member.name)
    return Notice("stopped", name, f"{name} was stopped.", cause)


def member_returned(member: MemberRecord, cause: str, away_s: float | None) -> Notice:
    """Tell that a member is back. `away_s` is None if nobody knows how long it was away."""
    name, after = host_of(member.name), "" if away_s is None else f" after {spoken_time(away_s)}"
    return Notice("returned", name, f"{name} is back{after}.", cause)


def member_replaced(member: MemberRecord, cause: str) -> Notice:
    """Tell that another data directory is used under the name of a member."""
    name = host_of(member.name)
    text = f"{name} runs with a new disk. It copies its data from the other nodes."
    return Notice("replaced", name, text, cause)


# The ring.


@attrs.frozen(kw_only=True)
class MembersChange:
    """The names of the nodes that a change of the ring is about."""

    joined: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    """Nodes that were away, and did not hand over their data themselves."""

    resized: tuple[str, ...] = ()
    """Nodes with another weight or zone."""

    regrouped: tuple[str, ...] = ()
    """Nodes of which only the number of processes changes."""


_CHANGES = (
    (
        ("joining", "joins the cluster", "join the cluster"),
        ("joined", "has joined the cluster", "have joined the cluster"),
    ),
    (
        ("leaving", "leaves the cluster", "leave the cluster"),
        ("left", "has left the cluster", "have left the cluster"),
    ),
    (
        ("removing", "is removed from the cluster", "are removed from the cluster"),
        ("removed", "was removed from the cluster", "were removed from the cluster"),
    ),
    (
        ("resizing", "gets another share of the data", "get other shares of the data"),
        ("resized", "has another share of the data now", "have other shares of the data now"),
    ),
    (
        ("regrouping", "changes its number of processes", "change their numbers of processes"),
        ("regrouped", "has its new number of processes", "have their new numbers of processes"),
    ),
)
"""For each field of `MembersChange`, the kind and the words during and after the change."""


def cluster_founded(names: Sequence[str]) -> Notice:
    """Tell that nodes without a cluster have founded one."""
    return Notice("founded", names[0], f"The cluster begins with {spoken_names(names)}.")


def ring_changing(change: MembersChange, size: float) -> Notice:
    """Tell that a change of the ring begins, which moves about `size` bytes."""
    kind, node, text = _members_changed(change, 0)
    move = f" About {spoken_size(size)} will move." if size >= SIZE_MIN else ""
    return Notice(kind, node, text + move)


def ring_changed(change: MembersChange, size: float, seconds: float | None) -> Notice:
    """Tell that a change of the ring is complete. `seconds` is None if its begin is not known."""
    kind, node, text = _members_changed(change, 1)
    took = "" if seconds is None else f" in {spoken_time(seconds)}"
    if size >= SIZE_MIN:
        text += f" About {spoken_size(size)} moved{took}."
    return Notice(kind, node, text)


def ring_change_cancelled(node: str) -> Notice:
    """Tell that the ring stays as it was."""
    return Notice("cancelled", node, "The change of the ring was cancelled.")


def _members_changed(change: MembersChange, done: Literal[0, 1]) -> tuple[str, str, str]:
    """Return the kind of a change, its first node, and one sentence for each kind of change."""
    found = []
    for names, words in zip(attrs.astuple(change, recurse=False), _CHANGES, strict=True):
        kind, one, many = words[done]
        if names:
            text = f"{spoken_names(names)} {one if len(names) == 1 else many}."
            found.append((kind, names[0], text))
    return found[0][0], found[0][1], " ".join(text for _, _, text in found)


# Data.


def hints_delivered(target: str, holder: str, count: int, seconds: float) -> Notice:
    """Tell that a member got the writes that another node kept for it."""
    writes = "the write" if count == 1 else f"the {spoken_count(count, 'write')}"
    text = f"{target} has received {writes} that {holder} kept for it, in {spoken_time(seconds)}."
    summary = f"{host_of(target)} has received writes that {host_of(holder)} kept for it."
    if host_of(target) == host_of(holder):
        return Notice("hints_delivered", host_of(target), text, quiet=True)
    return Notice("hints_delivered", host_of(target), text, own=True, summary=summary)


def copies_repaired(node: str, count: int, seconds: float) -> Notice:
    """Tell that a node has replaced copies that were damaged or missing on its disk."""
    copies = spoken_count(count, "damaged copy", "damaged copies")
    good = "it with a good one" if count == 1 else "them with good ones"
    node = host_of(node)
    text = f"{node} had {copies} on its disk, and has replaced {good} in {spoken_time(seconds)}."
    return Notice("copies_repaired", node, text, own=True)


def bucket_made(bucket: str, node: str) -> Notice:
    """Tell that a client has made a bucket through this node."""
    return Notice("bucket_made", host_of(node), f"The bucket {bucket} was made.", own=True)


def bucket_deleted(bucket: str, node: str) -> Notice:
    """Tell that a client has deleted a bucket through this node."""
    text = f"The bucket {bucket} was deleted with all its files."
    return Notice("bucket_deleted", host_of(node), text, own=True)


# Problems.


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
    code, text = problem.code, f"Over after {spoken_time(seconds)}: {problem.says}"
    own, quiet = code in OWN_PROBLEMS, code in TOLD_OTHERWISE
    node = me if own else problem.about
    return Notice("problem_ended", node, text, own=own, quiet=quiet)
