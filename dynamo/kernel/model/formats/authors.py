"""The metadata entry that records who wrote or deleted a version, as `KIND [KEY [NAME]]`.

The coordinator sets it, overriding any client value. The stored form has at most 100
letters, digits, spaces and hyphens. Other characters are percent-encoded with `-` for `%`.
"""

import re
from functools import lru_cache
from urllib.parse import unquote

import msgspec

from dynamo.api.model import Author
from dynamo.kernel.model.formats.metadata import AUTHOR_META
from dynamo.kernel.model.record import Version

CHARS_MAX = 100

LIFECYCLE_RULE = "lifecycle"
MIRROR = "mirror"

_CACHE_SIZE = 1024


@lru_cache(maxsize=_CACHE_SIZE)
def encode_author(kind: str, key_id: str = "", name: str = "") -> str:
    """Encode an author for storage, truncated to `CHARS_MAX`."""
    words = (re.sub(r"\W", _escape, word) for word in (kind, key_id, name))
    return re.sub("-.?$", "", " ".join(words)[:CHARS_MAX]).rstrip()


@lru_cache(maxsize=_CACHE_SIZE)
def decode_author(text: str) -> Author | None:
    words = [unquote(word.replace("-", "%"), errors="ignore") for word in text.split(" ")[:3]]
    return Author(*words) if text else None


def author_of(version: Version) -> Author | None:
    """Return a version's author, or None if it has none, as with `access: open`."""
    return decode_author(version.meta.get(AUTHOR_META, ""))


def with_author(draft: Version, author: str) -> Version:
    """Return the new version with the encoded `author`, if any, in its metadata."""
    if not author:
        return draft
    return msgspec.structs.replace(draft, meta={**draft.meta, AUTHOR_META: author})


def _escape(match: re.Match[str]) -> str:
    return "".join(f"-{byte:02X}" for byte in match[0].encode(errors="replace"))
