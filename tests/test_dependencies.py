"""Tests that setup.py declares every imported package, and that constraints.txt fits to it.

Also, that the node uses no private name of the libraries that it is built on.
"""

import ast
import importlib
import inspect
import re
import sys
from functools import cache
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.lowest import lowest, requirements
from tests.support.sources import MODULES, ROOT, name_of, tree_of


def imported() -> set[str]:
    """Return the packages outside the standard library that the node's modules import."""
    found: set[str] = set()
    for path in MODULES:
        for node in ast.walk(tree_of(path)):
            if isinstance(node, ast.Import):
                found |= {alias.name.partition(".")[0] for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                found.add((node.module or "").partition(".")[0])
    return found - set(sys.stdlib_module_names) - {"dynamo", "sim"}


def _plain(name: str) -> str:
    return re.split(r"[<>=!]", name)[0].lower().replace("_", "-").replace(".", "-")


@pytest.mark.long
def test_every_imported_package_is_declared() -> None:
    """A package that only another package requires may be missing after an update."""
    needed, tools = requirements()
    declared = {_plain(name) for name in (*needed, *tools)}
    known = packages_distributions()
    for package in sorted(imported()):
        names = {_plain(name) for name in known[package]}
        assert names & declared, f"{package} is imported and not declared in setup.py"


def test_every_dependency_has_a_lower_bound() -> None:
    """`make lowest` installs these versions."""
    needed, _ = requirements()
    assert len(needed) > 10
    assert all("==" in lowest(requirement) for requirement in needed)


def test_constraints_have_an_allowed_version_of_every_dependency() -> None:
    """If this fails, `make constraints` writes the file again."""
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pinned = dict(line.split("==") for line in lines if not line.startswith("#"))
    versions = {canonicalize_name(name): version for name, version in pinned.items()}
    needed, tools = requirements()
    for requirement in map(Requirement, needed + tools):
        assert requirement.specifier.contains(versions[canonicalize_name(requirement.name)])


BASE = ("twisted", "klein", "treq", "werkzeug", "hyperlink")


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__")


def private_names(tree: ast.AST) -> set[str]:
    """Return the private attributes that a class defines or uses."""
    found = {node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute)}
    found |= {node.name for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)}
    return set(filter(is_private, found))


@cache
def private_names_of(base: type) -> set[str]:
    source = inspect.getsource(base)
    return set(filter(is_private, {*vars(base), *re.findall(r"self\.(\w+)", source)}))


@pytest.mark.long
def test_no_class_shares_a_private_name_with_its_base_class_from_a_library() -> None:
    """Any release of the library could change it. The linter checks the names of other objects."""
    shared = {}
    for path in MODULES:
        for node in tree_of(path).body:
            if isinstance(node, ast.ClassDef) and node.bases:
                module = name_of(path).removesuffix(".py").removesuffix("/__init__")
                made = getattr(importlib.import_module(module.replace("/", ".")), node.name)
                if not isinstance(made, type):  # A Zope interface, which has no implementation.
                    continue
                bases = [base for base in made.__mro__ if base.__module__.startswith(BASE)]
                theirs = set().union(*map(private_names_of, bases))
                if both := theirs & private_names(node):
                    shared[node.name] = both
    assert shared == {}


@pytest.mark.long
def test_no_private_name_of_a_library_is_imported() -> None:
    names = [
        f"{getattr(node, 'module', '')}.{alias.name}".lstrip(".")
        for path in MODULES
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    ]
    assert [n for n in names if n.startswith(BASE) and any(map(is_private, n.split(".")))] == []


def test_only_the_image_needs_its_init_process() -> None:
    needed, tools = requirements()
    assert "dumb-init" in set(map(_plain, tools)) - set(map(_plain, needed))


def test_the_client_allows_the_same_versions_as_the_node() -> None:
    of_client = re.findall(r'"(\w+>=[^"]+)"', (ROOT / "client/setup.py").read_text())
    assert len(of_client) == 3
    assert set(of_client) <= set(requirements()[0])
