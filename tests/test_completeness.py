"""Each route and background task is in the lists that the slower tests depend on."""

import ast
import re
from collections.abc import Iterator
from itertools import product

import pytest

from tests.support.sites import Site
from tests.support.sources import ROOT

SCRIPTS = ("tests/clients/test_generated.py", "tests/support/scripted_operations.py")


@pytest.fixture(scope="module")
def site() -> Site:
    return Site(size=1)


def list_strings(statement: ast.stmt) -> Iterator[str]:
    """Yield a statement's literals, and its f-strings with each word among them as a value."""
    nodes = list(ast.walk(statement))
    literals = {str(node.value) for node in nodes if isinstance(node, ast.Constant)}
    yield from literals
    words = [literal for literal in literals if re.fullmatch(r"[\w-]+", literal)]
    templates = [node.values for node in nodes if isinstance(node, ast.JoinedStr)]
    for parts, word in product(templates, words):
        yield "".join(str(part.value) if isinstance(part, ast.Constant) else word for part in parts)


def test_a_script_names_each_operation_that_is_no_read(site: Site) -> None:
    """`make test-clients` runs the scripts, and calls the remaining reads by itself."""
    names = {
        text.partition("?")[0]
        for script in SCRIPTS
        for statement in ast.parse((ROOT / script).read_text()).body
        for text in list_strings(statement)
    }
    missing_operations = [
        operation["operationId"]
        for path, methods in site.call("GET", "/openapi.json")["paths"].items()
        for method, operation in methods.items()
        if method not in ("get", "head") and names.isdisjoint((path, operation["operationId"]))
    ]
    assert missing_operations == [], f"Call them in {' or '.join(SCRIPTS)}."


def test_the_console_has_a_label_for_each_background_task(site: Site) -> None:
    script = (ROOT / "dynamo/features/console/static/node_tasks.js").read_text()
    labeled_tasks = set(re.findall(r'^  (\w+): "\S+ .+",$', script, re.MULTILINE))
    tasks = {task["name"] for task in site.call("GET", "/v1/background")["tasks"]}
    assert "scrub" in tasks
    assert tasks - labeled_tasks == set(), "Give each a label of at least two words in `WORDS`."
