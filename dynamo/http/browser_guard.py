"""Protection against web pages that send requests to a node through a visitor's browser.

A browser sends requests for any page that it shows, also to nodes that only its own machine or
network can reach. Two attacks are possible, and each has its check:

- A page of another site changes data (cross-site request forgery). Browsers name the page's site in
  `Origin` or `Sec-Fetch-Site`, so such a write is refused.
- A page reads data by letting its own host name resolve to the node's address (DNS rebinding).
  A node therefore only answers to IP addresses, to `localhost` and to the configured names.

Other clients do not send these headers, and use the node's configured name or address.

A third check concerns all clients. The same path means different things on the API port and on the
S3 port, and a signature covers the host with its port. So a request that was signed for one port is
refused on the other, which is shown by the port in its Host header.

A node also refuses changes from webhooks and mirrors, except on its S3 port.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Mapping
from functools import lru_cache

from dynamo.errors import BadRequest
from dynamo.http.request_head import SAFE_METHODS, RequestHead

Guard = Callable[[RequestHead], None]
"""Check the head of a request. Raise `BadRequest` if the request must not be served."""

HOSTS_MAX = 1000
"""Valid values of the header `Host` that are remembered."""

FROM_PAGES = frozenset((b"origin", b"sec-fetch-site"))
"""The headers in which a browser names the page that asks."""

DELIVERY_HEADER = b"x-dynamo-delivery"
"""Marks a request that a node sends to an address that a user has chosen."""

_OF_STRANGERS = FROM_PAGES | {DELIVERY_HEADER}
_OWN_SITE = frozenset((b"same-origin", b"none"))
_PORT = re.compile(r":[0-9]*\Z")
_DEFAULT_PORT = {"http": ":80", "https": ":443"}
_ENDS_IN_NUMBER = re.compile(r"(?:.*\.)?(?:[0-9]+|0x[0-9a-f]*)")
"""Matches an IPv4 address in any notation. Browsers and the C library read a host whose last label
is a number as an address, so no host name can match."""

_SENT_BY_BROWSERS = (b"origin", b"sec-fetch-site", b"sec-fetch-mode", b"accept-language")
"""Every request of a browser has at least one of these headers. Other nodes send none of them."""


def everybody(head: RequestHead) -> None:
    """Let every request pass."""


def only_members(head: RequestHead) -> None:
    """Refuse browsers and deliveries. Only other nodes use the port that this protects."""
    _refuse_delivery(head)
    for name in _SENT_BY_BROWSERS:
        if name in head.fields:
            raise BadRequest("other_site", "This port is for other nodes, not for web pages.", 403)


def guard_clients(names: Iterable[str], other_ports: Container[str] = ()) -> Guard:
    """Return the guard for the clients' port of a node that has these host names.

    `other_ports` are those of its S3 API, each with a colon, such as `:9001`.
    """
    known = frozenset(_without_dot(name.lower()) for name in names)

    @lru_cache(maxsize=HOSTS_MAX)  # Nearly all requests have the same few values.
    def require_own(sent: bytes) -> None:
        host = _text(sent)
        _require_port(host, other_ports)
        if host and not is_own_host(host, known):
            raise _misdirected(host)

    def check(head: RequestHead) -> None:
        sent = head.fields.get(b"host", b"")
        require_own(sent)
        if head.method in SAFE_METHODS or _OF_STRANGERS.isdisjoint(head.fields):
            return
        _refuse_delivery(head)
        if _asked_by_other_site(head.fields, sent, known):
            raise BadRequest(
                "other_site", "A web page of another site may not change anything.", 403
            )

    return check


def guard_s3(
    names: Iterable[str],
    other_ports: Container[str] = (),
    is_visit: Callable[[RequestHead], bool] = lambda head: False,
) -> Guard:
    """Return the guard for the S3 port of a node that has these host names.

    `other_ports` are those of its other APIs, each with a colon, such as `:8001`.

    A bucket's name may stand before the node's. The S3 API itself decides about pages of other
    sites, because each bucket has rules for them. The visit of a web site (`is_visit`) may name the
    site's own domain.
    """
    known = frozenset(_without_dot(name.lower()) for name in names)

    @lru_cache(maxsize=HOSTS_MAX)
    def require_own(sent: bytes) -> None:
        host = _text(sent)
        _require_port(host, other_ports)
        parents = _without_dot(_PORT.sub("", host)).split(".")
        is_bucket = any(".".join(parents[at:]) in known for at in range(1, len(parents)))
        if host and not is_bucket and not is_own_host(host, known):
            raise _misdirected(host)

    def check(head: RequestHead) -> None:
        try:
            require_own(head.fields.get(b"host", b""))
        except BadRequest:
            if not is_visit(head):
                raise

    return check


@lru_cache(maxsize=HOSTS_MAX)  # Nearly all requests have the same few values.
def name_before(header: bytes, host_names: frozenset[str]) -> str:
    """Return what stands before one of `host_names` in a Host header, "" if nothing does."""
    host = header.decode("latin-1").lower().partition(":")[0].removesuffix(".")
    if host in host_names:
        return ""
    labels = host.split(".")
    # The names of buckets may have dots, and one name of a node may end in another.
    starts = (at for at in range(1, len(labels)) if ".".join(labels[at:]) in host_names)
    return ".".join(labels[: next(starts, 0)])


def is_from_other_site(fields: Mapping[bytes, bytes]) -> bool:
    """Return True if a browser sent a request with these headers for a page of another site."""
    return _asked_by_other_site(fields, fields.get(b"host", b""), frozenset())


def _refuse_delivery(head: RequestHead) -> None:
    """Refuse the request of a webhook or a mirror. Its sender does not know all ports of members,
    and this port might trust it because of its address."""
    if DELIVERY_HEADER in head.fields:
        raise BadRequest(
            "misdirected", "Webhooks and mirrors may not call this port of a node.", 421
        )


def _text(value: bytes) -> str:
    """Return the value of a header that has a host, for comparisons."""
    return value.decode("latin-1").strip().lower()


def _require_port(host: str, other_ports: Container[str]) -> None:
    port = _PORT.search(host)
    if port is not None and port[0] in other_ports:
        raise BadRequest(
            "misdirected", f"The request is for port {port[0][1:]}, which serves another API.", 421
        )


def _misdirected(host: str) -> BadRequest:
    return BadRequest(
        "misdirected",
        f"This node does not answer to the host name {_PORT.sub('', host)!r}. "
        "If it should, add the name to `advertise.names` in its configuration.",
        421,
    )


def require_json(fields: Mapping[bytes, bytes]) -> None:
    """Refuse a browser's request whose body is not declared as JSON.

    A page may send a few other types to any site, such as `text/plain`. For JSON the browser first
    asks the node for permission (CORS preflight), which the node never gives.
    """
    kind = fields.get(b"content-type", b"").partition(b";")[0].strip().lower()
    from_browser = not FROM_PAGES.isdisjoint(fields)
    if from_browser and kind != b"application/json":
        raise BadRequest("bad_content_type", "Send JSON with Content-Type: application/json.", 415)


def is_own_host(host: str, names: frozenset[str]) -> bool:
    """Return True if a Host header has a name of this node or any IP address."""
    if host.startswith("["):
        return True
    name = _without_dot(_PORT.sub("", host))
    is_local = name == "localhost" or name.endswith(".localhost")  # RFC 6761 §6.3
    return is_local or name in names or _ENDS_IN_NUMBER.fullmatch(name) is not None


def _asked_by_other_site(fields: Mapping[bytes, bytes], sent: bytes, names: frozenset[str]) -> bool:
    """Return True if a browser sent this request for a page of another site."""
    if fields.get(b"sec-fetch-site", b"none").strip().lower() not in _OWN_SITE:
        return True
    if b"origin" not in fields:
        return False
    scheme, _, origin = _text(fields[b"origin"]).partition("://")
    port = _DEFAULT_PORT.get(scheme)
    if port is None:
        return True
    # A reverse proxy may have replaced the Host header. The origin then still has the name that the
    # browser used, which the configuration lists.
    return origin.removesuffix(port) != _text(sent).removesuffix(port) and origin not in names


def _without_dot(name: str) -> str:
    return name.removesuffix(".")
