"""Values that are valid, but most likely not what their author meant.

A new node refuses them. A node with data has run with them before, and its data may lie under the
mistyped name. So it starts as it did, and its log warns. Single quotes in the file say that a
value is meant as it stands.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress

import yaml

from dynamo.config.environment import given_variables
from dynamo.config.schema import Config, ConfigError
from dynamo.config.validation import RULES, is_secret, is_text, shown
from dynamo.config.yaml_text import Written

_OF_TEXTS = (
    (r"^[“”„‘’«»]|[“”‘’«»]$", "has curly quotes, which become part of it; leave them out"),
    (r"^\s|\s$|[\u200b\ufeff]", "has an invisible character; type it again"),
    (r"\$\{\w+.*\}|^\$[A-Z_]+(/|$)", "has a variable, which is not expanded; write its value"),
    (r"^<.*>$", "is a placeholder; write the real value"),
)
_OF_NAMES = (
    (r"^~/", "has a ~, which is not expanded; write the whole path"),
    (r"[,;]$", "ends with a comma or a semicolon, which becomes part of it; leave it out"),
    (r"\S#\s", "has a comment, which becomes part of it; put a space before the #"),
)
_OF_OPTIONAL = ((r"(?i)^(none|nil|null)$", "is taken as that word; for none, leave the key out"),)
_OF_VARIABLES = ((r"""^(["']).*\1$""", "has quotes, which become part of it; leave them out"),)


def find_doubts(
    config: Config, keys: Mapping[str, Written], environ: Mapping[str, str]
) -> Iterator[ConfigError]:
    """Yield an error for each doubtful value among the `keys` of the file and in `environ`."""
    variables = given_variables(environ)
    for variable, key in variables.items():
        if problem := _doubt_text(key, environ[variable], _OF_VARIABLES):
            yield ConfigError(key, problem)
    for key, written in keys.items():
        if key not in RULES or key in variables.values():
            continue
        for value in written.values:
            if problem := _doubt_written(key, value):
                yield ConfigError(key, problem)
    yield from _doubt_files(config)


def _doubt_written(key: str, value: yaml.ScalarNode) -> str:
    """Return what is doubtful about a value in the file, or ""."""
    start, end, kind = value.start_mark, value.end_mark, value.tag.rpartition(":")[2]
    if key == "node.data_dir" and kind == "str" and not value.value:
        return "is empty, which means the folder of this file; name a folder"
    if kind == "null":
        rest = (start.buffer or "")[start.pointer : start.pointer + 80]
        is_lost = is_secret(key) and re.match(r" #[^\s#]|&", rest)
        return "begins with # or &, so YAML reads no value; put it in quotes" if is_lost else ""
    if value.style not in (None, '"'):
        return ""
    if value.style is None and end.line > start.line:
        return f"goes on in line {end.line + 1}; write key: value there"
    if kind == "int" and re.fullmatch(r"0+[1-7][0-7]+", value.value):
        return f"{value.value} is read as {int(value.value, 8)}; leave out the first 0"
    problem = _doubt_text(key, value.value, ())
    return problem and f"{problem}. If you mean it, put it in 'single quotes'"


def _doubt_text(key: str, text: str, more: tuple[tuple[str, str], ...]) -> str:
    """Return what is doubtful about the value of a key, or ""."""
    if not is_text(key):
        return ""
    rules = [*more, *_OF_TEXTS]
    if not is_secret(key):
        rules += _OF_NAMES
    if key not in ("node.zone", "cluster.name"):
        rules += _OF_OPTIONAL
    told = "the value" if is_secret(key) else shown(text)
    return next((f"{told} {advice}" for rule, advice in rules if re.search(rule, text)), "")


def _doubt_files(config: Config) -> Iterator[ConfigError]:
    for key in ("secret_file", "admin_token_file", "metrics_token_file"):
        path = getattr(config.cluster, key)
        with suppress(OSError):
            if path is not None and path.is_file() and path.read_bytes()[:3] == codecs.BOM_UTF8:
                yield ConfigError(
                    f"cluster.{key}",
                    f"{path} begins with a byte order mark, which becomes part of the secret; save "
                    "it as UTF-8 without BOM",
                )
