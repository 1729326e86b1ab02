"""The source files of this repository, for tests of their shape."""

import ast
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]
MODULES = sorted(path for top in ("dynamo", "sim") for path in (ROOT / top).rglob("*.py"))
"""The modules of the node, the command and the simulator."""

Definition = ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef

_BLOCKS = ("body", "orelse", "finalbody", "handlers", "cases")
"""The fields of a syntax tree that contain statements."""


def name_of(path: Path) -> str:
    """Return the path of a file from the root of the repository."""
    return str(path.relative_to(ROOT))


@cache
def tree_of(path: Path) -> ast.Module:
    """Return the syntax tree of a module."""
    return ast.parse(path.read_text(encoding="utf-8"))


@cache
def definitions(path: Path) -> tuple[Definition, ...]:
    """Return a module and all classes and functions in it.

    Only statements can define something, so expressions are skipped. They are most of a tree.
    """
    found: list[Definition] = []
    left: list[ast.AST] = [tree_of(path)]
    for node in left:
        if isinstance(node, Definition):
            found.append(node)
        for block in _BLOCKS:
            left += getattr(node, block, ())
    return tuple(found)


def read_table(page: Path, heading: str) -> list[list[str]]:
    """Return the cells of the table under a heading of a page, without the table's head."""
    part = page.read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    table = [line for line in part.splitlines() if line.startswith("| ")]
    return [[cell.strip() for cell in line.strip("|").split(" | ")] for line in table[2:]]
