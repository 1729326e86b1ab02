"""Parses YAML into values that know their lines.

Only JSON's literals have a type. `no`, `2012-10-17` and `007` stay text, and each setting reads its
own. No error quotes the file, where a user may have put a secret.
"""

import json
import re
from collections.abc import Collection, Iterator
from difflib import get_close_matches
from typing import Any

import attrs
import yaml

VALUES_MAX = 1_000_000
TEXT_BYTES_MAX = 32 * 1024 * 1024
"""These limit the expansion of aliases."""

_COMMENT = re.compile(r"[ \t]+#\S")
_COMMENT_ADVICE = "YAML takes # as the start of a comment, so a value with it needs quotes."

_LITERAL = re.compile("true|false|null|0|-?[1-9][0-9]{0,18}")
_VARIABLE = re.compile(r"\$\{[A-Za-z_]\w*(\}|:?[-?])")
"""Matches a variable of a shell, but not one of a policy, such as `${aws:username}`."""

_SYNTAX_ADVICE = (
    (r"\t", "This line has a tab. Use spaces."),
    (r"[\u00a0\u2000-\u200b\u202f\u3000]", "This line has a non-ASCII space. Type it again."),
    (r"[“”„‘’]", 'This line has curly quotes. Use straight ones: "'),
    (r"[\s\[,]\*", "A value that begins with * needs quotes, or an anchor (&) further up."),
    (r"^```", "This line is a Markdown code fence. Delete it."),
    (r"[\[{][^\"']*\$\{", "In brackets, a value with ${…} needs quotes."),
    (r"[\[{][^\"'\]}]*\s#\S", _COMMENT_ADVICE),
)


