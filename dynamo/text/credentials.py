"""Diagnoses and corrects common mistakes in access keys and tokens."""

import re

from .decoding import has_unexpanded_variable, unquote

GENERATED_ID = "DK[A-Z2-7]{20}"
_MISTAKES = (
    (r"^$", "It is empty, as if its variable were not set."),
    (r"""^["']|["']$""", "It has quotes around it. Leave them out."),
    (r"(?i)^bearer ", "It begins with the word Bearer. Leave that out."),
    (rf"^{GENERATED_ID}$", "It is only the id of an access key. Write ID.SECRET."),
    (rf"^{GENERATED_ID}[:/ ]", "An access key has a dot between its id and its secret: ID.SECRET."),
    (rf"[.:]{GENERATED_ID}$", "The id of an access key comes first: ID.SECRET."),
)


def diagnose_credential(credential: str) -> str:
    """Return a hint for a rejected credential, or "". The hint never contains the credential."""
    if has_unexpanded_variable(credential):
        return "It is an unexpanded variable. Write its value."
    return next((hint for pattern, hint in _MISTAKES if re.search(pattern, credential)), "")


def normalize_key(text: str) -> str:
    """Normalize a quoted or colon-separated access key to ID.SECRET. Other input is unchanged."""
    match = re.fullmatch(rf"({GENERATED_ID})[.:](\S+)", unquote(text))
    return f"{match[1]}.{match[2]}" if match else text
