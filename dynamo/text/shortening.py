"""Limits the length of a message without breaking a word or an advised command."""

import re

_WORD = re.compile(r"(?:`[^`]*`|\S)+")
"""Matches a word. A command in backticks counts as one."""


def shorten_message(message: str, chars_max: int) -> str:
    """Return at most `chars_max` characters. An ellipsis stands for the words that are left out."""
    if len(message) <= chars_max:
        return message
    end = 0
    for word in _WORD.finditer(message):
        if word.end() > chars_max - 2:
            break
        end = word.end()
    return f"{message[:end]} …" if end else f"{message[: chars_max - 1]}…"
