"""The author of a version: who has stored it, or has deleted its file.

The node that takes the request writes it into the metadata, over whatever is there. So no client
chooses it, and nodes of all releases keep it:

    KIND [KEY [NAME]]

A mirror of release 0.3.0 sends all metadata, and its receiver takes only 100 letters, digits,
spaces and hyphens. So other characters are written as in a URL, with a hyphen for the percent sign.
"""

from __future__ import annotations

import re
from functools import lru_cache
from urllib.parse import unquote

import msgspec

from dynamo.kernel.model.formats.metadata import AUTHOR_META
from dynamo.kernel.model.record import Version

CHARS_MAX = 100

LIFECYCLE_RULE = "lifecycle"
MIRROR = "mirror"

_CACHED = 1024


class Author(msgspec.Struct, frozen=True):
    """The client or the rule that has made a version or a delete marker."""

    kind: str
    """`key`, `nobody` for a client without one, `lifecycle` for a rule, or `mirror`."""

    key: str = ""
    """The id of the access key. A mirror has that with which it has brought the copy."""

    name: str = ""
    """The name that the key had then."""


@lru_cache(maxsize=_CACHED)
def encode_author(kind: str, key_id: str = "", name: str = "") -> str:
    """Return an author as it is stored. A very long name loses its end."""
    words = (re.sub(r"\W", _escape, word) for word in (kind, key_id, name))
    return re.sub("-.?$", "", " ".join(words)[:CHARS_MAX]).rstrip()


@lru_cache(maxsize=_CACHED)
def decode_author(text: str) -> Author | None:
    """Return the author that is stored as `text`, None for an empty text."""
    words = [unquote(word.replace("-", "%"), errors="ignore") for word in text.split(" ")[:3]]
    return Author(*words) if text else None


def author_of(version: Version) -> Author | None:
    """Return the author of a version. None if an older node made it, or one with `access: open`."""
    return decode_author(version.meta.get(AUTHOR_META, ""))


def with_author(draft: Version, author: str) -> Version:
    """Return a draft with the encoded `author`, or as it is if that is empty."""
    if not author:
        return draft
    return msgspec.structs.replace(draft, meta={**draft.meta, AUTHOR_META: author})


def _escape(found: re.Match[str]) -> str:
    return "".join(f"-{byte:02X}" for byte in found[0].encode(errors="replace"))
