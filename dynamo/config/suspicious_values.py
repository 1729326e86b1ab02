"""Detects configuration values that are valid but probably typos.

They cause a warning, because a node's data or cluster may depend on the mistyped value. Only a new
cluster rejects those that would weaken a secret or misplace data. Single quotes in the file mark a
value as intentional. A comment in a variable is always rejected by a new node, unless its running
cluster may share the value.
"""

import re
import unicodedata
from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any

import yaml

from dynamo.config import webhooks
from dynamo.config.environment import SECRETS, find_overrides, is_taken_literally
from dynamo.config.schema import Config, ConfigError
from dynamo.config.validation import (
    RULES,
    UNEXPANDED_VARIABLE,
    describe_value,
    is_file,
    is_secret,
    is_text_setting,
)
from dynamo.config.variables import VARIABLE, Template, as_template, expand_text, find_templates
from dynamo.config.yaml_text import SettingLocation
from dynamo.text.decoding import has_unexpanded_variable
from dynamo.text.quantities import AmbiguousPoint, refuse_ambiguous_retention

_TEXT_TYPOS = (
    (r"^[“”„‘’«»]|[“”‘’«»]$", "has curly quotes, which become part of it; leave them out"),
    (r"^\s|\s$|[\u200b\ufeff]", "has an invisible character; type it again"),
    (r"^<.*>$", "is a placeholder; write the real value"),
)
_NAME_TYPOS = (
    (r"^~/", "has a ~, which is not expanded; write the whole path"),
    (r"[,;]$", "ends with a comma or a semicolon, which becomes part of it; leave it out"),
    (r"\S#\s", "has a comment, which becomes part of it; put a space before the #"),
)
_OPTIONAL_TYPOS = (
    (r"(?i)^(none|nil|null)$", "is read as literal text; for no value, omit the key"),
)
_VARIABLE_TYPOS = ((r"""^(["']).*\1$""", "has quotes, which become part of it; leave them out"),)

_COMMENT = re.compile(r"^#\s|\s#")
"""Environment files of systemd and Docker have comments only at the start of a line."""

_COMMENT_IN_SECRET = re.compile(r"(^|\s)#\s")
"""A passphrase may well have a word that begins with #."""

_RETENTIONS = (("limits", "deleted_bucket_grace"), ("events", "keep_seconds"))
"""The (section, key) of each retention setting, where a typo could delete data early."""


def find_suspicious_values(
    config: Config,
    values: Mapping[Any, Any],
    keys: Mapping[str, SettingLocation],
    environ: Mapping[str, str],
) -> Iterator[ConfigError]:
    """Yield an error for each suspicious value in the file's `keys` or in `environ`.

    `values` is the merged configuration before variable expansion.
    """
    variables = find_overrides(environ).items()
    texts = {
        key: ""
        if name == SECRETS or not is_taken_literally(key)
        else as_template(str(environ[name]))
        for name, key in variables
    }
    texts.update(find_templates(values))
    for key, text in texts.items():
        if key not in config.verbatim and not (is_file(key) and text == "null"):
            expanded_text = expand_text(key, text, environ) if isinstance(text, Template) else text
            if problem := _find_string_typo(key, expanded_text, _VARIABLE_TYPOS):
                yield ConfigError(key, problem)
    for key, location in keys.items():
        is_replaced = key in texts or key.removesuffix("_file") in texts
        if not is_replaced and (key in RULES or is_secret(key)):
            for value in location.values:
                if problem := _find_scalar_typo(config, key, value):
                    yield ConfigError(key, problem)


def find_comments(
    config: Config, values: Mapping[Any, Any], environ: Mapping[str, str]
) -> Iterator[ConfigError]:
    """Yield an error for each setting that a variable has given a comment along with its value."""
    variables = {
        key: [name]
        for name, key in find_overrides(environ).items()
        if name != SECRETS and key != webhooks.SECTION  # These are YAML, which drops comments.
    }
    for key, text in find_templates(values):
        if key not in config.verbatim:
            variables.setdefault(key, []).extend(name for name, _ in VARIABLE.findall(text))
    for key, names in variables.items():
        comment = _COMMENT_IN_SECRET if is_secret(key) else _COMMENT
        if any(comment.search(environ.get(name, "")) for name in names):
            yield ConfigError(
                key,
                "has a comment, which an environment file makes part of the value; move it to a "
                "line of its own. If you mean the #, write the value in the configuration file, in "
                "'single quotes'",
            )


