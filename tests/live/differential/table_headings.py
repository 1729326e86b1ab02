"""Reads the headings of the command's tables from the source of one build.

Many tables and columns appear only in rare states of a cluster, so a script would miss some.
"""

import ast
from pathlib import Path

Headings = tuple[str, ...]

_PRINTER = "print_table"


class UnreadableTable(Exception):
    """A table would escape the comparison."""


def read_tables(code: Path) -> dict[str, Headings]:
    """Return all headings of each table, by its file and line. Optional ones are in brackets."""
    tables = {}
    for path in sorted(code.glob("dynamo/**/*.py")):
        source = path.read_text(encoding="utf-8")
        if _PRINTER in source:
            tables |= _Module(str(path.relative_to(code)), source).read_tables()
    return tables


def find_changed_tables(old: dict[str, Headings], new: dict[str, Headings]) -> list[str]:
    """Describe each old table with whose headings no new one begins. Its code may have moved."""
    unmatched = list(new.values())
    changed = []
    # Wide tables choose first, because a narrow one may begin with the same headings.
    for place, headings in sorted(old.items(), key=lambda table: -len(table[1])):
        if successors := [each for each in unmatched if _begins_with(each, headings)]:
            unmatched.remove(successors[0])
        else:
            changed.append(f"{place} had {', '.join(headings)}. Add columns only at the end.")
    return changed


def _begins_with(new: Headings, old: Headings) -> bool:
    """An optional column may become permanent, because scripts had to expect it in its place."""
    pairs = zip(old, new, strict=False)
    return len(new) >= len(old) and all(was in (now, f"[{now}]") for was, now in pairs)


class _Module:
    def __init__(self, path: str, source: str) -> None:
        self._path = path
        self._tree = ast.parse(source)
        self._parents = {
            child: node for node in ast.walk(self._tree) for child in ast.iter_child_nodes(node)
        }

    def read_tables(self) -> dict[str, Headings]:
        return {
            f"{self._path}:{call.lineno}": self._read_headings(call.args[0])
            for call in self._find_calls(_PRINTER)
        }

    def _find_calls(self, function: str) -> list[ast.Call]:
        """Return the calls of a function, which must not be renamed or passed on."""
        calls = []
        for node, parent in self._parents.items():
            match node:
                case ast.alias(name, asname) if name == function and asname:
                    raise self._unreadable_error(node)
                case ast.Name(name) | ast.Attribute(attr=name) if name == function:
                    if not (isinstance(parent, ast.Call) and parent.func is node and parent.args):
                        raise self._unreadable_error(node)
                    calls.append(parent)
        return calls

    def _read_headings(self, node: ast.expr, *, of_values: bool = False) -> Headings:
        """Evaluate an expression. A dictionary stands for its keys, unless `of_values` is set."""

        def read(*parts: ast.expr) -> Headings:
            return sum((self._read_headings(part, of_values=of_values) for part in parts), ())

        match node:
            case ast.Constant(str(heading)):
                return (heading,)
            case ast.Subscript(ast.Name("bucket"), ast.Constant("name")) | ast.Attribute(
                ast.Name("bucket"), "name"
            ):
                return ("the bucket's name",)
            case ast.Tuple(items) | ast.List(items) | ast.Call(ast.Name("tuple"), items):
                return read(*items)
            case ast.Starred(items):
                return read(items)
            case ast.Dict(keys, values):
                return read(*values) if of_values else read(*keys)
            case ast.Call(ast.Attribute(dictionary, "values")):
                return self._read_headings(dictionary, of_values=True)
            case ast.BinOp(left, ast.Add() | ast.BitOr(), right):
                return read(left, right)
            case ast.BinOp(items, ast.Mult()):
                return _mark_optional(read(items))
            case ast.IfExp(_, body, orelse):
                narrow, wide = sorted((read(body), read(orelse)), key=len)
                if wide[: len(narrow)] == narrow:
                    return narrow + _mark_optional(wide[len(narrow) :])
            case ast.Name():
                return read(self._find_value(node))
        raise self._unreadable_error(node)

    def _find_value(self, name: ast.Name) -> ast.expr:
        """Return the only value of a variable, parameter or constant."""
        scope: ast.AST = name
        while not isinstance(scope, ast.FunctionDef | ast.Module):
            scope = self._parents[scope]
        values = self._list_assigned_values(name, scope)
        if isinstance(scope, ast.FunctionDef):
            for index, parameter in enumerate(scope.args.args):
                if parameter.arg == name.id:
                    values += [call.args[index] for call in self._find_calls(scope.name)]
        values = values or self._list_assigned_values(name, self._tree)
        if len(values) != 1:
            raise self._unreadable_error(name)
        return values[0]

    def _list_assigned_values(self, name: ast.Name, scope: ast.AST) -> list[ast.expr]:
        """Return what a scope assigns to a name. It must not change the value in place."""
        values = []
        for node in ast.walk(scope):
            if isinstance(node, ast.Name) and node.id == name.id:
                match node.ctx, self._parents[node]:
                    case ast.Store(), ast.Assign(value=value) | ast.AnnAssign(value=value):
                        values.append(value)
                    case _, ast.Attribute(attr="values" | "items"):
                        pass
                    case (ast.Store(), _) | (_, ast.Attribute() | ast.Subscript()):
                        raise self._unreadable_error(node)
        return values

    def _unreadable_error(self, node: ast.expr | ast.alias) -> UnreadableTable:
        return UnreadableTable(
            f"{self._path}:{node.lineno}: the headings behind `{ast.unparse(node)}` are unknown. "
            f"Call {_PRINTER} directly, with a tuple of strings."
        )


def _mark_optional(headings: Headings) -> Headings:
    return tuple(f"[{heading}]" for heading in headings)
