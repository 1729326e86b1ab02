"""The headers of a copy in another store, and the label among them that names its original."""

from __future__ import annotations

import re

from dynamo.core.versions.file_versions import NULL
from dynamo.core.versions.metadata import HTTP_MARK, shown_meta
from dynamo.core.versions.record import Version
from dynamo.delivery.copying.originals import Original
from dynamo.delivery.copying.remote_bucket import etag_in
from dynamo.delivery.exchange import TargetAnswer

META = b"x-amz-meta-"
LABEL = META + b"dynamo-original"
"""The metadata that names the original of a copy, where the ETag cannot."""

_STORED = (b"cache-control", b"content-encoding", b"content-language", b"expires")
"""Headers of HTTP that a copy has only if its original has. Some stores add a disposition."""


def label_of(original: Original) -> str:
    """Return the text that names a version among all that its file has ever had."""
    version = original.version
    return f"{version.stamp:x}-{version.etag[:8]}" if original.id == NULL else original.id


def label_in(head: TargetAnswer) -> str:
    """Return the label in the answer to a HEAD, or "" if the copy has none."""
    return head.headers.get(LABEL, b"").decode("latin-1")


def headers_of(version: Version) -> dict[bytes, bytes]:
    """Return the headers with the type and the metadata of a version."""
    texts = {b"content-type": version.content_type or "binary/octet-stream"}
    for name, text in shown_meta(version.meta).items():
        prefix = b"" if name.startswith(HTTP_MARK) else META
        texts[prefix + name.removeprefix(HTTP_MARK).encode()] = text
    texts.pop(LABEL, None)
    return {name: re.sub("[\r\n\0]", " ", text).encode() for name, text in texts.items()}


def is_copy_of(original: Original, head: TargetAnswer) -> bool:
    """Return True if the answer to a HEAD describes a copy of this version, tags aside."""
    version, size = original.version, b"%d" % original.version.size
    if label_in(head) == label_of(original):
        return head.headers.get(b"content-length", size) == size
    return etag_in(head) == version.etag and not list_omissions(original, head)


def list_omissions(original: Original, head: TargetAnswer) -> list[str]:
    """Return the names of the headers and the metadata in which a copy differs."""
    here, there = headers_of(original.version), head.headers
    names = {name for name in there if name.startswith(META) or name in _STORED} - {LABEL}
    different = (name for name in names | here.keys() if here.get(name) != there.get(name))
    return sorted(name.decode(errors="replace") for name in different)
