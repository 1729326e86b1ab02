"""The notation for the lines that a mutant changes, as in `if age «< => <=» limit:`."""

import re
from collections.abc import Sequence

_TOKEN = re.compile(r"\w+|[<>=!]=|//|.")
_CHANGE = re.compile(r"(?P<before>.*?)«(?P<old>.*) => .*»(?P<after>.*?)( #\d+)?")


def find_difference(old: Sequence[str], new: Sequence[str]) -> tuple[slice, slice]:
    """Return the parts of `old` and `new` between their common beginning and their common end."""
    shortest = min(len(old), len(new))
    start = next((i for i in range(shortest) if old[i] != new[i]), shortest)
    rest = shortest - start
    end = next((i for i in range(rest) if old[-1 - i] != new[-1 - i]), rest)
    return slice(start, len(old) - end), slice(start, len(new) - end)


def describe_change(old_text: str, new_text: str) -> str:
    old, new = (_TOKEN.findall(" ".join(text.split())) for text in (old_text, new_text))
    removed, added = find_difference(old, new)
    marked = ["«", *old[removed], " => ", *new[added], "»"]
    return "".join([*old[: removed.start], *marked, *old[removed.stop :]])


def can_apply(change: str, source: str) -> bool:
    """Tell whether `source` has the lines that `change` replaces."""
    match = _CHANGE.fullmatch(change)
    if match is None:
        return False
    lines = match["before"] + match["old"] + match["after"]
    return f" {lines} " in f" {' '.join(source.split())} "