def is_harmful_typo(typo: ConfigError) -> bool:
    """Return True if a typo could make a secret guessable, or put data in the wrong directory."""
    return is_secret(typo.key) or typo.key in ("node.data_dir", "node.disks", "node.metadata_dir")


def find_ambiguous_values(
    config: Config, values: Mapping[Any, Any], environ: Mapping[str, str]
) -> Iterator[ConfigError]:
    """Yield a warning for each value that has another meaning in similar programs."""
    for bucket in config.bootstrap.buckets:
        if ":" in bucket:  # Some MinIO container images accept NAME:POLICY.
            problem = (
                f"{describe_value(bucket)} creates a private bucket with a colon in its name, "
                "because NAME:POLICY is not supported; if you meant a policy, remove the "
                "suffix"
            )
            yield ConfigError("bootstrap.buckets", problem)
    for section, name in _RETENTIONS:
        key = f"{section}.{name}"
        value = (values.get(section) or {}).get(name)
        if isinstance(value, str):
            text = expand_text(key, value, environ) if isinstance(value, Template) else value
            try:
                refuse_ambiguous_retention(text)
            except AmbiguousPoint as error:
                yield ConfigError(key, f"{describe_value(text)} is read as a fraction, but {error}")
            except ValueError as error:
                problem = f"{describe_value(text)} deletes data after minutes, but {error}"
                yield ConfigError(key, problem)


def _find_scalar_typo(config: Config, key: str, value: yaml.ScalarNode) -> str:
    """Return why a YAML scalar looks like a typo, or ""."""
    start = value.start_mark
    end = value.end_mark
    yaml_type = value.tag.rpartition(":")[2]
    if key == "node.data_dir" and yaml_type == "str" and not value.value:
        return "is empty, which means the directory of this file; name a directory"
    if yaml_type == "null":
        following_text = (start.buffer or "")[start.pointer :][:80]
        is_lost = is_secret(key) and re.match(r" #[^\s#]|&", following_text)
        return "begins with # or &, so YAML reads no value; put it in quotes" if is_lost else ""
    if value.style not in (None, '"'):
        return ""
    if value.style is None and end.line > start.line:
        return f"continues on line {end.line + 1}; write key: value there"
    if yaml_type == "int" and re.fullmatch(r"0+[1-7][0-7]+", value.value):
        return f"{value.value} is read as {int(value.value, 8)}; leave out the first 0"
    is_thousands = re.fullmatch(r"[1-9][0-9]{0,2}\.000", value.value) and key in RULES
    if is_thousands and isinstance(attrgetter(key)(config), int):
        return f"{value.value} is read as {value.value[:-4]}; leave out the dot"
    problem = _find_string_typo(key, value.value, ())
    return problem and f"{problem}. If you mean it, put it in 'single quotes'"


def _find_string_typo(key: str, text: str, extra_rules: tuple[tuple[str, str], ...]) -> str:
    """Return why a string value looks like a typo, or ""."""
    if not is_text_setting(key):
        return ""
    rules = [*extra_rules, *_TEXT_TYPOS]
    if not is_secret(key):
        rules += _NAME_TYPOS
    if key not in ("node.zone", "cluster.name"):
        rules += _OPTIONAL_TYPOS
    label = "the value" if is_secret(key) else describe_value(text)
    if key.endswith(("name", "zone")) and not unicodedata.is_normalized("NFC", text):
        return f"{label} has a combining accent (it is not in Unicode NFC form); type it again"
    if has_unexpanded_variable(text):
        return f"{label} {UNEXPANDED_VARIABLE}"
    return next((f"{label} {advice}" for pattern, advice in rules if re.search(pattern, text)), "")
