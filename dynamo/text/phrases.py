"""Formats numbers, times and names for display.

The `format_…` functions are for a node's messages. The more compact `render_…` ones are for CLI
output, which may include untrusted names.
"""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from string.templatelib import Interpolation, Template, convert

NAMES_MAX = 5
"""The maximum number of names listed in a message."""

MISSING = "–"
"""The placeholder for a value that a node does not report."""

_TIMES = ((86400, "days", "days"), (3600, "h", "hours"), (60, "min", "min"))
"""(seconds, short name, long name) of each time unit, used for durations of at least two units."""

_SIZES = ((1e15, "PB"), (1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB"))


def format_seconds(seconds: float) -> str:
    """Return a duration, such as "0.02 s", "0.9 s", "42 s", "3 min" or "2 days"."""
    if seconds < 0.095:
        return f"{max(seconds, 0.01):.2f} s"
    if seconds < 9.95:
        return f"{seconds:.1f} s"
    for unit, _, name in _TIMES:
        if seconds >= 2 * unit:
            return f"{seconds / unit:.0f} {name}"
    return f"{seconds:.0f} s"


def format_size(size: float) -> str:
    """Return a number of bytes, such as "17 bytes", "1.2 GB" or "340 MB"."""
    for unit, symbol in _SIZES:
        if size >= unit:
            count = size / unit
            return f"{count:.1f} {symbol}" if count < 9.95 else f"{count:.0f} {symbol}"
    return format_count(round(size), "byte")


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun, such as "1 write" or "1,024 writes".

    `plural` is the plural if it is not just `singular` with an "s".
    """
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"


def format_names(names: Iterable[str]) -> str:
    """Format names as "n1, n2 and n3". Long lists end with the number of omitted names."""
    words = sorted(names)
    if len(words) > NAMES_MAX:
        words = [*words[: NAMES_MAX - 1], f"{len(words) - NAMES_MAX + 1} others"]
    return _join_words(words)


def format_store_name(hosts: Collection[str], other_hosts: Collection[str], running: str) -> str:
    """Name one of two stores by its hosts, and by a running one if the other has the same."""
    suffix = f" (where {running} runs)" if set(hosts) == set(other_hosts) else ""
    return format_names(hosts) + suffix


def _join_words(words: Sequence[str]) -> str:
    *leading_words, last_word = words or [""]
    return f"{', '.join(leading_words)} and {last_word}" if leading_words else last_word


def render_size(count: float | None) -> str:
    """Return a number of bytes as text, such as 3.4 MB."""
    if count is None:
        return MISSING
    for unit, name in _SIZES:
        if (units := count / unit) >= 0.9995:
            return f"{units:.3g} {name}" if units < 999.5 else f"{units:.0f} {name}"
    return f"{count:.0f} B"


def render_number(count: int | None) -> str:
    """Return a count with separators, such as 8,160."""
    return MISSING if count is None else f"{count:,}"


def render_duration(seconds: float) -> str:
    """Format a duration, such as "41 s" or "3 min"."""
    for unit, name, _ in _TIMES:
        if seconds >= 2 * unit:
            return f"{seconds / unit:.0f} {name}"
    return f"{max(seconds, 0):.0f} s"


def render_latency(seconds: float | None) -> str:
    """Format a latency, such as "0.4 ms", "12 ms" or "1.3 s"."""
    if seconds is None:
        return MISSING
    value, unit = (seconds, "s") if seconds >= 0.9995 else (seconds * 1000, "ms")
    return f"{value:.1f} {unit}" if value < 9.95 else f"{value:.0f} {unit}"


def render_local_time(iso: str | None, now: float, *, with_seconds: bool = False) -> str:
    """Format an ISO timestamp in local time, such as "today 15:37". `now` is Unix time."""
    seconds = iso_to_epoch_seconds(iso)
    if seconds is None:
        return MISSING
    local_time = datetime.fromtimestamp(seconds)
    today = datetime.fromtimestamp(now)
    day = "today" if local_time.date() == today.date() else f"{local_time:%Y-%m-%d}"
    is_ambiguous = local_time.replace(fold=0).timestamp() != local_time.replace(fold=1).timestamp()
    zone = f"{local_time.astimezone():%z}" if is_ambiguous else ""  # Ambiguous at the end of DST.
    clock = f"{local_time:%H:%M:%S}" if with_seconds else f"{local_time:%H:%M}"
    return f"{day} {clock}{zone}"


def iso_to_epoch_seconds(iso: str | None) -> float | None:
    """Return an ISO time in seconds since the epoch, or None if it is missing or not valid."""
    try:
        return datetime.fromisoformat(iso).timestamp() if iso else None
    except ValueError, TypeError:
        return None


def format_access_key(key_id: str, name: str) -> str:
    """Format an access key as "NAME (ID)", or as its ID if it is unnamed."""
    return f"{name} ({key_id})" if name and name != key_id else key_id


def render_names(all_names: Sequence[str], limit: int = 12) -> str:
    """Return names as part of a sentence, such as "n1, n2 and n3"."""
    words = [
        escape_control_chars(name if len(name) <= 100 else f"{name[:50]}…{name[-50:]}")
        for name in all_names[:limit]
    ]
    if len(all_names) > limit:
        words.append(f"{len(all_names) - limit:,} more")
    return _join_words(words)


def render_with_verb(names: Sequence[str], singular: str = "is", plural: str = "are") -> str:
    """Return names with the verb that agrees with them, such as "n1 is" or "n1 and n2 are"."""
    return f"{render_names(names)} {singular if len(names) == 1 else plural}"


def escape_control_chars(text: str) -> str:
    """Escape control characters, so that untrusted names cannot control the terminal."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


def render_template(text: str | Template) -> str:
    """Render a template for a terminal, with its values escaped. A plain string stays as it is.

    A value that is itself a message keeps its line breaks with `{message:lines}`.
    """
    if isinstance(text, str):
        return text
    return "".join(part if isinstance(part, str) else _render_value(part) for part in text)


def _render_value(part: Interpolation[object]) -> str:
    value = convert(part.value, part.conversion)
    if part.format_spec == "lines":
        return "\n".join(map(escape_control_chars, str(value).split("\n")))
    return escape_control_chars(format(value, part.format_spec))
