"""Protection against CSRF, DNS rebinding and misdirected requests.

- CSRF: writes are rejected if `Origin` or `Sec-Fetch-Site` indicates another site, unless a CORS
  rule allows them (`dynamo.http.cors`).
- DNS rebinding: the Host header must be an IP address, `localhost` or a configured name.
- Cross-port replay: a path means different things on the REST and S3 ports. Signatures cover the
  Host header, so a request whose Host header names the other port is rejected.
- SSRF: writes from webhooks and mirrors are accepted only on the S3 port.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from functools import lru_cache

from msgspec.structs import replace

from dynamo.errors import BadRequest
from dynamo.http.request_head import SAFE_METHODS, RequestHead

Guard = Callable[[RequestHead], None]
"""Checks request headers, and raises `BadRequest` to reject the request."""

HOSTS_MAX = 1000
"""Size of the cache of validated Host headers."""

PAGE_ORIGIN_HEADERS = frozenset((b"origin", b"sec-fetch-site"))
"""Headers in which a browser identifies the requesting page."""

DELIVERY_HEADER = b"x-dynamo-delivery"
"""Identifies a webhook or mirror request, which a node sends to a user-supplied URL."""

_UNTRUSTED_SOURCE_HEADERS = PAGE_ORIGIN_HEADERS | {DELIVERY_HEADER}
_OWN_SITE = frozenset((b"same-origin", b"none"))
_PORT = re.compile(r":[0-9]*\Z")
_DEFAULT_PORT = {"http": ":80", "https": ":443"}
_ENDS_IN_NUMBER = re.compile(r"(?:.*\.)?(?:[0-9]+|0x[0-9a-f]*)")
"""Matches an IPv4 address in any notation. Browsers and the C library read a host whose last label
is a number as an address, so no host name can match."""

_BROWSER_HEADERS = (b"origin", b"sec-fetch-site", b"sec-fetch-mode", b"accept-language")
"""Browsers always send at least one of these headers; peers send none."""


def allow_all(head: RequestHead) -> None:
    """Accept every request."""


def guard_peer_port(head: RequestHead) -> None:
    """Guard the peer port: reject browsers, webhooks and mirrors."""
    _reject_webhook_or_mirror(head)
    if not head.fields.keys().isdisjoint(_BROWSER_HEADERS):
        raise BadRequest("other_site", "This port is for other nodes, not for web pages.", 403)


def make_rest_guard(names: Iterable[str], other_ports: Container[str] = ()) -> Guard:
    """Return the guard for the REST port of a node with these host names.

    `other_ports` lists the S3 ports, in the form `:9001`.
    """
    host_names = frozenset(_strip_trailing_dot(name.lower()) for name in names)

    @lru_cache(maxsize=HOSTS_MAX)
    def require_own_host(host_header: bytes) -> None:
        host = _normalize_header(host_header)
        _reject_other_port(host, other_ports)
        if host and not is_own_host(host, host_names):
            raise _misdirected_error(host)

    def check_head(head: RequestHead) -> None:
        host_header = head.fields.get(b"host", b"")
        require_own_host(host_header)
        if head.method in SAFE_METHODS or _UNTRUSTED_SOURCE_HEADERS.isdisjoint(head.fields):
            return
        _reject_webhook_or_mirror(head)
        if _is_cross_site(head.fields, host_header, host_names):
            raise BadRequest(
                "other_site", "Cross-site write requests from browsers are not allowed.", 403
            )

    return check_head


def make_s3_guard(
    names: Iterable[str],
    other_ports: Container[str] = (),
    is_website_request: Callable[[RequestHead], bool] = lambda head: False,
) -> Guard:
    """Return the guard for the S3 port of a node with these host names.

    `other_ports` lists the ports of the other APIs, in the form `:8001`. Virtual-hosted-style names
    are accepted, as are custom domains in website requests. Cross-origin requests are left to
    each bucket's CORS rules.
    """
    host_names = frozenset(_strip_trailing_dot(name.lower()) for name in names)

    @lru_cache(maxsize=HOSTS_MAX)
    def require_own_host(host_header: bytes) -> None:
        host = _normalize_header(host_header)
        _reject_other_port(host, other_ports)
        labels = _strip_trailing_dot(_PORT.sub("", host)).split(".")
        is_bucket = any(".".join(labels[index:]) in host_names for index in range(1, len(labels)))
        if host and not is_bucket and not is_own_host(host, host_names):
            raise _misdirected_error(host)

    def check_head(head: RequestHead) -> None:
        try:
            require_own_host(head.fields.get(b"host", b""))
        except BadRequest:
            if not is_website_request(head):
                raise

    return check_head


@lru_cache(maxsize=HOSTS_MAX)
def find_subdomain(header: bytes, host_names: frozenset[str]) -> str:
    """Return the subdomain that precedes one of `host_names` in a Host header, or ""."""
    host = header.decode("latin-1").lower().partition(":")[0].removesuffix(".")
    if host in host_names:
        return ""
    labels = host.split(".")
    # Bucket names may contain dots, and one host name may be a suffix of another.
    starts = (index for index in range(1, len(labels)) if ".".join(labels[index:]) in host_names)
    return ".".join(labels[: next(starts, 0)])


def without_page_origin(head: RequestHead) -> RequestHead:
    """Return a request that a guard checks for everything but CSRF."""
    fields = {name: value for name, value in head.fields.items() if name not in PAGE_ORIGIN_HEADERS}
    return replace(head, fields=fields)


def is_from_browser(fields: Mapping[bytes, bytes]) -> bool:
    """Guess whether a browser has sent a request. Over plain HTTP, only its name shows that."""
    has_browser_name = fields.get(b"user-agent", b"").startswith(b"Mozilla/")
    return has_browser_name or not PAGE_ORIGIN_HEADERS.isdisjoint(fields)


def is_from_other_site(fields: Mapping[bytes, bytes]) -> bool:
    """Return True if the headers indicate a cross-site browser request."""
    return _is_cross_site(fields, fields.get(b"host", b""), frozenset())


def _reject_webhook_or_mirror(head: RequestHead) -> None:
    """Reject webhook and mirror requests. Their sender cannot block every cluster port itself, and
    this port might trust the sender's address."""
    if DELIVERY_HEADER in head.fields:
        raise BadRequest(
            "misdirected", "Webhooks and mirrors may not call this port of a node.", 421
        )


