"""Reads the filters of a search as people type or paste them."""

import re
from collections.abc import Mapping

from dynamo.api.audit import AuditEntry
from dynamo.features.audit.wording import describe_client, describe_holder, shorten_key_id
from dynamo.text.phrases import escape_control_chars, format_access_key
from dynamo.text.timestamps import read_timestamp_range, read_timestamp_span

_START_OF_KEY_ID = re.compile(r"DK[A-Z0-9]{6,19}")
_BUCKET_ROUTE = re.compile(r"/v1/buckets/([^/]+)(?:/[^/]+(?:/(.*))?)?/?", re.DOTALL)


def normalize_path(text: str) -> str:
    """Return the `BUCKET/KEY` of an `s3://` URL, or of a path of the REST API."""
    if route := _BUCKET_ROUTE.fullmatch(text):
        return f"{route[1]}/{route[2] or ''}"
    return text.removeprefix("s3://") or text


def is_printed_client(text: str) -> bool:
    """Return True if a filter may be more than, or only a part of, an id, a name or a subject."""
    is_shortened = text.endswith(("…", "...")) or bool(_START_OF_KEY_ID.fullmatch(text))
    return is_shortened or " " in text


def matches_printed_client(entry: AuditEntry, text: str) -> bool:
    """Return True if the command or the console shows a key of the entry like this."""
    others = [(entry.claimed_key, entry.claimed_name), (entry.target_key, entry.target_name)]
    keys = [(entry.key, entry.name), *(pair for pair in others if pair[0])]
    if _START_OF_KEY_ID.fullmatch(text):
        return any(key.startswith(text) for key, _ in keys)
    spellings = [describe_client(entry)]
    for key, name in keys:
        short_id = shorten_key_id(key)
        spellings += [short_id, format_access_key(short_id, name), format_access_key(key, name)]
        spellings.append(f"{name} {key}")
    if entry.subject:
        key, name = keys[0]
        spellings += [describe_holder(entry), f"{describe_holder(entry)} as {name} {key}"]
    return text in spellings or text.replace("...", "…") in spellings


def find_literal_start(path: str) -> str:
    """Return the start of a path that cannot be an escaped character or a printed version id."""
    if path.endswith(")") and " (" in path:
        path = path.rpartition(" (")[0]
    return path.partition("\\")[0]


def list_printed_paths(file: str, version: str) -> list[str]:
    """Return the forms in which the command may show a file."""
    paths = [file, escape_control_chars(file)]
    return [*paths, *(f"{path} ({version})" for path in paths if version)]


class BadTime(ValueError):
    """`since` or `until` cannot be read. The message continues a sentence about `name`."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(reason)
        self.name = name


def read_period(times: Mapping[str, str], now: float, *, is_local: bool) -> dict[str, int]:
    """Parse `since` and `until`, if present, into inclusive Unix milliseconds.

    A day or a minute means its start, so that consecutive periods do not overlap. If it is both
    limits, it means all of it.
    """
    ranges = {}
    for name in ("since", "until"):
        try:
            if name in times:
                ranges[name] = read_timestamp_range(times[name], now, is_local=is_local)
        except ValueError as error:
            raise BadTime(name, str(error)) from None
    if "since" in ranges and ranges["since"] == ranges.get("until"):
        ranges["until"] = read_timestamp_span(times["until"], now, is_local=is_local)
    return {name: limits[name == "until"] for name, limits in ranges.items()}
