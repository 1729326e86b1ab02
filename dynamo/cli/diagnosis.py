"""Presents problems for `dynamo status` and `doctor`: one message for each cause.

`GET /v1/problems` lists each effect of an outage under its own code, which programs rely on.
"""

import re
from collections.abc import Iterator, Sequence

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.api.problem_reports import OUTAGE_CODES
from dynamo.api.problems import BaseProblemJson, Remedy
from dynamo.api.redundancy import FailureTolerance
from dynamo.text.phrases import format_count, format_names

_WAITING_CODES = ("tombstones_wait", "freeing_waits", "coding_waits")
_EFFECT_CODES = ("zone_away", "copies_missing", "fragments_missing", *_WAITING_CODES)
_SENTENCE_END = re.compile(r"(?<=\.) (?=\S)")


def merge_outage_problems(problems: Sequence[BaseProblemJson]) -> list[BaseProblemJson]:
    """Merge the nodes that are down, and their effects, into one problem. The order is kept."""
    node_problems = [problem for problem in problems if problem.code == "node_away"]
    if not node_problems:
        return list(problems)
    outages = [problem for problem in problems if problem.code in OUTAGE_CODES]
    effects = [problem for problem in problems if problem.code in _EFFECT_CODES]
    related_problems = [*outages, *node_problems, *effects]
    first_problem = next(problem for problem in problems if problem in related_problems)
    statements = [problem.says for problem in outages[:1]]
    statements += _describe_down_nodes(
        node_problems, are_listed=any(p.code == "quorum_lost" for p in outages)
    )
    consequences = [problem.means for problem in (outages or node_problems)[:1]]
    if not outages and len(node_problems) > 1:
        consequences = ["Other nodes store their writes as hints."]
    merged_problem = replace(
        (outages or node_problems)[0],
        severity=first_problem.severity,
        says=" ".join(statements),
        means=" ".join(filter(None, (*consequences, *_describe_effects(effects)))),
        do=tuple(_merge_remedies(outages, node_problems, effects)),
    )
    return [
        merged_problem if p is first_problem else p
        for p in problems
        if p is first_problem or p not in related_problems
    ]


def _describe_down_nodes(
    node_problems: Sequence[BaseProblemJson], *, are_listed: bool
) -> Iterator[str]:
    """Yield the state of the nodes, and then once what their messages have in common.

    With `are_listed`, another message has already listed the nodes that are down.
    """
    messages = {problem.about: _SENTENCE_END.split(problem.says) for problem in node_problems}
    down_nodes = [name for name, (state, *_) in messages.items() if state == f"{name} is down."]
    if down_nodes and not are_listed:
        yield f"{format_names(down_nodes)} {'is' if len(down_nodes) == 1 else 'are'} down."
    yield from (state for name, (state, *_) in messages.items() if name not in down_nodes)
    yield from dict.fromkeys(sentence for _, *rest in messages.values() for sentence in rest)


def _describe_effects(effects: Sequence[BaseProblemJson]) -> Iterator[str]:
    for code in ("copies_missing", "zone_away", "fragments_missing"):
        matches = [problem for problem in effects if problem.code == code]
        if matches:
            yield _SENTENCE_END.split(matches[0].says)[0]
            if code != "copies_missing":
                yield matches[0].means
        if code == "fragments_missing" and len(matches) > 1:
            yield f"Fragments are also missing in {format_count(len(matches) - 1, 'other bucket')}."
    if any(problem.code in _WAITING_CODES for problem in effects):
        yield "Disk space is not freed meanwhile."


def _merge_remedies(
    outages: Sequence[BaseProblemJson],
    node_problems: Sequence[BaseProblemJson],
    effects: Sequence[BaseProblemJson],
) -> Iterator[Remedy]:
    zone_problems = [problem for problem in effects if problem.code == "zone_away"]
    remedies = [
        remedy for problem in (*outages, *node_problems, *zone_problems) for remedy in problem.do
    ]
    nodes_by_remedy = {f"Start {problem.about} again.": problem.about for problem in node_problems}
    node_names = format_names(
        nodes_by_remedy[remedy.text] for remedy in remedies if remedy.text in nodes_by_remedy
    )
    seen_remedies = set[str]()
    for remedy in remedies:
        is_start = remedy.text in nodes_by_remedy
        text = f"Start {node_names} again." if is_start else remedy.text
        if (remedy.command or text) not in seen_remedies and not (is_start and outages):
            seen_remedies.add(remedy.command or text)
            yield replace(remedy, text=text)


def describe_tolerance(tolerance: FailureTolerance, *, has_down_nodes: bool = False) -> str:
    """Return a line that says how many nodes may fail, and what a shared disk puts at risk.

    `separately` is present only if nodes share a disk.
    """
    figures = tolerance.separately or tolerance
    noun, one_node = ("more node", "another node") if has_down_nodes else ("node", "a node")
    availability = figures.availability
    s3_availability = availability if figures.s3_availability is UNSET else figures.s3_availability
    if availability > 0:
        line = f"{format_count(availability, noun)} may stop without failing requests"
        if 0 <= s3_availability < availability:
            line += f", or {s3_availability or 'none'} with S3 clients"
    elif availability == 0:
        line = f"Requests may fail if {one_node} stops"
    else:
        line = "Some requests already fail"
    line += ". S3 requests would already fail. " if s3_availability < 0 <= availability else ". "
    if figures.durability > 0:
        line += f"Data survives the loss of {format_count(figures.durability, noun)}."
    elif figures.durability == 0:
        line += f"Data may not survive the loss of {one_node}."
    elif tolerance.unverified:
        line += "Redundancy is not verified yet."
    else:
        line += "Some data is missing or not verified."
    return " ".join((line, *_describe_shared_disks(tolerance)))


def _describe_shared_disks(tolerance: FailureTolerance) -> Iterator[str]:
    if not (groups := tolerance.shared_disks):
        return
    yield from (f"{format_names(nodes)} share a disk." for nodes in groups)
    effect = "the other nodes serve all files"
    if tolerance.durability < 1:
        effect = "data may be lost"
    elif tolerance.availability < 1 or (
        tolerance.s3_availability is not UNSET and tolerance.s3_availability < 1
    ):
        effect = "requests may fail"
    yield f"If {'it' if len(groups) == 1 else 'one of these disks'} fails, {effect}."
