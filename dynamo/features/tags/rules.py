"""Tags of objects and buckets: pairs of names and values that clients choose.

They are stored as one text in the form of a URL's query, such as `project=x&stage=test`. The limits
are those in "Categorizing your storage using tags" of the AWS documentation.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable
from urllib.parse import parse_qsl, urlencode

from dynamo.errors import CallersFault
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.record import Version

TAGS = "tags"
"""Name of the note of a version, and of the document of a bucket, that has the tags."""

OBJECT_TAGS_MAX = 10
BUCKET_TAGS_MAX = 50
_NAME_MAX = 128
_VALUE_MAX = 256
_SIGNS = frozenset("_.:/=+-@")
_RESERVED = "aws:"


class InvalidTags(CallersFault):
    """The tags are malformed or exceed a limit."""

    code = "invalid_tags"


def encode_tags(tags: Iterable[tuple[str, str]], most: int = OBJECT_TAGS_MAX) -> str:
    """Return the text to store for tags. Raise `InvalidTags` if one is not valid, or too many."""
    pairs = list(tags)
    if len(pairs) > most:
        raise InvalidTags(f"There are {len(pairs)} tags, but at most {most} are allowed.")
    if len(dict(pairs)) < len(pairs):
        raise InvalidTags("Two tags have the same key.")
    for name, value in pairs:
        if not 0 < len(name) <= _NAME_MAX or not _is_allowed(name) or name.startswith(_RESERVED):
            raise InvalidTags(
                f"A tag key must have 1 to {_NAME_MAX} letters, digits, spaces or the characters "
                "_.:/=+-@, and must not begin with aws:."
            )
        if len(value) > _VALUE_MAX or not _is_allowed(value):
            raise InvalidTags(
                f"A tag value can have at most {_VALUE_MAX} letters, digits, spaces or the "
                "characters _.:/=+-@."
            )
    return urlencode(pairs)


def decode_tags(text: str) -> dict[str, str]:
    """Return the tags in a stored text, in the order in which the client sent them."""
    return dict(parse_qsl(text, keep_blank_values=True)) if text else {}


def tags_of(version: Version) -> dict[str, str]:
    """Return the tags of a version."""
    return decode_tags(text_of(version.notes, TAGS)) if version.notes else {}


def _is_allowed(text: str) -> bool:
    return all(
        sign.isalnum() or sign in _SIGNS or unicodedata.category(sign)[0] in "LNZ" for sign in text
    )
