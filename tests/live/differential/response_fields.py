"""Records the JSON fields that `/openapi.json` declares for the responses of each route."""

import json
from collections.abc import Iterator
from typing import Any

from tests.live.differential.node import Node
from tests.live.differential.outcomes import Outcome


def read_response_fields(node: Node) -> dict[str, Outcome]:
    document = json.loads(node.administer("GET /openapi.json").body)
    facts = {
        field: "declared"
        for path, operations in document["paths"].items()
        for method, operation in operations.items()
        for status, response in operation["responses"].items()
        for field in _list_fields(document, response, f"{method.upper()} {path} {status} ", ())
    }
    # Generated clients name their classes after the schemas.
    facts |= {f"schema {name}": "declared" for name in document["components"]["schemas"]}
    assert "GET /v1/buckets 200 .buckets[].name" in facts
    return {"response fields": Outcome(True, 200, facts)}


def _list_fields(document: Any, part: Any, path: str, followed: tuple[str, ...]) -> Iterator[str]:
    """Yield the fields of a response or schema. `followed` has the references that led to it."""
    if not isinstance(part, dict):
        return
    if (reference := part.get("$ref")) and reference not in followed:
        *_, kind, name = reference.split("/")
        target = document["components"][kind][name]
        yield from _list_fields(document, target, path, (*followed, reference))
    for content in part.get("content", {}).values():
        yield from _list_fields(document, content.get("schema"), path, followed)
    for keyword in ("allOf", "anyOf", "oneOf"):
        for schema in part.get(keyword, ()):
            yield from _list_fields(document, schema, path, followed)
    for keyword in ("items", "additionalProperties"):
        yield from _list_fields(document, part.get(keyword), f"{path}[]", followed)
    for name, schema in part.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from _list_fields(document, schema, f"{path}.{name}", followed)
