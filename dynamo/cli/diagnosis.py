"""Presents problems for `dynamo status` and `doctor`: one message for each cause.

`GET /v1/problems` lists each effect of an outage under its own code, which programs rely on.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dynamo.text.phrases import format_count, format_names

Json = Mapping[str, Any]

OUTAGE_CODES = ("quorum_lost", "partitions_unreadable", "buckets_unavailable")
"""The problems that say which requests fail."""

_WAITING_CODES = ("tombstones_wait", "freeing_waits", "coding_waits")
_EFFECT_CODES = ("zone_away", "copies_missing", "fragments_missing", *_WAITING_CODES)
_SENTENCE_END = re.compile(r"(?<=\.) (?=\S)")


def merge_outage(problems: Sequence[Json]) -> list[Json]:
    """Merge the nodes that are down, and their effects, into one problem. The order is kept."""
    away = [problem for problem in problems if problem["code"] == "node_away"]
    if not away:
        return list(problems)
    outages = [problem for problem in problems if problem["code"] in OUTAGE_CODES]
    effects = [problem for problem in problems if problem["code"] in _EFFECT_CODES]
    parts = [*outages, *away, *effects]
    first = next(problem for problem in problems if problem in parts)
    says = [problem["says"] for problem in outages[:1]]
    says += _describe_nodes(away, is_named=any(p["code"] == "quorum_lost" for p in outages))
    means = [problem["means"] for problem in (outages or away)[:1]]
    if not outages and len(away) > 1:
        means = ["Other nodes store their writes as hints."]
    merged = {
        **(outages or away)[0],
        "severity": first["severity"],
        "says": " ".join(says),
        "means": " ".join(filter(None, (*means, *_describe_effects(effects)))),
        "do": list(_merge_remedies(outages, away, effects)),
    }
    return [merged if p is first else p for p in problems if p is first or p not in parts]


def _describe_nodes(away: Sequence[Json], *, is_named: bool) -> Iterator[str]:
    """Yield the state of the nodes, and then once what their messages have in common.

    With `is_named`, another message has already listed the nodes that are down.
    """
    messages = {problem["about"]: _SENTENCE_END.split(problem["says"]) for problem in away}
    down = [name for name, (state, *_) in messages.items() if state == f"{name} is down."]
    if down and not is_named:
        yield f"{format_names(down)} {'is' if len(down) == 1 else 'are'} down."
    yield from (state for name, (state, *_) in messages.items() if name not in down)
    yield from dict.fromkeys(sentence for _, *rest in messages.values() for sentence in rest)


def _describe_effects(effects: Sequence[Json]) -> Iterator[str]:
    for code in ("copies_missing", "zone_away", "fragments_missing"):
        alike = [problem for problem in effects if problem["code"] == code]
        if alike:
            yield _SENTENCE_END.split(alike[0]["says"])[0]
            if code != "copies_missing":
                yield alike[0]["means"]
        if code == "fragments_missing" and len(alike) > 1:
            yield f"Fragments are also missing in {format_count(len(alike) - 1, 'other bucket')}."
    if any(problem["code"] in _WAITING_CODES for problem in effects):
        yield "Disk space is not freed meanwhile."


def _merge_remedies(
    outages: Sequence[Json], away: Sequence[Json], effects: Sequence[Json]
) -> Iterator[Json]:
    zones = [problem for problem in effects if problem["code"] == "zone_away"]
    remedies = [remedy for problem in (*outages, *away, *zones) for remedy in problem["do"]]
    names = {f"Start {problem['about']} again.": problem["about"] for problem in away}
    start = format_names(names[each["text"]] for each in remedies if each["text"] in names)
    printed = set[str]()
    for remedy in remedies:
        is_start = remedy["text"] in names
        text = f"Start {start} again." if is_start else remedy["text"]
        if (remedy["command"] or text) not in printed and not (is_start and outages):
            printed.add(remedy["command"] or text)
            yield {**remedy, "text": text}


def describe_tolerance(tolerance: Json) -> str:
    """Return a line with the durability and the availability of `GET /v1/problems`."""
    durability = tolerance["durability"]
    availability = tolerance["availability"]
    data = f"{durability} without losing data"
    if durability < 0:
        data = "some data is missing or not verified"
    requests = f"{availability} without failing requests"
    if availability < 0:
        requests = "requests already fail"
    return f"Further node failures tolerated: {data}; {requests}."
