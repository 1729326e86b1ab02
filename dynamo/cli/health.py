"""Collects and describes cluster health for `dynamo status`, `doctor` and `wait`.

Members and problems are the JSON objects of `GET /v1/cluster` and `GET /v1/problems`. Older
releases omit some fields.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from dynamo.cli.diagnosis import OUTAGE_CODES, describe_tolerance, merge_outage
from dynamo.client.failure import BAD, NOT_ALLOWED, WARN, Failure
from dynamo.client.network_errors import NetworkError, Unreachable
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.session import Session
from dynamo.client.threads import work_on
from dynamo.features.disks.status_table import list_disks
from dynamo.features.erasure_coding.cli_output import ask_codes, unfinished_fragments
from dynamo.text.phrases import epoch, format_count, names, printable, span

Json = Mapping[str, Any]

ASKED_MAX = 64
"""The maximum number of members queried for their local problems."""
ASKED_AT_ONCE = 8
MEMBER_ANSWER_S = 2.0

_STATUSES = {"bad": BAD, "warn": WARN}
_DISK_STATES = {"away": "is down", "joining": "is being filled", "leaving": "is being removed"}
_RANKS = {"bad": 0, "warn": 1}

DISK_STATES = {"disk_hangs": "disk hung", "disk_fails": "disk failing"}
"""State labels by problem code, for a node whose only disk is faulty."""

SLOW_STATES = {"disk_slow": "slow disk", "node_slow": "slow", "processors_starved": "overloaded"}
"""State labels by problem code, for a slow node."""

REDUNDANCY_CODES = ("redundancy_degraded", "redundancy_unknown")
_SURVEYED = (*REDUNDANCY_CODES, "fragments_missing", "files_lost", *OUTAGE_CODES[1:])
"""Cluster-wide problems, which are taken only from the first node queried."""

REBUILD_PREFIX = "rebuild_"
"""Begins the codes of the automatic rebuild's problems, which every node reports."""

_CAUSES = {
    **dict.fromkeys(OUTAGE_CODES, -1),
    **dict.fromkeys(("node_away", "disk_away"), 0),
    **dict.fromkeys(SLOW_STATES, 1),
}
"""The sort rank of failing requests, and of root causes, which precede their other effects."""


class Diagnosis(NamedTuple):
    """The state of a cluster."""

    problems: list[Json]
    """All problems, the worst first."""

    tolerance: str = ""
    """A line with the durability and the availability, or "" for an older release."""

    @property
    def messages(self) -> list[Json]:
        """The problems, with one entry for the nodes that are down and all their effects."""
        return merge_outage(self.problems)


def diagnose(session: Session, client: NodeClient, cluster: Json) -> Diagnosis:
    """Return the cluster's problems, and the failures that it tolerates.

    Only a node itself knows the state of its disk and tasks. So one node is queried for all
    problems, and the others for their local ones.
    """
    answer = client.ask("GET", "/v1/problems", accept=(404,))
    found: list[Json] = (
        list(_visible_problems(client, cluster))
        if answer.status == 404
        else answer.json()["problems"]
    )
    members = {member["name"] for member in cluster["members"]}
    others = [
        member
        for member in cluster["members"]
        if member["liveness"] == "alive" and member["name"] != cluster["node"]
    ]
    own: dict[str, list[Json]] = {}
    has_survey = answer.status == 200 and "unknown" in answer.json().get("partitions", ())

    def ask(member: Json) -> None:
        try:
            pinned = session.client_of(member["api"], MEMBER_ANSWER_S)
            problems = pinned.ask("GET", "/v1/problems", {"scope": "node"}).json()["problems"]
        except Failure:
            return  # The member may be unreachable from this machine only.
        problems = [p for p in problems if not (has_survey and p["code"] in _SURVEYED)]
        own[member["name"]] = [p for p in problems if p["about"] not in members - {member["name"]}]

    work_on(others[:ASKED_MAX], lambda: ask, min(len(others), ASKED_AT_ONCE))
    said = set(map(_identify, found))
    for name in sorted(own):
        found += [problem for problem in own[name] if _identify(problem) not in said]
        said.update(map(_identify, own[name]))
    found.sort(key=lambda p: (_RANKS.get(p["severity"], 2), _CAUSES.get(p["code"], 2)))
    tolerance = answer.json().get("tolerance") if answer.status == 200 else None
    return Diagnosis(found, describe_tolerance(tolerance) if tolerance else "")


def _identify(problem: Json) -> object:
    """Return what two nodes' reports of the same problem share. Countdowns differ slightly."""
    is_rebuild = problem["code"].startswith(REBUILD_PREFIX)
    return (problem["code"], problem["about"]) if is_rebuild else problem["says"]


