"""Reads the settings of a bucket that are small mappings: lock, block, website and tags."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from dynamo.cli.apply.rules.yaml_tree import Value
from dynamo.features.access.rules.bucket_rules import CLOSED
from dynamo.text.quantities import read_integer

SWITCH = {"true": True, "false": False, "on": True, "off": False, "yes": True, "no": False}

BLOCK_FLAGS = {name.title().replace("_", ""): name for name in msgspec.structs.asdict(CLOSED)}
"""The flags of a public access block: their names in the REST API, by their names in S3."""


def read_keyword(value: Value, keywords: Mapping[str, Any]) -> Any:
    if (text := value.text().lower()) not in keywords:
        raise value.error(f"{value.name} must be one of: {', '.join(keywords)}.")
    return keywords[text]


def _is_none(value: Value, example: str) -> bool:
    """Return True for `none`, and False for a mapping. A blank value must not remove a setting."""
    if not isinstance(value.content, dict) and str(value.content).lower() != "none":
        raise value.error(f"{value.name} takes a value like {example}, or none.")
    return isinstance(value.content, str)


def _read_default_retention(value: Value) -> dict[str, Any] | None:
    if _is_none(value, "{mode: governance, days: 30}"):
        return None
    fields = value.fields(("mode", "days", "years"))
    fields = {name: field for name, field in fields.items() if not field.is_blank}
    if "mode" not in fields or len(fields) != 2:
        raise value.error("default_retention needs a mode, and either days or years.")
    mode = read_keyword(fields["mode"], {"governance": "GOVERNANCE", "compliance": "COMPLIANCE"})
    period = fields.get("days") or fields["years"]
    try:
        return {"mode": mode, "days": None, "years": None, period.name: read_integer(period.text())}
    except ValueError as error:
        raise period.error(f"{period.name} {error}.") from None


def _read_block(value: Value) -> dict[str, bool] | None:
    if not isinstance(value.content, dict):
        is_closed = read_keyword(value, SWITCH | {"none": False})
        return msgspec.structs.asdict(CLOSED) if is_closed else None
    if value.content and value.content.keys() <= {*BLOCK_FLAGS.values()}:  # As `--json` prints it.
        names = {flag: flag for flag in BLOCK_FLAGS.values()}
    else:
        names = BLOCK_FLAGS
    fields = value.fields(names)
    return {
        flag: name in fields and read_keyword(fields[name], SWITCH) for name, flag in names.items()
    }


def _read_website(value: Value) -> dict[str, Any] | None:
    if _is_none(value, "{index: index.html, error: 404.html}"):
        return None
    return {
        name: field.text() if name in ("index", "error") else field.as_json()
        for name, field in value.fields(("index", "error", "rules", "moved")).items()
    }


def _read_tags(value: Value) -> dict[str, str]:
    if _is_none(value, "{team: finance}"):
        return {}
    return {name: field.text() for name, field in value.fields().items()}


READERS: Mapping[str, Callable[[Value], Any]] = {
    "default_retention": _read_default_retention,
    "public_access_block": _read_block,
    "website": _read_website,
    "tags": _read_tags,
}
