"""Descriptions of a cluster's health, in the form in which people read them.

The functions take members and problems as dictionaries, as `GET /v1/cluster` and `GET /v1/problems`
have them. A field may be missing if the node runs an older release.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Any

from dynamo.cli.failure import BAD, WARN, Failure
from dynamo.cli.node_client import NodeClient
from dynamo.cli.session import Session
from dynamo.cli.threads import work_on
from dynamo.cli.words import epoch, names, plural, span

Json = Mapping[str, Any]

ASKED_MAX = 64
"""Members that are asked for their own problems, at most."""
ASKED_AT_ONCE = 8
MEMBER_ANSWER_S = 2.0

_STATUSES = {"bad": BAD, "warn": WARN}
_RANKS = {"bad": 0, "warn": 1}


def find_problems(session: Session, client: NodeClient, cluster: Json) -> list[Json]:
    """Return the problems of a cluster, the worst first. `cluster` has its members.

    A node knows its own disk and tasks, and who is away. So one node is asked for everything, and
    the others only for what concerns themselves.
    """
    found: list[Json] = client.ask("GET", "/v1/problems").json()["problems"]
    members = {member["name"] for member in cluster["members"]}
    others = [
        member
        for member in cluster["members"]
        if member["liveness"] == "alive" and member["name"] != cluster["node"]
    ]
    own: dict[str, list[Json]] = {}

    def ask(member: Json) -> None:
        try:
            pinned = session.client_of(member["api"], MEMBER_ANSWER_S)
            problems = pinned.ask("GET", "/v1/problems").json()["problems"]
        except Failure:
            return  # Its address may be out of reach from here.
        own[member["name"]] = [p for p in problems if p["about"] not in members - {member["name"]}]

    work_on(others[:ASKED_MAX], lambda: ask, min(len(others), ASKED_AT_ONCE))
    said = {problem["says"] for problem in found}
    for name in sorted(own):
        found += [problem for problem in own[name] if problem["says"] not in said]
        said |= {problem["says"] for problem in own[name]}
    # The node that is away is the cause of most other problems.
    return sorted(found, key=lambda p: (_RANKS.get(p["severity"], 2), p["code"] != "node_away"))


def exit_status(problems: Iterable[Json]) -> int:
    """Return the exit status for a list of problems: 0 if all is well."""
    return max((_STATUSES.get(problem["severity"], 0) for problem in problems), default=0)


def away_since(problems: Iterable[Json]) -> dict[str, float]:
    """Return since when each member has been away, in seconds since the epoch."""
    found = {p["about"]: epoch(p.get("since")) for p in problems if p["code"] == "node_away"}
    return {name: since for name, since in found.items() if since is not None}


def state_of(member: Json, away_s: float | None = None) -> str:
    """Return the state of a member in a few words. `away_s` says how long it has been away."""
    liveness, refill = member["liveness"], member.get("refill")
    if liveness in ("dead", "left"):
        word = "away" if liveness == "dead" else "stopped"
        return word if away_s is None else f"{word} for {span(away_s)}"
    if liveness == "suspect":
        return "does not answer"
    if refill:
        return f"restores its disk, {plural(refill['partitions_left'], 'partition')} left"
    return {"active": "well", "joining": "joins", "leaving": "leaves"}.get(member["role"], "well")


def belongs(member: Json) -> bool:
    """Return False if the member has left the ring, or was stopped before it joined."""
    return bool(member["liveness"] != "left" or member.get("partitions"))


def unfinished_work(cluster: Json, delivered: Container[str] = ()) -> list[str]:
    """Return what is still to be done before another node may be restarted, as sentences.

    This is empty if all members are there, no hints are left and the ring does not change. The
    hints of the members in `delivered` do not count.
    """
    members = [member for member in cluster["members"] if belongs(member)]
    away = [member["name"] for member in members if member["liveness"] != "alive"]
    restoring = [member["name"] for member in members if member.get("refill")]
    having = [m for m in members if m["hints"] and m["name"] not in delivered]
    hints = sum(member["hints"] for member in having)
    keepers = [member["name"] for member in having]
    change = cluster.get("change")
    found = []
    if away:
        found.append(f"{names(away)} {'is' if len(away) == 1 else 'are'} away.")
    if restoring:
        verb = "restores" if len(restoring) == 1 else "restore"
        found.append(f"{names(restoring)} still {verb} lost data.")
    if hints:
        verb = "keeps" if len(keepers) == 1 else "keep"
        found.append(f"{names(keepers)} {verb} {plural(hints, 'write')} for others.")
    if change:
        found.append(change_text(change))
    return found


def change_text(change: Json) -> str:
    """Return a sentence on a change of the ring in progress."""
    joining, leaving = change.get("joining") or (), change.get("leaving") or ()
    who = [f"{names(joining)} {'joins' if len(joining) == 1 else 'join'}"] if joining else []
    who += [f"{names(leaving)} {'leaves' if len(leaving) == 1 else 'leave'}"] if leaving else []
    text = " and ".join(who) or "The ring changes"
    left, seconds = change.get("partitions_left"), change.get("seconds_left")
    if change.get("missing"):
        return f"{text}, which waits for {names(change['missing'])}."
    if left:
        text += f", {plural(left, 'partition')} left"
    if seconds:
        text += f", about {span(seconds)}"
    return text + "."