def _normalize_header(value: bytes) -> str:
    """Normalize a Host or Origin header for comparison."""
    return value.decode("latin-1").strip().lower()


def _reject_other_port(host: str, other_ports: Container[str]) -> None:
    port = _PORT.search(host)
    if port is not None and port[0] in other_ports:
        raise BadRequest(
            "misdirected", f"The request is for port {port[0][1:]}, which serves another API.", 421
        )


def _misdirected_error(host: str) -> BadRequest:
    return BadRequest(
        "misdirected",
        f"This node does not accept the host name {_PORT.sub('', host)!r}. "
        "If it should, add the name to `advertise.names` in its configuration.",
        421,
    )


def require_json(fields: Mapping[bytes, bytes]) -> None:
    """Reject a browser request whose Content-Type is not JSON.

    Pages may send types such as `text/plain` to any site. JSON requires a CORS preflight, which the
    node grants only for the routes of files.
    """
    content_type = fields.get(b"content-type", b"").partition(b";")[0].strip().lower()
    from_browser = not PAGE_ORIGIN_HEADERS.isdisjoint(fields)
    if from_browser and content_type != b"application/json":
        raise BadRequest("bad_content_type", "Send JSON with Content-Type: application/json.", 415)


def is_own_host(host: str, names: frozenset[str]) -> bool:
    """Return True if a Host header has a name of this node or any IP address."""
    if host.startswith("["):
        return True
    name = _strip_trailing_dot(_PORT.sub("", host))
    is_local = name == "localhost" or name.endswith(".localhost")  # RFC 6761 §6.3
    return is_local or name in names or _ENDS_IN_NUMBER.fullmatch(name) is not None


def _is_cross_site(
    fields: Mapping[bytes, bytes], host_header: bytes, names: frozenset[str]
) -> bool:
    if fields.get(b"sec-fetch-site", b"none").strip().lower() not in _OWN_SITE:
        return True
    if b"origin" not in fields:
        return False
    scheme, _, origin = _normalize_header(fields[b"origin"]).partition("://")
    port = _DEFAULT_PORT.get(scheme)
    if port is None:
        return True
    # A reverse proxy may have replaced the Host header. The origin then still has the name that the
    # browser used, which the configuration lists.
    return (
        origin.removesuffix(port) != _normalize_header(host_header).removesuffix(port)
        and origin not in names
    )


def _strip_trailing_dot(name: str) -> str:
    return name.removesuffix(".")
