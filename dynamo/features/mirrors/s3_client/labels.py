"""Builds and compares the headers of target copies. A *label* identifies the source version."""

import re
from urllib.parse import unquote_plus

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.mirrors.s3_client.remote_bucket import Headers, read_etag
from dynamo.features.mirrors.source_bucket import SourceVersion
from dynamo.features.s3_client.header_encoding import META, decode_value, is_same_header
from dynamo.kernel.model.formats.metadata import (
    HTTP_HEADER_PREFIX,
    list_unsendable_names,
    visible_meta,
)
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.record import Version
from dynamo.rest.write_headers import STORED_HEADERS

LABEL = META + b"dynamo-original"
"""The metadata header that identifies a copy's source version."""

_CACHE_CONTROL = b"cache-control"
_DIRECTIVE = re.compile(rb"(?:^|, ?)dynamo-original=([!-+\--~]+)$")
"""Matches the source version id in Cache-Control, where it is stored if user metadata is full.
Caches ignore unknown directives (RFC 9111 §5.2.3)."""

_INLINE = re.compile(r'inline; filename="?(.*?)"?')
_NEVER_CACHE = b"max-age=0, no-cache, no-store"


def make_label(original: SourceVersion) -> str:
    """Return an id that is unique among all versions that a file has ever had."""
    version = original.version
    return f"{version.stamp:x}-{version.etag[:8]}" if original.id == NULL else original.id


def encode_label(original: SourceVersion) -> bytes:
    """Return the `LABEL` header value: the ids of the source version and source bucket."""
    return (make_label(original) + (original.sender and f".{original.sender}")).encode()


def read_label(head: TargetResponse) -> str:
    """Return the source version's id from a target's HEAD response, or ""."""
    return read_label_ids(head)[0]


def read_label_ids(head: TargetResponse) -> tuple[str, str]:
    """Return the ids of the source version and of the source bucket. Each may be ""."""
    directive = _DIRECTIVE.search(head.headers.get(_CACHE_CONTROL, b""))
    label = head.headers.get(LABEL, directive[1] if directive else b"").decode("latin-1")
    version_id, _, bucket_id = label.partition(".")
    return version_id, bucket_id


def decoded_headers(head: TargetResponse) -> dict[str, str]:
    """Return a target copy's decoded headers, without those that replication added."""
    return {
        name.decode(errors="replace"): decode_value(name, value)
        for name, value in _without_directive(head.headers).items()
        if name != LABEL and (name, value) != (_CACHE_CONTROL, _NEVER_CACHE)
    }


def move_label_to_cache_control(headers: Headers) -> Headers:
    """Move the `LABEL` header into Cache-Control, which the metadata size limit does not cover."""
    new_headers = dict(headers)
    directives = (new_headers.get(_CACHE_CONTROL), b"dynamo-original=" + new_headers.pop(LABEL))
    return new_headers | {_CACHE_CONTROL: b", ".join(filter(None, directives))}


def make_headers(version: Version) -> dict[bytes, bytes]:
    """Return a version's Content-Type and metadata as request headers."""
    headers = {b"content-type": version.content_type or "binary/octet-stream"}
    for name, value in visible_meta(version.meta).items():
        prefix = b"" if name.startswith(HTTP_HEADER_PREFIX) else META
        headers[prefix + name.removeprefix(HTTP_HEADER_PREFIX).encode()] = value
    for name in list_unsendable_names(version.meta):
        del headers[META + name.encode()]
    headers.pop(LABEL, None)
    clean_headers = {
        name: re.sub("[\r\n\0]", " ", value).strip(" \t") for name, value in headers.items()
    }
    return _without_directive({name: value.encode() for name, value in clean_headers.items()})


def _without_directive(headers: Headers) -> dict[bytes, bytes]:
    new_headers = dict(headers)
    cache_control, count = _DIRECTIVE.subn(b"", new_headers.get(_CACHE_CONTROL, b""))
    if count:
        del new_headers[_CACHE_CONTROL]
    return new_headers | {_CACHE_CONTROL: cache_control} if cache_control else new_headers


def is_copy_of(original: SourceVersion, head: TargetResponse) -> bool:
    """Return True if a HEAD response matches this source version, ignoring tags."""
    version = original.version
    size = b"%d" % original.version.size
    if read_label(head) == make_label(original):
        return head.headers.get(b"content-length", size) == size
    return read_etag(head) == version.etag and not differing_headers(original, head)


def differing_headers(original: SourceVersion, head: TargetResponse) -> list[str]:
    """Return the names of the headers that are changed, missing or extra on the target."""
    source = make_headers(original.version)
    target = _without_directive(head.headers)
    extra_names = {name for name in target if name.startswith(META) or name in STORED_HEADERS} - {
        LABEL,
        *source,
    }
    # On a copy of another version, an apparent provider default may have been set explicitly.
    if read_label(head) in ("", make_label(original)):
        extra_names = {
            name
            for name in extra_names
            if not _is_provider_default(original.key, name, target[name])
        }
    changed_names = {
        name
        for name in source
        if not (name in target and is_same_header(name, source[name], target[name]))
    }
    return sorted(name.decode(errors="replace") for name in extra_names | changed_names)


def _is_provider_default(key: str, name: bytes, value: bytes) -> bool:
    """Return True for a header that SeaweedFS or B2 adds to an object stored without it."""
    if name == b"content-disposition" and (match := _INLINE.fullmatch(decode_value(name, value))):
        return key.rstrip("/").rpartition("/")[2] in (match[1], unquote_plus(match[1]))
    return (name, value) == (_CACHE_CONTROL, _NEVER_CACHE)
