"""Tests that the package has the Python names that docs/reference/stability.md calls public."""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

import dynamo.client
from dynamo.client.failure import Failure
from tests.support.releases import LAST
from tests.support.sources import ROOT

PAGE = ROOT / "docs/reference/stability.md"
MANUAL_AND_EXAMPLES = ("README.md", "docs", "examples")
IMPORT = re.compile(r"\bfrom (dynamo(?:\.\w+)*) import (\([^)]*\)|\w+(?: as \w+)?(?:, [\w ]+)*)")

Name = tuple[str, str]
"""A module, and a name in it."""


def read_public_names() -> set[Name]:
    rows = re.findall(r"^\| `(dynamo[\w.]*)` \|(.+?)\|", PAGE.read_text(), re.M)
    return {(module, name) for module, cell in rows for name in re.findall(r"`(\w+)`", cell)}


def find_imports(text: str) -> set[Name]:
    return {
        (module, clause.split()[0])
        for module, clauses in IMPORT.findall(text)
        for clause in clauses.strip("()").split(",")
        if clause.strip()
    }


def list_members(source: str, class_name: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the public methods of a class with their arguments, and its fields without any."""
    for node in ast.parse(source).body:
        if isinstance(node, ast.ClassDef) and node.name == class_name:
            for member in node.body:
                if isinstance(member, ast.AnnAssign):
                    yield ast.unparse(member.target), []
                elif isinstance(member, ast.FunctionDef) and not member.decorator_list:
                    arguments = [*member.args.args, *member.args.kwonlyargs]
                    yield member.name, [argument.arg for argument in arguments]
                elif isinstance(member, ast.FunctionDef):
                    yield member.name, []


def read_client_members(code: Path) -> dict[str, list[str]]:
    """Return the arguments of each public member of the client's classes, as "Client.put"."""
    sources = [path.read_text() for path in sorted((code / "dynamo/client").glob("*.py"))]
    return {
        f"{class_name}.{member}": arguments
        for class_name in dynamo.client.__all__
        for source in sources
        if f"\nclass {class_name}" in source
        for member, arguments in list_members(source, class_name)
        if not re.match(r"_[a-z]", member)
    }


def test_each_public_name_can_be_imported() -> None:
    names = read_public_names()
    assert ("dynamo.node", "makeNode") in names
    assert [name for name in names if not hasattr(import_module(name[0]), name[1])] == []


def test_the_page_lists_all_that_the_client_exports() -> None:
    listed = [name for module, name in read_public_names() if module == "dynamo.client"]
    assert sorted(listed) == sorted(dynamo.client.__all__)


def test_the_manual_and_the_examples_import_only_public_names() -> None:
    paths = [path for top in MANUAL_AND_EXAMPLES for path in (ROOT / top, *(ROOT / top).rglob("*"))]
    text = "\n".join(path.read_text() for path in paths if path.suffix in (".md", ".py", ".sh"))
    assert ("dynamo.config", "load") in find_imports(text)
    assert find_imports(text) - read_public_names() == set()
    assert re.findall(r"^\W*import dynamo\b.*", text, re.M) == [], "Import the names with `from`."


@pytest.mark.parametrize(
    "text",
    ["from dynamo.a import b, c as d\ne", "> from dynamo.a import (\n    b,\n    c,\n)"],
)
def test_imports_are_found_in_each_form(text: str) -> None:
    assert find_imports(text) == {("dynamo.a", "b"), ("dynamo.a", "c")}


@pytest.mark.long
def test_what_the_last_release_imported_stays_public() -> None:
    imported = find_imports(LAST.read_text(*MANUAL_AND_EXAMPLES))
    assert imported
    assert imported - read_public_names() == set()


@pytest.mark.long
def test_the_client_keeps_its_methods_arguments_and_fields() -> None:
    earlier = read_client_members(LAST.code)
    current = read_client_members(ROOT)
    assert "data" in earlier["Client.put"]
    assert earlier.keys() <= current.keys()
    for member in earlier.keys() & current.keys():
        assert set(earlier[member]) <= set(current[member]), member


def test_a_failure_can_show_itself(capsys):
    failure = Failure("No such file.", document=b"{}")
    failure.show()
    assert capsys.readouterr() == ("{}\n", failure.format_message() + "\n")
