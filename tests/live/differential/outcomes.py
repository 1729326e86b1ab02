"""Records what a case did as named facts, and compares the records of two builds."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from xml.etree import ElementTree

import attrs

from tests.support.processes import Answer

Facts = dict[str, Any]

AT_LIMIT = "<at a limit>"
"""The value of a fact that chance decides, and that is therefore not compared."""

_MISSING = "<missing>"

_VARYING = re.compile(
    r"/(date|last-?modified|modified|created|initiated|context|version|x-dynamo-(context|version)"
    r"|x-amz-(request-id|version-id|expiration)|(next|deletemarker)?(upload|version)id(marker)?"
    r"|(?-i:id)|vector_clocks/.*|exact|location|requestid|message|detail|title)(\[\d+\])?$",
    re.IGNORECASE,
)
"""Times, generated IDs and prose, of which only the type is compared."""

_FRAMING = ("connection", "content-length", "transfer-encoding")


@attrs.frozen
class Outcome:
    succeeded: bool
    status: int | str
    """The HTTP status or the exit status."""

    facts: Facts = attrs.Factory(dict)
    error: str = ""


def flatten(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the facts of a JSON value. A later release may add fields, but no list items."""
    if isinstance(value, Mapping):
        for name, each in value.items():
            yield from flatten(each, f"{path}/{name}")
    elif isinstance(value, list):
        yield f"{path}#", len(value)
        for index, each in enumerate(value):
            yield from flatten(each, f"{path}[{index}]")
    else:
        yield path, type(value).__name__ if _VARYING.search(path) else value


def describe(answer: Answer) -> dict[str, Any]:
    """Return a response as a JSON value."""
    kind = answer.headers.get("content-type", "") if answer.body else ""
    body: Any = answer.body.decode("latin-1")
    if "json" in kind:
        body = json.loads(answer.body)
    elif "xml" in kind:
        body = _read_element(ElementTree.fromstring(answer.body))
    headers = {name: value for name, value in answer.headers.items() if name not in _FRAMING}
    return {"status": answer.status, "headers": headers, "body": body}


def _read_element(element: ElementTree.Element) -> Any:
    children: dict[str, list[Any]] = {}
    if element.tag.rpartition("}")[2].startswith("List"):
        # An entry that appears in an empty listing is a change, not a new field.
        children = {name: [] for name in ("Contents", "Version", "DeleteMarker", "Upload", "Part")}
    for child in element:
        children.setdefault(child.tag.rpartition("}")[2], []).append(_read_element(child))
    return children or element.text or ""


def find_regressions(
    old: Mapping[str, Outcome], new: Mapping[str, Outcome], exceptions: Sequence[Mapping[str, Any]]
) -> list[str]:
    """Like `find_differences`, but ignore the cases that used to fail, and added facts."""
    successes = {}
    for case, before in old.items():
        if before.succeeded:
            kept_facts = before.facts if new[case].status == before.status else {}
            successes[case] = attrs.evolve(before, facts=new[case].facts | kept_facts)
    return find_differences(successes, new, exceptions)


def find_differences(
    old: Mapping[str, Outcome], new: Mapping[str, Outcome], exceptions: Sequence[Mapping[str, Any]]
) -> list[str]:
    """Describe each difference without an exception, and each pattern that excuses none."""
    permits = [
        (number, case_pattern, change_pattern)
        for number, exception in enumerate(exceptions)
        for case_pattern in exception["cases"]
        for change_pattern in exception["changes"]
    ]
    unused = {(number, pattern) for number, *patterns in permits for pattern in patterns}
    found = []
    for case, before in old.items():
        unexcused = []
        for change in _list_changes(before, new[case]):
            used = {
                (number, pattern)
                for number, case_pattern, change_pattern in permits
                if re.fullmatch(case_pattern, case) and re.fullmatch(change_pattern, change)
                for pattern in (case_pattern, change_pattern)
            }
            unused -= used
            if not used:
                unexcused.append(change)
        if unexcused:
            found.append("\n    ".join([case, *unexcused, *new[case].error.splitlines()]))
    return found + [f"{pattern} excuses nothing; remove it" for _, pattern in sorted(unused)]


def _list_changes(before: Outcome, after: Outcome) -> Iterator[str]:
    if before.status != after.status:
        yield f"status: {before.status} -> {after.status}"
    for name in before.facts | after.facts:
        old_value = before.facts.get(name, _MISSING)
        new_value = after.facts.get(name, _MISSING)
        if old_value != new_value and AT_LIMIT not in (old_value, new_value):
            yield f"{name}: {old_value!r} -> {new_value!r}"
