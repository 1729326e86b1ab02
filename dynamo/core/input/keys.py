"""The access key of another store, written as one word.

Our own ids have only letters and digits. Other stores take any user name as an id, such as
`backup.user`, and any password as its secret.
"""

from __future__ import annotations

import re


def split_key(text: str) -> tuple[str, str]:
    """Return the id and the secret in ID.SECRET. In the id, %2E stands for a dot.

    If the text has no dot, a colon does as well, as in other programs.
    """
    key_id, _, secret = text.partition("." if "." in text else ":")
    if not (key_id and secret):
        raise ValueError("is no key; write its id, a dot and its secret (%2E is a dot in the id)")
    return re.sub("%2[Ee]", ".", key_id), secret
