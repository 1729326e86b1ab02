"""YAML parsing with line numbers and explanations of common syntax errors."""

import json
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

import yaml

from dynamo.config.schema import ConfigError
from dynamo.config.validation import describe_value
from dynamo.config.variables import LEVELS_MAX, VARIABLE, Template, as_template
from dynamo.text.decoding import BadText, decode_text

FILE_BYTES_MAX = 1 << 20
LINES_BACK_MAX = 50

_FLOW_INDICATORS = "{}[],?"
_MASKS = "\uf8f0\uf8f1\uf8f2\uf8f3\uf8f4\uf8f5"
"""The private-use characters that mask YAML flow indicators within `${...}`."""

_SYNTAX_ADVICE = (
    (r"\t", "has a tab; use spaces"),
    (r"[\u00a0\u2000-\u200b\u202f\u3000]", "has non-ASCII whitespace; type its spaces again"),
    (r"[“”„‘’]", 'has curly quotes; use straight ones: "'),
    (r"^```", "is a Markdown code fence; delete it"),
    (r"^(---|\.\.\.)", "begins a second document; give each node a file of its own"),
    (r"\]:[0-9]", 'has an address that begins with [; put it in quotes, e.g. "[::1]:7001"'),
    (r"^\s*(//|;|/\*)", "is not a setting; a comment begins with #"),
    (r"^\s*[\w.]+\s*=", "has an equals sign; write key: value"),
    (r"^\s*-[^-\s]", "has no space after the hyphen; write - value"),
    (r"^\s*[\w.]+:\S", "has no space after the colon; write key: value"),
    (r"^\s*\w+(\s[^:]*|\s\S+:\S+)?$", "has no colon after the key; write key: value"),
    (r'^[^"]*"[^"]*$|^[^\']*\'[^\']*$', "has an unclosed quote; add the closing one"),
    (r"\[[^\]]*$|\{[^}]*$", "may have an unclosed bracket; close it"),
    (r'"[^"]*\\', "has a backslash in double quotes; use single quotes"),
    (r":\s+[!&*@%`|>]", "has a value that begins with a YAML special character; put it in quotes"),
    (r"\{.*: [^,{]*: ", "lacks a comma between two settings; add it"),
    (r"^[^{]*: .*:( |$)", "has a second colon; give each key a line, or put the value in quotes"),
)
"""(pattern, message) pairs for diagnosing a line of invalid YAML."""

_INDENTATION = "does not line up with the lines above; indent all keys of a section equally"


class SettingLocation(NamedTuple):
    """The location and raw values of a key in the file."""

    line: int
    values: tuple[yaml.ScalarNode, ...]
    """The key's value, or the entries of its list. A section has none."""


class _Loader(yaml.SafeLoader):
    """A YAML loader that keeps dates as strings, and returns `Template` for strings with variables.

    The braces in `seeds: [${SEED}]` are masked, because YAML would parse them as a mapping.
    """

    def __init__(self, text: str) -> None:
        self._is_masking = not set(text) & set(_MASKS)
        mask_table = str.maketrans(_FLOW_INDICATORS, _MASKS) if self._is_masking else {}
        super().__init__(VARIABLE.sub(lambda match: match[0].translate(mask_table), text))

    def compose_scalar_node(self, anchor: Any) -> yaml.ScalarNode:
        node = super().compose_scalar_node(anchor)
        if self._is_masking:
            node.value = node.value.translate(str.maketrans(_MASKS, _FLOW_INDICATORS))
        return node


class _Dumper(yaml.SafeDumper):
    """A YAML dumper that single-quotes literal strings that look like variables."""

    def represent_text(self, text: str) -> yaml.Node:
        style = '"' if isinstance(text, Template) else "'" if VARIABLE.search(text) else None
        return self.represent_scalar(_TEXT, str(text), style)


def _construct_text(loader: _Loader, node: Any) -> str:
    text = str(loader.construct_scalar(node))
    return text if node.style == "'" else as_template(text)


_TEXT = "tag:yaml.org,2002:str"
_Loader.add_constructor(_TEXT, _construct_text)
_Loader.add_constructor("tag:yaml.org,2002:timestamp", lambda loader, node: node.value)
_Dumper.add_representer(str, _Dumper.represent_text)
_Dumper.add_representer(Template, _Dumper.represent_text)


