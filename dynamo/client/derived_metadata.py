"""Recognizes stored headers that describe a file's content, and so become false when it changes.

Synchronization tools trust such metadata: with an old time or checksum, they skip or reject a file.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64encode
from collections.abc import Mapping

from blake3 import blake3

from dynamo.client.results import META_PREFIX

_TIME = re.compile(
    r"(.*-)?([mc]time|(last-?)?(modified|modification)(-?(time|date|at))?|mod-?time)"
    r"(-(ns|ms|millis))?"
)
_CHECKSUM = re.compile(
    r"((content|file|object|large-file|source|src)-?)?"
    r"((md5|sha-?\d+|crc(32c?|64(nvme)?)?|blake[23]b?|xxh\d*|checksum|chksum|digest|hash|etag)-?)"
    r"{1,2}(sum|hex|base64)?"
)
_SIZE = re.compile(r".*(size|length|bytes)")
_DIGEST_VALUE = re.compile(r"[\w+/]{22}")
_ALGORITHMS = ("md5", "sha1", "sha256", "sha512")

_ATTRIBUTE_LISTS = ("s3cmd-attrs", "mc-attrs")
"""Metadata like `mode:33188/mtime:1700000000`, whose owner and mode remain true."""
_DERIVED_ATTRIBUTES = ("atime:", "ctime:", "mtime:", "md5:")

_MAGIC_NUMBERS = {"gzip": b"\x1f\x8b", "zstd": b"\x28\xb5\x2f\xfd"}


def headers_for_update(
    headers: Mapping[str, str], old_content: bytes, new_content: bytes
) -> dict[str, str]:
    """Return those stored headers of `old_content` that also apply to `new_content`."""
    valid_headers = dict(headers)
    if new_content == old_content:
        return valid_headers
    magic = _MAGIC_NUMBERS.get(headers.get("content-encoding", "").lower(), b"")
    if old_content.startswith(magic) and not new_content.startswith(magic):
        del valid_headers["content-encoding"]
    metadata = {name: value for name, value in headers.items() if name.startswith(META_PREFIX)}
    digests = (
        _encode_digests(old_content) if any(map(_DIGEST_VALUE.search, metadata.values())) else []
    )
    for header, value in metadata.items():
        name = header.removeprefix(META_PREFIX).replace("_", "-")
        if name in _ATTRIBUTE_LISTS:
            fields = [part for part in value.split("/") if not part.startswith(_DERIVED_ATTRIBUTES)]
            valid_headers[header] = "/".join(fields)
            is_outdated = not fields
        elif _SIZE.fullmatch(name):
            is_outdated = value == str(len(old_content)) and len(new_content) != len(old_content)
        else:
            has_digest = any(digest in value.lower() for digest in digests)
            is_outdated = has_digest or bool(_TIME.fullmatch(name) or _CHECKSUM.fullmatch(name))
        if is_outdated:
            del valid_headers[header]
    return valid_headers


def _encode_digests(data: bytes) -> list[str]:
    """Return the common digests of `data` as hexadecimal and as Base64, in lower case."""
    digests = [hashlib.new(name, data, usedforsecurity=False).digest() for name in _ALGORITHMS]
    return [
        encoded_digest
        for digest in (*digests, blake3(data).digest())
        for encoded_digest in (digest.hex(), b64encode(digest).decode().rstrip("=").lower())
    ]