def _visible_problems(client: NodeClient, cluster: Json) -> Iterator[Json]:
    """Infer problems from membership and readiness, for releases without `/v1/problems`."""
    node = cluster["node"]
    members = [m for m in cluster["members"] if belongs(m)]
    for name in (m["name"] for m in members if m["liveness"] in ("dead", "left")):
        yield _problem("node_away", "warn", name, f"{name} is down.", f"Start {name} again.")
    if why := why_not_ready(client):
        # No file is affected if the node only joins or leaves.
        is_active = any(m["name"] == node and m["role"] == "active" for m in members)
        says = f"{node} is not ready. {why}"
        yield _problem("not_ready", "bad" if is_active else "warn", node, says)
    yield _problem(
        "older_release",
        "note",
        node,
        no_problems_route_message(node),
        "Query a node that runs a newer release.",
    )


def _problem(code: str, severity: str, about: str, says: str, *remedies: str) -> Json:
    do = [{"text": remedy, "command": ""} for remedy in remedies]
    return {"code": code, "severity": severity, "about": about, "says": says, "means": "", "do": do}


def why_not_ready(client: NodeClient) -> str:
    """Return why a node does not serve clients yet, or "" if it does."""
    try:
        answer = client.look("/readyz")
    except NetworkError as error:
        if error.is_refused:
            return "It is not running."  # The other members may need seconds to notice.
        return ""  # The node may be unreachable from this machine only.
    return client.failure(answer).message if answer.status == 503 else ""


def no_problems_route_message(node: str) -> str:
    """Return the message for a node whose release lacks `/v1/problems`."""
    return f"{node} runs an older release, which does not report its problems, such as a full disk."


def format_command(session: Session, command: str) -> str:
    """Return the command of a remedy, with the address through which the user reaches the cluster.

    A node names its own, for which the user may have no route, trusted certificate or login.
    """
    option = f" --node {shlex.quote(session.node)}" if session.node else ""
    return printable(re.sub(r" --node \S+$", lambda _: option, command))


def exit_status(problems: Iterable[Json]) -> int:
    """Return the exit status for the worst problem, or 0 if the cluster is healthy."""
    return max((_STATUSES.get(problem["severity"], 0) for problem in problems), default=0)


def down_since(problems: Iterable[Json]) -> dict[str, float]:
    """Return the Unix time at which each down member went down."""
    found = {p["about"]: epoch(p.get("since")) for p in problems if p["code"] == "node_away"}
    return {name: since for name, since in found.items() if since is not None}


def state_of(member: Json, away_s: float | None = None) -> str:
    """Return a member's state label. `away_s` is its downtime in seconds."""
    liveness = member["liveness"]
    refill = member.get("refill")
    if liveness in ("dead", "left"):
        word = "down" if liveness == "dead" else "stopped"
        return word if away_s is None else f"{word} for {span(away_s)}"
    if liveness == "suspect":
        return "unresponsive"
    if away := [disk for disk in member.get("disks", ()) if disk["state"] == "away"]:
        return f"{len(away)} of {format_count(len(member['disks']), 'disk')} down"
    if missing := _missing_processes(member):
        return f"{len(missing)} of {len(processes_of(member))} processes down"
    if refill:
        return f"recovering, {format_count(refill['partitions_left'], 'partition')} left"
    return str(member["role"]) if member["role"] in ("joining", "leaving") else "healthy"


def processes_of(member: Json) -> list[Json]:
    """Return a node's processes. A single-process node is returned as its own process."""
    return [process for process in member.get("processes") or (member,) if belongs(process)]


def _joins(process: Json) -> bool:
    return bool(process["liveness"] == "alive" and process["role"] == "joining")


def _missing_processes(member: Json) -> list[str]:
    """Return the processes that are down, except disk processes, which are reported as disks."""
    disks = {disk["name"] for disk in member.get("disks", ())}
    return [
        process["name"]
        for process in processes_of(member)
        if process["liveness"] != "alive" and process["name"] not in disks
    ]


def belongs(member: Json) -> bool:
    """Return False if the member has left the ring, or was stopped before it joined."""
    return bool(member["liveness"] != "left" or member.get("partitions"))


