"""The declared routes fit the node, the last release and the type checker."""

import json
import subprocess
import sys

import pytest
import pytest_twisted
from msgspec import inspect
from twisted.internet.threads import deferToThread

from tests.live.differential.node import Node
from tests.support.releases import LAST
from tests.support.replies import list_routes
from tests.support.s3 import API_PORT
from tests.support.sites import Site
from tests.support.sources import ROOT


def list_alternatives(document, schema):
    if reference := schema.get("$ref"):
        return list_alternatives(document, document["components"]["schemas"][reference[21:]])
    choices = schema.get("anyOf") or schema.get("oneOf")
    if not choices:
        return [schema]
    return [found for each in choices for found in list_alternatives(document, each)]


def find_refusals(document, schema, kind, path):
    """Yield where a reply that follows `schema` would not be decoded as `kind`."""
    while isinstance(kind, inspect.Metadata):
        kind = kind.type
    for given in list_alternatives(document, schema):
        match kind:
            case _ if given.get("type") == "null":
                if not getattr(kind, "includes_none", isinstance(kind, inspect.NoneType)):
                    yield f"{path} can be null"
            case inspect.UnionType(choices):
                real = [each for each in choices if not isinstance(each, inspect.NoneType)]
                yield from min(
                    (list(find_refusals(document, given, c, path)) for c in real), key=len
                )
            case inspect.StructType(fields=fields):
                for field in fields:
                    name = field.encode_name
                    if field.required and name not in given.get("required", ()):
                        yield f"{path}.{name} needs a default"
                    if part := given.get("properties", {}).get(name):
                        yield from find_refusals(document, part, field.type, f"{path}.{name}")
            case inspect.CollectionType(item_type=item):
                yield from find_refusals(document, given.get("items", {}), item, f"{path}[]")
            case inspect.DictType(value_type=item):
                values = given.get("additionalProperties", {})
                yield from find_refusals(document, values, item, f"{path}[]")
            case inspect.LiteralType(values) if not set(given.get("enum", [None])) <= set(values):
                yield f"{path} has further values"


def list_unreadable_replies(document):
    found = []
    for route in list_routes():
        operation = document["paths"].get(route.template, {}).get(route.method.lower(), {})
        content = operation.get("responses", {}).get(str(route.status), {}).get("content", {})
        if reply := content.get("application/json"):
            kind = inspect.type_info(route.types["return"])
            found += find_refusals(document, reply["schema"], kind, route.signature.__name__)
    return found


@pytest.mark.live
@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_the_replies_of_the_last_release_can_be_read(tmp_path):
    node = Node(LAST.code, tmp_path)
    try:
        await node.cluster.start()
        response = await deferToThread(node.administer, "GET /openapi.json")
    finally:
        await node.cluster.close()
    assert list_unreadable_replies(json.loads(response.body)) == []


def test_a_new_field_without_a_default_is_found():
    document = json.loads(Site().ask("GET", "/openapi.json", port=API_PORT).body)
    assert list_unreadable_replies(document) == []
    document["components"]["schemas"]["Rules"]["required"].remove("rules")
    assert "add_webhook_rule.rules needs a default" in list_unreadable_replies(document)


@pytest.mark.long
def test_renaming_a_field_fails_the_type_check_of_its_command(tmp_path):
    declaration = ROOT / "dynamo/api/webhooks.py"
    renamed = tmp_path / "webhooks.py"
    renamed.write_text(declaration.read_text().replace("    rules: ", "    entries: "))
    command = "dynamo/cli/commands/webhook.py"
    options = ["--cache-dir=/dev/null", "--shadow-file", "dynamo/api/webhooks.py", renamed]
    done = subprocess.run(
        [sys.executable, "-m", "mypy", *options, command],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    errors = [line for line in done.stdout.splitlines() if ": error: " in line]
    assert errors, done.stdout + done.stderr
    assert all(line.startswith(command) and 'no attribute "rules"' in line for line in errors)