class FileError(Exception):
    """A mistake in the file."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


@attrs.frozen
class Value:
    """A mapping, a list or a scalar. In a mapping, it has the name and the line of its key."""

    name: str
    line: int
    content: dict[str, Value] | list[Value] | str = attrs.field(repr=False)
    is_quoted: bool = False

    is_commented_out: bool = False
    """True if a comment such as `#recycle/` stands in place of the value."""

    def error(self, message: str) -> FileError:
        advice = f" {_COMMENT_ADVICE}" if self.is_commented_out else ""
        return FileError(self.line, message + advice)

    @property
    def is_blank(self) -> bool:
        return self.content in ("", "null", "~") and not self.is_quoted

    def text(self) -> str:
        if not isinstance(self.content, str) or self.is_blank:
            raise self.error(f"{self.name} needs a single value.")
        return self.content

    def items(self) -> list[Value]:
        """Return the items of a list. A single value counts as a list of one."""
        return self.content if isinstance(self.content, list) else [self]

    def fields(self, known_names: Collection[str] | None = None) -> dict[str, Value]:
        """Return the entries of a mapping, and reject those that are not in `known_names`."""
        if not isinstance(self.content, dict):
            if self.is_blank:
                return {}
            raise self.error("Entries of the form `name: value` are expected here.")
        for name, value in self.content.items():
            if known_names is not None and name not in known_names:
                label = name if re.fullmatch("[A-Za-z_-]{1,20}", name) else "This"
                choices = get_close_matches(name, known_names, 2) or known_names
                raise value.error(f"{label} is not a setting here. Use {', '.join(choices)}.")
        return self.content

    def as_json(self) -> Any:
        if isinstance(self.content, dict):
            return {name: value.as_json() for name, value in self.content.items()}
        if isinstance(self.content, list):
            return [value.as_json() for value in self.content]
        is_literal = not self.is_quoted and _LITERAL.fullmatch(self.content)
        return None if self.is_blank else json.loads(self.content) if is_literal else self.content

    def walk(self) -> Iterator[Value]:
        """Yield this value and all within it, each after its children."""
        if not isinstance(self.content, str):
            children = self.content.values() if isinstance(self.content, dict) else self.content
            for child in children:
                yield from child.walk()
        yield self


@attrs.define
class _Budget:
    """Counts what a document has when its aliases are expanded."""

    value_count: int = 0
    text_bytes: int = 0

    def spend(self, line: int, *, value_count: int = 0, text: str = "") -> None:
        self.value_count += value_count
        self.text_bytes += len(text.encode())
        if self.value_count > VALUES_MAX:
            raise FileError(line, f"The file has more than {VALUES_MAX:,} values. Split it.")
        if self.text_bytes > TEXT_BYTES_MAX:
            size = f"more than {TEXT_BYTES_MAX:,} bytes"
            raise FileError(line, f"With its aliases expanded, the file has {size}. Split it.")


def parse_tree(text: str) -> Value:
    """Parse a YAML document, with its aliases and merge keys resolved. Raises `FileError`."""
    try:
        root = yaml.compose(text, yaml.BaseLoader)
        return _convert(root, "", 1, _Budget()) if root else Value("", 1, "")
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line if error.problem_mark else 0
        if error.context_mark and (error.problem_mark or error.context_mark).index >= len(text):
            line = error.context_mark.line  # A quote or a bracket was never closed.
        if "single document" in (error.context or ""):
            raise FileError(line + 1, "A second document begins here. Join the two.") from None
        lines = text.rstrip().split("\n")
        line = min(line, len(lines) - 1)
        raise _explain_syntax(lines, line) from None
    except yaml.reader.ReaderError as error:
        message = f"This line has the invisible character U+{error.character:04X}. Type it again."
        raise FileError(text.count("\n", 0, error.position) + 1, message) from None
    except RecursionError, ValueError, OverflowError:
        message = "The file is nested too deeply, has a circular alias, or has an invalid escape."
        raise FileError(1, message) from None


def _explain_syntax(lines: list[str], error_index: int) -> FileError:
    """Name the likely cause. YAML often notices a mistake only in the next line."""
    for index in (error_index, max(error_index - 1, 0)):
        for pattern, advice in _SYNTAX_ADVICE:
            if re.search(pattern, lines[index][:1000]):
                return FileError(index + 1, advice)
    advice = "Check indentation, colons, quotes and brackets, also above."
    return FileError(error_index + 1, f"This is not valid YAML. {advice}")


def _convert(node: yaml.Node, name: str, line: int, budget: _Budget) -> Value:
    budget.spend(line, value_count=1)
    if node.tag.rpartition(":")[2] not in ("str", "seq", "map"):
        raise FileError(line, "A value that begins with ! needs quotes.")
    if isinstance(node, yaml.ScalarNode):
        budget.spend(line, text=(text := _read_scalar(node)))
        end = node.end_mark
        is_commented_out = not (text or node.style) and _COMMENT.match(
            end.buffer or "", end.pointer or 0
        )
        return Value(name, line, text, bool(node.style), bool(is_commented_out))
    if isinstance(node, yaml.SequenceNode):
        items = [_convert(item, name, item.start_mark.line + 1, budget) for item in node.value]
        return Value(name, line, items)
    fields: dict[str, Value] = {}
    for key, child in node.value:
        key_name = _read_scalar(key)
        budget.spend(line, text=key_name)
        value = _convert(child, key_name, key.start_mark.line + 1, budget)
        if key_name in fields:
            raise value.error(f"This key is a duplicate of line {fields[key_name].line}. Keep one.")
        fields[key_name] = value
    for base in fields.pop("<<").items() if "<<" in fields else ():
        fields = base.fields() | fields
    return Value(name, line, fields)


def _read_scalar(node: yaml.Node) -> str:
    line = node.start_mark.line + 1
    if not isinstance(node.value, str):
        raise FileError(line, "This line has brackets in place of a name.")
    if _VARIABLE.search(node.value):
        raise FileError(line, "Variables are not expanded. For a secret, write secret_env: NAME.")
    # JSON escapes some characters as surrogate pairs, which YAML does not join.
    return node.value.encode("utf-16", "surrogatepass").decode("utf-16")
