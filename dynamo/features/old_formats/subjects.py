"""Release 0.6.0 gave the users of the console the subject `NAME (SUBJECT)`.

Audit entries and session tokens contain such subjects.
"""

import re


def strip_display_name(text: str) -> str:
    """Return the subject in `NAME (SUBJECT)`. Return any other text unchanged."""
    match = re.fullmatch(r".* \((.+)\)", text, re.DOTALL)
    return text if match is None else match[1]


def is_subject_with_name(text: str, subject: str) -> bool:
    """Return True if `text` is `NAME (SUBJECT)`. Both parts may contain parentheses."""
    return text.endswith(f" ({subject})")