def read_text(path: str) -> str:
    """Return the text of a file in UTF-8, or in UTF-16 as Windows writes it."""
    try:
        with open(path, "rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except PermissionError:
        problem = "cannot be read by this user; let the user of the node read it"
        raise ConfigError("", problem) from None
    except OSError as error:
        problem = f"cannot be read ({error.strerror}); give the path of a node's YAML file"
        raise ConfigError("", problem) from None
    if len(content) > FILE_BYTES_MAX:
        raise ConfigError("", f"is larger than {FILE_BYTES_MAX} bytes; give a node's YAML file")
    try:
        return decode_text(content)
    except BadText as error:
        raise ConfigError("", "is not UTF-8; save the file as UTF-8", line=error.line) from None


def parse_yaml(text: str) -> tuple[Mapping[Any, Any], dict[str, SettingLocation]]:
    """Parse YAML into a mapping, and the source location of each dotted key.

    Raise `ConfigError` for invalid YAML, and for duplicate keys, which PyYAML silently accepts.
    """
    keys: dict[str, SettingLocation] = {}
    try:
        root = _Loader(text).get_single_node()
        if root is not None:
            _collect_locations(root, "", keys, LEVELS_MAX)
        values = None if root is None else _Loader("").construct_document(root)
    except yaml.MarkedYAMLError as error:
        raise _explain_syntax(text, error) from None
    except yaml.reader.ReaderError as error:
        problem = f"has the invisible character U+{error.character:04X}; type the line again"
        raise ConfigError("", problem, line=text.count("\n", 0, error.position) + 1) from None
    except ValueError, LookupError, RecursionError:
        problem = "has a value that cannot be read; compare it with conf/node.yaml"
        raise ConfigError("", problem) from None
    if values is None:
        return {}, keys
    if not isinstance(values, dict):
        description = "a list" if isinstance(values, list) else "no keys"
        raise ConfigError("", f"holds {description}; give sections such as listen: and node:")
    return values, keys


def find_key_location(keys: Mapping[str, SettingLocation], key: str) -> SettingLocation | None:
    """Return the location of a possibly mistyped key, or of its section if it is missing."""
    near_matches = (
        location
        for name, location in keys.items()
        if re.match(rf"{re.escape(key)}[:= ]", name)
        or name.encode("unicode_escape") == key.encode()
    )
    section = keys.get(key.rpartition(".")[0])
    return (
        keys.get(key) or next(near_matches, None) or (section and SettingLocation(section.line, ()))
    )


def dump_yaml(values: Mapping[Any, Any]) -> str:
    """Serialize configuration values as YAML; the inverse of `parse_yaml`."""
    return yaml.dump(dict(values), Dumper=_Dumper, sort_keys=False)


def format_value(value: object) -> str:
    """Serialize one value as a line of YAML; the inverse of `parse_yaml_value`."""
    if isinstance(value, Mapping):
        pairs = (f"{format_value(key)}: {format_value(item)}" for key, item in value.items())
        return f"{{{', '.join(pairs)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(format_value, value))}]"
    if isinstance(value, str) and VARIABLE.search(value):
        return "'" + value.replace("'", "''") + "'"
    return json.dumps(value, ensure_ascii=False)


def parse_yaml_value(text: str) -> object:
    """Parse one YAML value. Invalid YAML is returned as a string."""
    try:
        return yaml.load(text, _Loader)
    except yaml.YAMLError, ValueError, LookupError, RecursionError:
        return text


def _collect_locations(
    section: yaml.Node, prefix: str, keys: dict[str, SettingLocation], levels: int
) -> None:
    for key, value in section.value if isinstance(section, yaml.MappingNode) else ():
        if not isinstance(key, yaml.ScalarNode):
            problem = "has a placeholder or brackets in place of a key; write key: value"
            raise ConfigError("", problem, line=key.start_mark.line + 1)
        name = f"{prefix}{key.value}"
        line = key.start_mark.line + 1
        if name in keys:
            # A user who keeps only one of two sections loses the settings of the other.
            advice = "put all its keys under one" if value.id == "mapping" else "keep one"
            problem = f"is given twice, also in line {keys[name].line}; {advice}"
            raise ConfigError(name, problem, line=line)
        entries = value.value if isinstance(value, yaml.SequenceNode) else [value]
        keys[name] = SettingLocation(
            line, tuple(entry for entry in entries if isinstance(entry, yaml.ScalarNode))
        )
        if levels > 1:
            _collect_locations(value, f"{name}.", keys, levels - 1)


def _explain_syntax(text: str, error: yaml.MarkedYAMLError) -> ConfigError:
    """Return the error for the line that most likely has the mistake.

    PyYAML often notices a mistake only in a later line.
    """
    lines = [re.sub(r"(^|\s)#.*", "", line).rstrip() for line in text.splitlines()] or [""]
    marks = [mark.line for mark in (error.problem_mark, error.context_mark) if mark is not None]
    error_line = min(marks[0] if marks else 0, len(lines) - 1)
    previous_lines = [
        n for n in range(max(error_line - LINES_BACK_MAX, 0), error_line) if lines[n]
    ][-1:]
    context_lines = [] if "block" in (error.context or "") else marks[1:]
    for line_index in (*context_lines, error_line, *previous_lines):
        line = lines[min(line_index, len(lines) - 1)]
        for pattern, advice in _SYNTAX_ADVICE:
            if re.search(pattern, line[:1000]):
                return _syntax_error(line, line_index, advice)
    return _syntax_error(lines[error_line], error_line, _INDENTATION)


def _syntax_error(line: str, line_index: int, advice: str) -> ConfigError:
    # Do not echo a line without a key: it may be an entry in a list of secrets.
    is_harmless = re.match(r"\s*\w{1,25}\s*([:= ]|$)", line) and not re.search("secret|token", line)
    label = describe_value(line.strip(" ")) if is_harmless else "this line"
    return ConfigError("", f"{label} {advice}", line=line_index + 1)
