"""Generates mutants with mutmut's operators.

`mutmut run` itself skips decorated functions, and many of the rules are properties.
"""

from __future__ import annotations

import ast
import difflib
import gc
import importlib
import inspect
from collections import Counter
from collections.abc import Iterator
from types import FunctionType
from typing import NamedTuple

import libcst as cst
from mutmut.mutation.mutators import mutation_operators

SKIPPED_OPERATORS = ("string.lower", "string.upper")
"""`string.wrap` changes the same strings."""


class Mutant(NamedTuple):
    function: FunctionType
    change: str
    """The changed lines, which identify the mutant within its function."""

    source: str

    def apply(self) -> None:
        """Change the function in place, so that all references to it see the bug."""
        defined = {}
        holder = ast.parse("class Holder: pass")  # `super()` compiles correctly only in a class.
        holder.body[0].body = ast.parse(self.source).body
        exec(compile(holder, "<mutant>", "exec"), self.function.__globals__, defined)
        mutated = vars(defined["Holder"])[self.function.__name__]
        for name in ("__code__", "__defaults__", "__kwdefaults__"):
            setattr(self.function, name, getattr(mutated, name))


def generate_mutants(module_name: str) -> Iterator[Mutant]:
    module = importlib.import_module(module_name)
    functions = {
        each.__code__.co_qualname: each
        for each in gc.get_objects()
        if type(each) is FunctionType and each.__code__.co_filename == module.__file__
    }
    tree = cst.parse_module(inspect.getsource(module))
    for name, definition in _list_functions(tree):
        original = tree.code_for_node(definition)
        seen = Counter[str]()
        for source in dict.fromkeys(map(tree.code_for_node, _mutate(definition, definition))):
            if change := _describe_change(original, source):
                seen[change] += 1
                suffix = f" #{seen[change]}" if seen[change] > 1 else ""
                yield Mutant(functions[name], change + suffix, source)


def _list_functions(block, prefix: str = "") -> Iterator[tuple[str, cst.FunctionDef]]:
    for node in block.body:
        if isinstance(node, cst.ClassDef):
            yield from _list_functions(node.body, f"{prefix}{node.name.value}.")
        elif isinstance(node, cst.FunctionDef):
            yield prefix + node.name.value, node.with_changes(decorators=())


def _mutate(definition: cst.FunctionDef, node: cst.CSTNode) -> Iterator[cst.CSTNode]:
    is_prose = isinstance(node, cst.SimpleString) and " " in node.value
    if is_prose or isinstance(node, cst.Annotation):
        return
    for kind, name, operator in mutation_operators:
        if isinstance(node, kind) and name not in SKIPPED_OPERATORS:
            yield from (definition.deep_replace(node, mutated) for mutated in operator(node))
    for child in node.children:
        yield from _mutate(definition, child)


def _describe_change(original: str, mutated: str) -> str:
    lines = list(difflib.unified_diff(original.splitlines(), mutated.splitlines(), n=0))[2:]
    added = [line[1:].strip() for line in lines if line.startswith("+")]
    removed = [f"- {line[1:].strip()}" for line in lines if line.startswith("-")]
    return " ".join(added or removed)
