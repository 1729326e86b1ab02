"""The headers that are stored with a file (`dynamo.kernel.model.formats.metadata`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dynamo.kernel.model.formats.metadata import HTTP_MARK

STORED = {
    b"cache-control": b"Cache-Control",
    b"expires": b"Expires",
    b"content-disposition": b"Content-Disposition",
    b"content-encoding": b"Content-Encoding",
    b"content-language": b"Content-Language",
}
"""Headers of HTTP that are stored with a file. Content-Type is stored apart."""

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
