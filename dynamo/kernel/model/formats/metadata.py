"""The namespaces in `Version.meta`. Header names cannot contain colons, so they never clash.

NAME      user metadata
:NAME     an HTTP header that a GET returns unchanged
::NAME    system metadata, such as a checksum
"""

import re
from collections.abc import Mapping

HTTP_HEADER_PREFIX = ":"
SYSTEM_META_PREFIX = "::"
CHECKSUM_META_PREFIX = SYSTEM_META_PREFIX + "checksum-"
"""Prefix of a checksum's metadata name, followed by the algorithm."""

HTTP_HEADER_NAMES = (
    *("cache-control", "expires"),
    *("content-disposition", "content-encoding", "content-language"),
)
"""The HTTP headers that are stored with a file."""

KEY_META = "::content-key"
"""Metadata of an encrypted file: the type of wrapping key, a space, and the wrapped data key."""

AUTHOR_META = "::author"

UPLOAD_HEADERS_META = "::upload-headers"
"""The headers of a multipart upload that policies evaluate. The object retains them for retried
completions."""

UPLOADED_META = "::uploaded"
"""Preserves the event of an upload across a copy in place, for webhooks."""

DATE_META = "::date"
"""`TIMESTAMP DATE_MS` if a version's timestamp is not its date (`dynamo.kernel.model.dates`)."""

CLOCK_META = "::clock"
"""`TIMESTAMP CLOCK_MS`, which accompanies `DATE_META`. Some stored dates lack it."""

TAGS_ATTRIBUTE = "tags"
"""The name of a file's tags in `Version.notes`, where they can change without a new version."""

ETAG = re.compile(r"[\w-]{1,80}", re.ASCII)
"""Matches the ETags that a version can have, including those that come from another store."""

_FORBIDDEN_NAME_CHARS = re.compile(rb"[:\x00-\x1f]")
"""A colon would let clients forge internal metadata, such as the author."""

_UNSENDABLE_NAME = re.compile(r"[!#-'*+.^_`|~0-9A-Za-z-]*[^!#-'*+.^_`|~0-9A-Za-z:-]")


def is_user_meta_name(name: bytes) -> bool:
    return not _FORBIDDEN_NAME_CHARS.search(name)


def list_unsendable_names(meta: Mapping[str, str]) -> list[str]:
    """Return the names of user metadata that no HTTP header can have. Forms can store them."""
    return [name for name in meta if _UNSENDABLE_NAME.match(name)]


def visible_meta(meta: Mapping[str, str]) -> dict[str, str]:
    """Return the metadata without system entries."""
    return {name: text for name, text in meta.items() if not name.startswith(SYSTEM_META_PREFIX)}
