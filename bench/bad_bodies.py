"""Measures the reactor's CPU time for refusing the worst malformed body of each JSON route.

The routes and their fields come from `/openapi.json`. Each field gets costly values of several
shapes, in the largest body that the route reads, and in the largest that it explains in detail.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import ADMIN, Process, ask, start_nodes, stop_all
from bench.harness.report import format_table, make_parser, publish, say, verdict
from dynamo.rest.json_body import CONTAINERS_MAX, LENIENT_BYTES_MAX, LENIENT_VALUES_MAX

TARGET_S = 0.2
SIZES_KIB = (4, 16, 20, 32, 44, 64, 128, 256, 1024, 2048, 8192)
MARGIN = 100
"""Bytes or values that are left for the rest of a body."""

OWNER = {**ADMIN, "Authorization": "Bearer owner.the-secret-of-the-owner"}

Schema = dict[str, Any]


def list_choices(schema: Schema, document: Schema) -> Iterator[Schema]:
    if "$ref" in schema:
        yield document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    for choice in schema.get("anyOf", ()):
        yield from list_choices(choice, document)
    if "type" in schema:
        yield schema


def list_fields(schema: Schema, document: Schema) -> Schema:
    choices = list_choices(schema, document)
    return {
        name: field for choice in choices for name, field in choice.get("properties", {}).items()
    }


def list_entries(schema: Schema, document: Schema) -> Iterator[tuple[str, str]]:
    """Yield the entries for a list, with their names. `#` stands for the position."""
    yield from {"objects": "{}", "texts": '"a"', "long numbers": "9" * 4000}.items()
    for name, number in (("quoted numbers", "#"), ("quantities", "#d" + "1d" * 45)):
        entry = {}
        for field, field_schema in list_fields(schema, document).items():
            types = {choice.get("type") for choice in list_choices(field_schema, document)}
            if types & {"integer", "string"}:
                entry[field] = number if "integer" in types else "a"
        yield name, json.dumps(entry, separators=(",", ":"))


def fill_lists(entry: str, size: int) -> Iterator[str]:
    """Yield the longest list within each limit of the decoder. The last entry is wrong."""
    entry_bytes = len(entry.replace("#", "10000")) + 1
    value_count = 1 + entry.count(",") + entry.count("{")
    counts = {
        size // entry_bytes,
        CONTAINERS_MAX - MARGIN,
        min((LENIENT_VALUES_MAX - MARGIN) // value_count, LENIENT_BYTES_MAX // entry_bytes - 1),
    }
    for count in sorted(count for count in counts if count * entry_bytes <= size):
        if "#" in entry:
            yield "[" + "".join(entry.replace("#", str(n + 1)) + "," for n in range(count)) + "[]]"
        else:
            yield "[" + f"{entry}," * count + "[]]"


def list_bodies(schema: Schema, document: Schema, size: int) -> Iterator[tuple[str, str]]:
    text_chars = min(size, LENIENT_BYTES_MAX - MARGIN)
    yield "nesting", "[" * min(size, LENIENT_VALUES_MAX)
    yield "spaces", "{" + " " * text_chars
    yield "long name", '{"' + "a" * text_chars + '":1}'
    yield "many names", "{" + "".join(f'"{n:06}":0,' for n in range(size // 11))
    for field, field_schema in list_fields(schema, document).items():
        variables = "${a" * min(size // 3, LENIENT_VALUES_MAX - MARGIN)
        yield f"{field}: variables", f'{{"{field}":"{variables}","?":1}}'
        for choice in list_choices(field_schema, document):
            for name, entry in list_entries(choice["items"], document) if "items" in choice else ():
                for entries in fill_lists(entry, size):
                    yield f"{field}: {name}", f'{{"{field}":{entries}}}'


def read_reactor_s(node: Process) -> float:
    pid = node.family()[0]
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def measure_route(
    node: Process, method: str, route: str, schema: Schema, document: Schema
) -> tuple[float, int, int, str]:
    """Return the CPU seconds, the size limit in KiB, the status and the name of the worst body."""
    path = re.sub("{.*?}", "owner", route) + ("?upload=1" if "/parts/" in route else "")
    headers = OWNER if node.ask(method, path, b"{")[0] == 403 else ADMIN

    def send(body: str) -> int:
        return ask(node.port, method, path, body.encode(), headers)[0]

    limit_kib = SIZES_KIB[0]
    for kib in SIZES_KIB:
        if send("?" * 1024 * kib) != 400:
            break
        limit_kib = kib
    results = []
    for name, body in list_bodies(schema, document, 1024 * limit_kib - MARGIN):
        began_s = read_reactor_s(node)
        status = send(body)
        results.append((read_reactor_s(node) - began_s, limit_kib, status, name))
    return max(results)


def main() -> None:
    options = make_parser(__doc__).parse_args()
    results = []
    with scratch_folder() as folder:
        [node] = start_nodes(folder, 1, keys=True, processes=1)
        try:
            node.require("POST", "/v1/keys", {"id": "owner", "secret": "the-secret-of-the-owner"})
            node.require("PUT", "/v1/keys/owner/rights", {"right": "owner"})
            node.require("PUT", "/v1/buckets/owner")
            document = json.loads(node.require("GET", "/openapi.json"))
            for route, operations in document["paths"].items():
                for method, operation in operations.items():
                    content = operation.get("requestBody", {}).get("content", {})
                    if "application/json" in content:
                        schema = content["application/json"]["schema"]
                        worst = measure_route(node, method.upper(), route, schema, document)
                        results.append((*worst, f"{method.upper()} {route}"))
        finally:
            stop_all([node])
    rows = [
        (route, name, kib, status, f"{seconds:.3f}")
        for seconds, kib, status, name, route in sorted(results, reverse=True)
    ]
    say(f"At most {TARGET_S} CPU seconds: {verdict(max(results)[0] <= TARGET_S)}")
    head = ("route", "worst body", "limit, KiB", "status", "CPU s")
    publish(format_table(head, rows, labels=2), options.page, "bad_bodies")


if __name__ == "__main__":
    main()
