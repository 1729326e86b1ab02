"""The usual mistakes in an access key or a token of this store."""

from __future__ import annotations

import re

from dynamo.text.decoding import has_variable, unquote

_ID = "DK[A-Z2-7]{20}"
_MISTAKES = (
    (r"^$", "It is empty, as if its variable were not set."),
    (r"""^["']|["']$""", "It has quotes around it. Leave them out."),
    (r"(?i)^bearer ", "It begins with the word Bearer. Leave that out."),
    (rf"^{_ID}$", "It is only the id of an access key. Write ID.SECRET."),
    (rf"^{_ID}[:/ ]", "An access key has a dot between its id and its secret: ID.SECRET."),
    (rf"[.:]{_ID}$", "The id of an access key comes first: ID.SECRET."),
)


def find_mistake(credential: str) -> str:
    """Return a sentence about a credential that was refused, or "". It does not repeat it."""
    if has_variable(credential):
        return "It is an unexpanded variable. Write its value."
    return next((why for pattern, why in _MISTAKES if re.search(pattern, credential)), "")


def tidy_key(text: str) -> str:
    """Return ID.SECRET for an access key in quotes or with a colon. Other texts stay."""
    found = re.fullmatch(rf"({_ID})[.:](\S+)", unquote(text))
    return f"{found[1]}.{found[2]}" if found else text