def check_cluster(session: Session, delivered: set[str]) -> tuple[NodeAnswer | None, str]:
    """Return the `/v1/cluster` response, and the reason to keep waiting ("" if healthy).

    `delivered` accumulates the processes that have drained their hints since all members came up.
    Their later hints are ignored, because late responses in a busy cluster always create some.
    Raise `Failure` if all work is done and files are lost.
    """
    try:
        session.nodes.has_responded = False  # The caller repeats the check, so fail fast.
        answer = session.client().cluster()
        cluster = answer.json()
    except Unreachable as failure:
        return None, f"{failure.summary} It may still be starting."
    except Failure as failure:
        if failure.exit_code == NOT_ALLOWED:
            raise  # Waiting cannot fix an authorization error.
        return None, failure.message
    processes = [process for member in cluster["members"] for process in processes_of(member)]
    if any(process["liveness"] != "alive" for process in processes):
        delivered.clear()
    else:
        delivered.update(process["name"] for process in processes if not process["hints"])
    found = unfinished_work(cluster, delivered)
    if found:
        return answer, printable(" ".join(found))
    for member in cluster["members"]:
        if belongs(member):
            why = why_not_ready(session.client_of(member["api"], MEMBER_ANSWER_S))
            if why:
                return answer, printable(f"{member['name']} is not ready. {why}")
    try:
        redundancy = ask_redundancy(session.client())
        moving = unfinished_fragments(ask_codes(session.client()))
    except Failure as failure:
        return answer, failure.message
    if redundancy is None or redundancy["settled"]:
        return answer, moving
    reasons = printable(" ".join(redundancy["reasons"]))
    if redundancy["files_lost"] and not moving:
        raise Failure(
            f"{reasons} Lost files are not repaired automatically. See `dynamo doctor`.", BAD
        )
    return answer, f"{reasons} {moving or 'If this persists, run `dynamo doctor`.'}"


def ask_redundancy(client: NodeClient) -> Json | None:
    """Return `/v1/redundancy`, or None if the node runs a release without it."""
    answer = client.ask("GET", "/v1/redundancy", accept=(404,))
    return answer.json() if answer.status == 200 else None


def unfinished_work(cluster: Json, delivered: Container[str] = ()) -> list[str]:
    """List the reasons why it is not yet safe to restart another node.

    Hints held by the processes in `delivered` are ignored.
    """
    members = [member for member in cluster["members"] if belongs(member)]
    away = [member["name"] for member in members if member["liveness"] != "alive"]
    restoring = [member["name"] for member in members if member.get("refill")]
    lacking = [n for m in members if m["name"] not in away for n in _missing_processes(m)]
    kept = {
        member["name"]: sum(p["hints"] for p in processes_of(member) if p["name"] not in delivered)
        for member in members
    }
    hints = sum(kept.values())
    keepers = [name for name, count in kept.items() if count]
    change = cluster.get("change")
    found = []
    if away:
        found.append(f"{names(away)} {'is' if len(away) == 1 else 'are'} down.")
    if lacking:
        one = len(lacking) == 1
        found.append(
            f"The process{'' if one else 'es'} {names(lacking)} {'is' if one else 'are'} down."
        )
    rebuilt = set()
    for node, disk in list_disks(member for member in members if member["name"] not in away):
        if disk["state"] == "away" and disk["name"] in cluster.get("evicted", ()):
            rebuilt.add(disk["name"])
        elif words := _DISK_STATES.get(disk["state"]):
            found.append(f"The disk {disk['folder'] or disk['name']} of {node} {words}.")
    if restoring:
        verb = "is" if len(restoring) == 1 else "are"
        found.append(f"{names(restoring)} {verb} still recovering lost data.")
    if hints:
        verb = "holds" if len(keepers) == 1 else "hold"
        found.append(f"{names(keepers)} {verb} {format_count(hints, 'hint')} for other nodes.")
    joining = [p["name"] for m in members for p in processes_of(m) if _joins(p)]
    if change:
        found.append(change_text(change))
    elif joining := [name for name in joining if name not in rebuilt]:
        found.append(change_text({"joining": joining}))  # The change is about to begin.
    return found


def change_text(change: Json) -> str:
    """Describe a ring change in progress."""
    joining = change.get("joining") or ()
    leaving = change.get("leaving") or ()
    who = [f"{names(joining)} {'is' if len(joining) == 1 else 'are'} joining"] if joining else []
    who += [f"{names(leaving)} {'is' if len(leaving) == 1 else 'are'} leaving"] if leaving else []
    if regrouping := change.get("regrouping"):
        verb = "is" if len(regrouping) == 1 else "are"
        who.append(f"{names(regrouping)} {verb} changing the number of processes")
    text = " and ".join(who) or "The ring is changing"
    left = change.get("partitions_left")
    seconds = change.get("seconds_left")
    if change.get("missing"):
        return f"{text}, waiting for {names(change['missing'])}."
    if left:
        text += f", {format_count(left, 'partition')} left"
    elif records := change.get("records_left"):
        text += f", {format_count(records, 'record')} left to verify"
    if seconds:
        text += f", about {span(seconds)}"
    return text + "."
