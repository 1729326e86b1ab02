"""Tests that references in docstrings resolve."""

import ast
import importlib
import inspect
import re
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.support.sources import MODULES, ROOT, definitions, name_of

pytestmark = pytest.mark.long


@cache
def docstrings(path: Path) -> list[tuple[str, str]]:
    """Return each docstring of a module, with the name of the thing it describes."""
    return [
        (getattr(node, "name", "the module"), text)
        for node in definitions(path)
        if (text := ast.get_docstring(node))
    ]


def test_names_in_docstrings_exist() -> None:
    """A dotted name can be imported, and a path leads to a file."""
    lost = []
    for path in MODULES:
        for name, text in docstrings(path):
            dotted = re.findall(r"`((?:dynamo|sim)(?:\.\w+)+)`", text)
            files = re.findall(r"\b((?:docs|conf|tests|bench)/[\w/.-]+\.\w+)", text)
            lost += [(name_of(path), name, each) for each in dotted if not exists(each)]
            lost += [(name_of(path), name, file) for file in files if not (ROOT / file).exists()]
    assert lost == []


def exists(dotted: str) -> bool:
    """Return True if a name can be found by importing modules and following attributes."""
    parts = dotted.split(".")
    for length in range(len(parts), 0, -1):
        try:
            found: Any = importlib.import_module(".".join(parts[:length]))
        except ModuleNotFoundError:
            continue
        for part in parts[length:]:
            if not hasattr(found, part):
                return isinstance(found, type) and f"self.{part}" in inspect.getsource(found)
            found = getattr(found, part)
        return True
    return False
