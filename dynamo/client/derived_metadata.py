"""Recognizes stored headers that describe a file's content, and so become false when it changes.

Synchronization tools trust such metadata: with an old time or checksum, they skip or reject a file.
All other metadata is the user's, so a name that merely sounds like a time or a checksum is kept.
"""

import hashlib
import re
from base64 import b64encode
from collections.abc import Mapping

from blake3 import blake3

from .request_headers import META_PREFIX

_TOOL_NAMES = (
    *("mtime", "md5chksum"),  # rclone, s3fs
    "mm-source-mtime",  # mc
    "file-mtime",  # AWS DataSync and Storage Gateway
    "goog-reserved-file-mtime",  # gsutil
    "src-last-modified-millis",  # Backblaze B2
    "s3b-last-modified",  # S3 Browser
    "cb-modifiedtime",  # CloudBerry
)
"""The names under which tools store a file's time or checksum. Their values contain digits."""

_SIZE_NAMES = ("content-length", "file-size", "filesize")
_DIGEST_VALUE = re.compile(r'"?(?:(?:md5|sha-?\d+|blake3)[-:=])?([a-z0-9+/]{22,})=*"?')
"""A value in lower case that is nothing but a digest, perhaps with the name of its algorithm."""

_ALGORITHMS = ("md5", "sha1", "sha256", "sha384", "sha512")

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
    digests = {
        header: match[1]
        for header, value in metadata.items()
        if (match := _DIGEST_VALUE.fullmatch(value.lower()))
    }
    old_digests = _encode_digests(old_content) if digests else []
    for header, value in metadata.items():
        name = header.removeprefix(META_PREFIX).replace("_", "-")
        if name in _ATTRIBUTE_LISTS:
            fields = [part for part in value.split("/") if not part.startswith(_DERIVED_ATTRIBUTES)]
            valid_headers[header] = "/".join(fields)
            is_outdated = not fields
        elif name in _SIZE_NAMES:
            is_outdated = value == str(len(old_content)) and len(new_content) != len(old_content)
        else:
            is_of_tool = name in _TOOL_NAMES and any(map(str.isdigit, value))
            is_outdated = is_of_tool or digests.get(header) in old_digests
        if is_outdated:
            del valid_headers[header]
    return valid_headers


def _encode_digests(data: bytes) -> list[str]:
    """Return the common digests of `data` as hexadecimal and as Base64, in lower case."""
    digests = [hashlib.new(name, data, usedforsecurity=False).digest() for name in _ALGORITHMS]
    return [
        encoded_digest
        for digest in (*digests, blake3(data).digest())
        for encoded_digest in (digest.hex(), b64encode(digest, padded=False).decode().lower())
    ]
