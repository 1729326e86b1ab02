"""Validates and encodes tags, which are stored as a query string: `project=x&stage=test`.

The limits follow "Categorizing your storage using tags" in the AWS documentation.
"""

import unicodedata
from collections.abc import Iterable
from urllib.parse import parse_qsl, urlencode

from dynamo.errors import CallersFault
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.metadata import TAGS_ATTRIBUTE
from dynamo.kernel.model.record import Version

TAGS = TAGS_ATTRIBUTE
"""Name of the version attribute, and of the bucket configuration entry, that stores tags."""

OBJECT_TAGS_MAX = 10
BUCKET_TAGS_MAX = 50
_NAME_MAX = 128
_VALUE_MAX = 256
_ALLOWED_PUNCTUATION = frozenset("_.:/=+-@")
_RESERVED_PREFIX = "aws:"


class InvalidTags(CallersFault):
    """The tags are malformed or exceed a limit."""

    code = "invalid_tags"


def encode_tags(tags: Iterable[tuple[str, str]], max_tags: int = OBJECT_TAGS_MAX) -> str:
    """Encode tags for storage. Raise `InvalidTags` if any is invalid or there are too many."""
    pairs = list(tags)
    if len(pairs) > max_tags:
        raise InvalidTags(f"There are {len(pairs)} tags, but at most {max_tags} are allowed.")
    if len(dict(pairs)) < len(pairs):
        raise InvalidTags("Two tags have the same key.")
    for name, value in pairs:
        if not 0 < len(name) <= _NAME_MAX or name.startswith(_RESERVED_PREFIX):
            raise InvalidTags(
                f"A tag key must have 1 to {_NAME_MAX} characters, and must not begin with aws:."
            )
        if len(value) > _VALUE_MAX:
            raise InvalidTags(f"A tag value can have at most {_VALUE_MAX} characters.")
        _check_characters("key", name)
        _check_characters("value", value)
    return urlencode(pairs)


def decode_tags(text: str) -> dict[str, str]:
    """Decode stored tags, preserving their order."""
    return dict(parse_qsl(text, keep_blank_values=True)) if text else {}


def tags_of(version: Version) -> dict[str, str]:
    return decode_tags(text_of(version.notes, TAGS)) if version.notes else {}


def _check_characters(part: str, text: str) -> None:
    """Refuse what AWS refuses, including combining marks, so that a mirror can copy every tag."""
    for char in text:
        category = unicodedata.category(char)[0]
        if char.isalnum() or char in _ALLOWED_PUNCTUATION or category in "LNZ":
            continue
        name = f"U+{ord(char):04X} {unicodedata.name(char, '')}".strip()
        kind = "combining mark" if category == "M" else "character"
        raise InvalidTags(
            f"A tag {part} cannot have the {kind} {name}. As in S3, it can have only letters "
            "without separate marks, digits, spaces and the characters _.:/=+-@."
        )
