"""The headers that are stored with a file, in the form of `Version.meta`.

    NAME        the client's own metadata. Each API has its prefix for these headers.
    :NAME       a header of HTTP that a GET returns unchanged
    ::NAME      metadata of this store, such as a checksum

No header's name may contain a colon, so the kinds cannot clash.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

STORED = {
    b"cache-control": b"Cache-Control",
    b"expires": b"Expires",
    b"content-disposition": b"Content-Disposition",
    b"content-encoding": b"Content-Encoding",
    b"content-language": b"Content-Language",
}
"""Headers of HTTP that are stored with a file. Content-Type is stored apart."""

HTTP_MARK = ":"
HIDDEN_MARK = "::"
CONTENT_ENCODING = ":content-encoding"


def read_meta(
    fields: Mapping[bytes, bytes], prefix: bytes, decode: Callable[[bytes], str]
) -> tuple[dict[str, str], int]:
    """Return the headers to store with a file, and the bytes of the client's own metadata.

    The names of the client's own headers begin with `prefix`, which does not count. `decode` turns
    a value into text.
    """
    meta: dict[str, str] = {}
    own_bytes = 0
    for name, value in fields.items():
        if name.startswith(prefix):
            meta[name.removeprefix(prefix).decode("latin-1")] = decode(value)
            own_bytes += len(name) - len(prefix) + len(value)
        elif name in STORED and value:
            meta[HTTP_MARK + name.decode()] = decode(value)
    return meta, own_bytes
