"""The responses of a release, reduced to the facts that later releases must repeat."""

import hashlib
import re
from collections.abc import Iterator
from typing import Any
from xml.etree import ElementTree

import msgspec

from tests.support.processes import Answer

FILE_HEADERS = re.compile(
    r"etag|last-modified|cache-control|content-(type|range)|x-(amz|dynamo)-meta-.*"
    r"|x-amz-(version-id|tagging-count|mp-parts-count|object-lock-.*|server-side-encryption.*)"
)


class Exchange(msgspec.Struct):
    """A GET request, and the facts in its response."""

    user: str
    path: str
    headers: dict[str, str]
    facts: list[str] = []


def list_facts(answer: Answer) -> list[str]:
    """Return a line for the status and for each value, so that a later release can add fields."""
    # Up to 1.0.0, the list of a file's siblings had status 300.
    status = (
        300 if answer.status == 409 and "x-dynamo-siblings" in answer.headers else answer.status
    )
    facts = [f"status: {status}"]
    if status >= 400:
        return facts
    if "etag" in answer.headers:
        names = filter(FILE_HEADERS.fullmatch, answer.headers)
        facts += [f"{name}: {answer.headers[name]}" for name in names]
        facts.append(describe_content(answer.body))
    elif answer.body.startswith(b"<"):
        facts += _flatten(_read_xml(ElementTree.fromstring(answer.body)))
    else:
        facts += _flatten(answer.json())
    return facts


def describe_content(body: bytes) -> str:
    return f"content: {hashlib.sha256(body).hexdigest()}"


def _read_xml(element: ElementTree.Element) -> Any:
    children: dict[str, list[Any]] = {}
    for child in element:
        children.setdefault(child.tag.rpartition("}")[2], []).append(_read_xml(child))
    return children or element.text


def _flatten(value: Any, path: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for name, each in value.items():
            yield from _flatten(each, f"{path}/{name}")
    elif isinstance(value, list):
        yield f"{path}: {len(value)} items"
        for index, each in enumerate(value):
            yield from _flatten(each, f"{path}/{index}")
    else:
        yield f"{path}: {value!r}"
