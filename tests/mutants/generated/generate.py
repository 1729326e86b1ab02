"""Generates mutants with mutmut's operators.

`mutmut run` itself skips decorated functions, and many of the rules are properties.
"""

import ast
import dataclasses
import gc
import importlib
import inspect
import re
import textwrap
from collections import Counter
from collections.abc import Iterator
from types import FunctionType
from typing import NamedTuple

import libcst as cst
from mutmut.mutation.mutators import mutation_operators

from tests.mutants.generated.catalog import list_functions
from tests.mutants.generated.changes import describe_change, find_difference

SKIPPED_OPERATORS = ("string.lower", "string.upper")
"""`string.wrap` changes the same strings."""

LOG_CALL = re.compile(r"(.*[._])?log\.\w+")
_code_of = cst.Module([]).code_for_node


class Mutant(NamedTuple):
    function: FunctionType
    name: str
    """The function and its changed lines, which identify the mutant within its module."""

    source: str
    lines: range
    """The changed statement. Only a test that runs one of these lines can catch the mutant."""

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
        for each in gc.get_referrers(vars(module))
        if type(each) is FunctionType and each.__code__.co_filename == module.__file__
    }
    text = inspect.getsource(module)
    for qualified_name, node in list_functions(ast.parse(text)):
        original = textwrap.dedent("\n".join(text.splitlines()[node.lineno - 1 : node.end_lineno]))
        old = original.splitlines()
        seen = Counter[str]()
        for source in dict.fromkeys(map(_code_of, _mutate(cst.parse_statement(original)))):
            new = source.splitlines()
            removed, added = find_difference(old, new)
            change = describe_change("\n".join(old[removed]), "\n".join(new[added]))
            seen[change] += 1
            name = f"{qualified_name}: {change}" + (f" #{seen[change]}" * (seen[change] > 1))
            lines = _find_statement(node, node.lineno + removed.start)
            yield Mutant(functions[qualified_name], name, source, lines)


def _find_statement(function: ast.stmt, line: int) -> range:
    statements = (node for node in ast.walk(function) if isinstance(node, ast.stmt))
    spans = (range(node.lineno, node.end_lineno + 1) for node in statements)
    return min((span for span in spans if line in span), key=len)


def _mutate(node: cst.CSTNode) -> Iterator[cst.CSTNode]:
    """Yield the copies of `node` that have one change."""
    if _is_exempt(node):
        return
    for kind, name, operator in mutation_operators:
        if isinstance(node, kind) and name not in SKIPPED_OPERATORS:
            yield from (each for each in operator(node) if not _is_pointless(node, each))
    for field in dataclasses.fields(node):
        value = getattr(node, field.name)
        if isinstance(value, cst.CSTNode):
            yield from (node.with_changes(**{field.name: each}) for each in _mutate(value))
        elif isinstance(value, list | tuple):
            for index, child in enumerate(value):
                for each in _mutate(child):
                    children = [*value[:index], each, *value[index + 1 :]]
                    yield node.with_changes(**{field.name: children})


def _is_exempt(node: cst.CSTNode) -> bool:
    """Tell whether `node` is a log line, a message, the content of an error, or has no effect."""
    match node:
        case cst.Call(func=cst.Attribute() as function):
            return LOG_CALL.fullmatch(_code_of(function)) is not None
        case cst.Arg(keyword=cst.Name("strict"), value=cst.Name("True")):
            return True  # It asserts what the lengths of `zip`'s arguments are.
        case cst.Raise() | cst.Annotation() | cst.BaseParenthesizableWhitespace():
            return True
    return _is_prose(node)


def _is_prose(node: cst.CSTNode) -> bool:
    """Tell whether `node` is a string with a space beside a word."""
    match node:
        case cst.SimpleString(value=text) | cst.FormattedStringText(value=text):
            return re.search(r"[a-z] | [a-z]", text) is not None
        case cst.FormattedString() | cst.ConcatenatedString():
            return any(map(_is_prose, node.children))
    return False


def _is_pointless(node: cst.CSTNode, mutated: cst.CSTNode) -> bool:
    """Tell whether a mutant changes only a message, or tests nothing that another does not."""
    if isinstance(node, cst.Assign | cst.AnnAssign):
        return _is_boolean(node.value)
    if not isinstance(node, cst.Call):
        return False
    kept = {id(argument) for argument in mutated.args}
    for index, argument in enumerate(node.args):
        if id(argument) in kept or mutated.func is not node.func:
            continue
        if _is_exempt(argument) or _is_prose(argument.value):
            return True
        if len(mutated.args) == len(node.args):
            return _is_boolean(argument.value)
        shifts_others = any(later.keyword is None for later in node.args[index + 1 :])
        return shifts_others and _code_of(node.func) not in ("min", "max")
    return False


def _is_boolean(node: cst.CSTNode | None) -> bool:
    """Another operator negates such a constant, so that None in its place adds nothing."""
    return isinstance(node, cst.Name) and node.value in ("True", "False")
