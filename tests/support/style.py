"""The style rules that ruff lacks. `make lint` runs this."""

import ast
import gc
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support.sources import MODULES, ROOT, definitions, name_of, read_table, tree_of

PYTHON = sorted([*MODULES, *(ROOT / "tests").rglob("*.py"), *(ROOT / "bench").rglob("*.py")])
FUNCTION_LINES_MAX = 50
"""A function's docstring does not count."""
BANNED_WORDS = ("inline" + "Callbacks", "TO" + "DO", "FIX" + "ME")
WAITS = ROOT / "docs/internals/kernel/waits.md"
WAITS_COLUMNS = {"Waits between tasks": 5, "Waits for members that are down": 4}


def check_module(path: Path) -> Iterator[str]:
    """Yield what is too long in a module, or missing."""
    if not ast.get_docstring(tree_of(path)):
        yield "the module has no docstring"
    for function in definitions(path):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        lines = (function.end_lineno or 0) - function.lineno + 1
        if ast.get_docstring(function, clean=False):
            lines -= (function.body[0].end_lineno or 0) - function.body[0].lineno + 1
        if lines > FUNCTION_LINES_MAX:
            yield f"{function.name} has {lines} lines, and the limit is {FUNCTION_LINES_MAX}"


def find_violations() -> Iterator[str]:
    for path in MODULES:
        yield from (f"{name_of(path)}: {violation}" for violation in check_module(path))
    for path in PYTHON:
        text = path.read_text(encoding="utf-8")
        yield from (f"{name_of(path)}: {word} is banned" for word in BANNED_WORDS if word in text)
    for heading, columns in WAITS_COLUMNS.items():
        for row in read_table(WAITS, heading):
            if len(row) != columns or not all(row):
                yield f"{name_of(WAITS)}: a row of {row[0]} needs {columns} filled cells"


if __name__ == "__main__":
    gc.disable()  # The syntax trees live until the end.
    sys.exit("\n".join(find_violations()) or 0)
