"""The headers of a copy in another store, and the label among them that names its original."""

from __future__ import annotations

import re

from dynamo.features.deliveries.http_client.limits import TargetAnswer
from dynamo.features.mirrors.s3_client.header_encoding import META, is_same_text, read_text
from dynamo.features.mirrors.s3_client.remote_bucket import Headers, etag_in
from dynamo.features.mirrors.source_bucket import Original
from dynamo.kernel.model.formats.metadata import HTTP_MARK, shown_meta
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.record import Version

LABEL = META + b"dynamo-original"
"""The metadata that names the original of a copy."""

_CACHING = b"cache-control"
_DIRECTIVE = re.compile(rb"(?:^|, ?)dynamo-original=([!-+\--~]+)$")
"""The label of a copy whose metadata is full. Caches ignore the directive (RFC 9111 §5.2.3)."""

_STORED = (b"cache-control", b"content-encoding", b"content-language", b"expires")
"""Headers of HTTP that a copy has only if its original has. Some stores add a disposition."""

_NEVER_CACHE = b"max-age=0, no-cache, no-store"


def label_of(original: Original) -> str:
    """Return the text that names a version among all that its file has ever had."""
    version = original.version
    return f"{version.stamp:x}-{version.etag[:8]}" if original.id == NULL else original.id


def write_label(original: Original) -> bytes:
    """Return the label as a copy has it, with the bucket that has sent it."""
    return (label_of(original) + (original.sender and f".{original.sender}")).encode()


def label_in(head: TargetAnswer) -> str:
    """Return the label in the answer to a HEAD, or "" if the copy has none."""
    return _read_label(head).partition(".")[0]


def sender_in(head: TargetAnswer) -> str:
    """Return the bucket that has sent a copy, or "" if its label names none."""
    return _read_label(head).partition(".")[2]


def _read_label(head: TargetAnswer) -> str:
    moved = _DIRECTIVE.search(head.headers.get(_CACHING, b""))
    return head.headers.get(LABEL, moved[1] if moved else b"").decode("latin-1")


def decoded_headers(head: TargetAnswer) -> dict[str, str]:
    """Return the headers of a copy as its original had them: decoded, and without the label."""
    return {
        name.decode(errors="replace"): read_text(name, value)
        for name, value in _without_directive(head.headers).items()
        if name != LABEL and (name, value) != (_CACHING, _NEVER_CACHE)
    }


def move_label(headers: Headers) -> Headers:
    """Return the headers with the label in Cache-Control, where it does not count as metadata."""
    moved = dict(headers)
    directives = (moved.get(_CACHING), b"dynamo-original=" + moved.pop(LABEL))
    return moved | {_CACHING: b", ".join(filter(None, directives))}


def headers_of(version: Version) -> dict[bytes, bytes]:
    """Return the headers with the type and the metadata of a version."""
    texts = {b"content-type": version.content_type or "binary/octet-stream"}
    for name, text in shown_meta(version.meta).items():
        prefix = b"" if name.startswith(HTTP_MARK) else META
        texts[prefix + name.removeprefix(HTTP_MARK).encode()] = text
    texts.pop(LABEL, None)
    cleaned = {name: re.sub("[\r\n\0]", " ", text).strip(" \t") for name, text in texts.items()}
    return _without_directive({name: text.encode() for name, text in cleaned.items()})


def _without_directive(headers: Headers) -> dict[bytes, bytes]:
    others = dict(headers)
    caching, count = _DIRECTIVE.subn(b"", others.get(_CACHING, b""))
    if count:
        del others[_CACHING]
    return others | {_CACHING: caching} if caching else others


def is_copy_of(original: Original, head: TargetAnswer) -> bool:
    """Return True if the answer to a HEAD describes a copy of this version, tags aside."""
    version, size = original.version, b"%d" % original.version.size
    if label_in(head) == label_of(original):
        return head.headers.get(b"content-length", size) == size
    return etag_in(head) == version.etag and not list_omissions(original, head)


def list_omissions(original: Original, head: TargetAnswer) -> list[str]:
    """Return the names of the headers and the metadata in which a copy differs."""
    here, there = headers_of(original.version), _without_directive(head.headers)
    names = {name for name in there if name.startswith(META) or name in _STORED} - {LABEL}
    different = [
        name
        for name in names | here.keys()
        if not (name in here and name in there and is_same_text(name, here[name], there[name]))
    ]
    # B2 forbids to cache what has no Cache-Control of its own.
    if _CACHING in different and _CACHING not in here and there[_CACHING] == _NEVER_CACHE:
        different.remove(_CACHING)
    return sorted(name.decode(errors="replace") for name in different)
