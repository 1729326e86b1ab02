"""Reads the areas' TOML files. It does not need mutmut, so the first tier can check them."""

import ast
from collections.abc import Iterator
from pathlib import Path

import msgspec

from tests.mutants.generated.changes import can_apply
from tests.support.sources import ROOT


class Entry(msgspec.Struct, forbid_unknown_fields=True):
    tests: list[str]
    """Folders, files or functions of the first tier."""

    gate: bool = False
    """Whether a survivor fails the run."""

    functions: list[str] = []
    """If any are named, only these are mutated."""

    reported: list[str] = []
    """The functions of a gated module that decide nothing, such as those that word a message."""

    equivalent: dict[str, list[str]] = {}
    """The mutants that change no result, by the reason."""

    def list_equivalents(self) -> list[str]:
        return [name for names in self.equivalent.values() for name in names]


def read_areas() -> dict[str, dict[str, Entry]]:
    """Return the entry of each module, by area."""
    return {
        path.stem: msgspec.toml.decode(path.read_bytes(), type=dict[str, Entry])
        for path in sorted(Path(__file__).parent.glob("*.toml"))
    }


def list_functions(
    block: ast.Module | ast.ClassDef, prefix: str = ""
) -> Iterator[tuple[str, ast.FunctionDef | ast.AsyncFunctionDef]]:
    """Yield the functions and methods with their qualified names."""
    for node in block.body:
        if isinstance(node, ast.ClassDef):
            yield from list_functions(node, f"{prefix}{node.name}.")
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield prefix + node.name, node


def find_stale_parts(module: str, entry: Entry, root: Path = ROOT) -> Iterator[str]:
    """Yield a message for each part of an entry that names something which does not exist."""
    path = root / f"{module.replace('.', '/')}.py"
    if not path.exists():
        yield f"There is no module {module}."
        return
    for test in entry.tests:
        file, _, function = test.partition("::")
        if not (root / file).exists() or (
            function and f"def {function}(" not in (root / file).read_text()
        ):
            yield f"There is no test {test}."
    lines = path.read_text().splitlines()
    sources = {
        name: "\n".join(lines[node.lineno - 1 : node.end_lineno])
        for name, node in list_functions(ast.parse("\n".join(lines)))
    }
    short_names = {name.rpartition(".")[2] for name in sources}
    for function in (*entry.functions, *entry.reported):
        if function not in short_names:
            yield f"{module} has no function {function}."
    for name in entry.list_equivalents():
        function, _, change = name.partition(": ")
        if not can_apply(change, sources.get(function, "")):
            yield f"{module} does not have the line of this equivalent mutant: {name}"
