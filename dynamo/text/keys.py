"""The access key of another store, as people and programs write it.

Our own ids have only letters and digits. Other stores take any user name as an id, such as
`backup.user`, and any password as its secret.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, NamedTuple

_FIELDS = (
    ("accesskeyid", "accesskey"),
    ("secretaccesskey", "secretkey"),
    ("sessiontoken", "token"),
)
"""The names that AWS, R2 and MinIO have for the parts of a key, in small letters."""


class StoreKey(NamedTuple):
    """An access key of another store."""

    id: str
    secret: str
    session_token: str = ""
    """The third part of a temporary key."""

    def __repr__(self) -> str:
        return f"StoreKey({self.id!r})"


def read_store_key(text: str) -> StoreKey:
    """Return the key in ID.SECRET, or in the JSON with which a store hands one out."""
    if not text.startswith("{"):
        return StoreKey(*split_key(text))
    found: dict[str, str] = {}

    def collect(pairs: list[tuple[str, Any]]) -> None:
        found.update({name.lower(): value for name, value in pairs if isinstance(value, str)})

    with suppress(ValueError, RecursionError):
        json.loads(text, object_pairs_hook=collect)
    key = StoreKey(*(found.get(name) or found.get(other, "") for name, other in _FIELDS))
    if not (key.id and key.secret):
        raise ValueError("is no key; give JSON with AccessKeyId, SecretAccessKey and SessionToken")
    return key


def split_key(text: str) -> tuple[str, str]:
    """Return the id and the secret in ID.SECRET. In the id, %2E stands for a dot.

    If the text has no dot, a colon does as well, as in other programs.
    """
    key_id, _, secret = text.partition("." if "." in text else ":")
    if not (key_id and secret):
        raise ValueError("is no key; write its id, a dot and its secret (%2E is a dot in the id)")
    return re.sub("%2[Ee]", ".", key_id), secret
