"""Response headers that keep a private file out of shared caches, whatever its `Cache-Control` is.

Clients read `Cache-Control` back as an attribute of the file, and store it with their copies. So it
cannot be changed for this purpose.
"""

Headers = tuple[tuple[bytes, bytes], ...]

_DO_NOT_STORE = (
    (b"CDN-Cache-Control", b"no-store"),  # RFC 9213
    (b"Surrogate-Control", b"no-store"),  # Varnish, Squid and Fastly
    (b"X-Accel-Expires", b"0"),  # nginx
)
"""These override `Cache-Control`, also in a cache that ignores `Vary`. Browsers ignore them."""

FOR_SAME_AUTHORIZATION = ((b"Vary", b"Authorization"), *_DO_NOT_STORE)
"""For a response that needed an Authorization header."""

FOR_ONE_REQUEST = ((b"Vary", b"*"), *_DO_NOT_STORE)
"""For a response that depended on what a cache cannot check, such as the expiry of a link."""


def add_private_headers(headers: Headers, private_headers: Headers) -> Headers:
    """Keep an existing `Cache-Control`, and join `Vary`, of which some caches read one line."""
    if {b"Cache-Control", b"Vary"}.isdisjoint(dict(headers)):
        return (*headers, *private_headers)
    added = dict(private_headers)
    if b"Cache-Control" in dict(headers):
        added.pop(b"Cache-Control", None)
    if added.get(b"Vary", b"*") != b"*":  # nginx recognizes the star only on its own.
        values = [value for name, value in headers if name == b"Vary"]
        added[b"Vary"] = b", ".join((*values, added[b"Vary"]))
    return (*(header for header in headers if header[0] not in added), *added.items())
