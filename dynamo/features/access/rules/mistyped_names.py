"""Finds the typing and pasting mistakes by which a pattern or a prefix misses its files."""

import re
import unicodedata

_JOINER_IN_WORD = re.compile(r"(?<=[^\x00-\x7f])[\u200c\u200d](?=[^\x00-\x7f])")
"""Matches an invisible character that Persian, Indic scripts and emoji need."""

_MISTAKES = (
    (r"(?<!:)//", "a doubled slash"),
    (r"\\", "a backslash"),
    (r"^ | /|/ ", "a space at the beginning or end of a name"),
    (r"""(^|/)["'“”„‘’«»]|["'“”‘’«»]$""", "quotation marks"),
)


def find_typing_mistake(text: str) -> str:
    """Return what a text has that the names of files rarely have, or ""."""
    for char in _JOINER_IN_WORD.sub("", text):
        if not char.isprintable():
            return f"the invisible character U+{ord(char):04X}"
    if not unicodedata.is_normalized("NFC", text):
        return "an accent as a separate character"
    return next((mistake for pattern, mistake in _MISTAKES if re.search(pattern, text)), "")
