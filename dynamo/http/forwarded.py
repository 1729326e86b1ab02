"""Derives a request's client and public origin from its connection and `X-Forwarded-*` headers.

Any client can send these headers, so they identify it only if the connection comes from a trusted
proxy. `Forwarded` (RFC 7239) and `X-Real-IP` are never believed: a proxy that sets one family of
headers passes the others on as the client wrote them.

A proxy that buffers a body reports for how long in the zone of the address that it writes into
`X-Forwarded-For`, as in `192.0.2.1%age=9.5s`. A header of its own could be forged, because
a proxy that does not know it passes it on.
"""

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

import msgspec

from dynamo.http.request_head import is_valid_host

HOPS_MAX = 32
"""Maximum number of `X-Forwarded-For` entries that are read."""

BUFFERED_S_MAX = 24 * 3600
"""The longest delay that is believed. It is enough for 5 GiB at 0.5 Mbit/s."""

PROXY_HEADERS = frozenset(
    (
        *(b"forwarded", b"via", b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto"),
        *(b"x-forwarded-port", b"x-forwarded-scheme", b"x-forwarded-server", b"x-real-ip"),
        *(b"x-client-ip", b"true-client-ip", b"cf-connecting-ip", b"cdn-loop"),
        *(b"x-forwarded-prefix", b"x-forwarded-ssl", b"x-forwarded-protocol", b"x-forwarded-user"),
        *(b"x-envoy-external-address", b"tailscale-funnel-request", b"fly-client-ip"),
    )
)
"""Headers which show that a request was forwarded, whether or not its proxy is trusted."""

_AGE = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,3})?)(m?)s")
_PLAIN_HTTP = re.compile(rb'\bproto="?http\b', re.IGNORECASE)
_WITH_PORT = re.compile(r"\[(.+)\](?::[0-9]+)?|([0-9.]+):[0-9]+")


class RequestSource(msgspec.Struct, frozen=True):
    """Where a request came from, and how its client addressed the store."""

    address: str
    """The client's IP address, or "" if a trusted proxy has reported something else."""

    is_secure: bool
    """True if the client used TLS."""

    origin: str
    """The base of URLs in the response, such as `https://store.example.com`. The client can
    influence it, so it must not be used for authorization."""

    buffered_s: float = 0.0
    """The time between the request's arrival at the nearest trusted proxy and its forwarding."""

    is_proxy: bool = False
    """True if `address` has forwarded the request, and its client's address is missing or cannot be
    believed. Any client can claim this, so it must only ever take permissions away."""

    is_reported_insecure: bool = False
    """True if such a proxy says that its client has not used TLS."""


class TrustedProxies:
    """The addresses and networks whose `X-Forwarded-*` headers are believed."""

    def __init__(self, networks: Iterable[str] = ()) -> None:
        self._networks = [ip_network(network) for network in networks]

    def find_source(self, peer: str, is_tls: bool, fields: Mapping[bytes, bytes]) -> RequestSource:
        """Return the source of a request with the headers `fields` on a connection from `peer`."""
        is_forwarded = not PROXY_HEADERS.isdisjoint(fields)
        host = fields.get(b"host", b"").decode("latin-1")
        schemes = _split_entries(fields, b"x-forwarded-proto")
        if not self._is_trusted(_parse_address(peer)):
            # Anybody may ask for https URLs. That grants nothing, and makes them work behind a
            # proxy that is not listed.
            origin = _format_origin(is_tls or "https" in schemes, host)
            is_plain = "http" in schemes or bool(_PLAIN_HTTP.search(fields.get(b"forwarded", b"")))
            return RequestSource(
                peer, is_tls, origin, is_proxy=is_forwarded, is_reported_insecure=is_plain
            )
        reported_chain = _split_entries(fields, b"x-forwarded-for")
        chain = reported_chain or [peer]
        chain[-1], _, age = chain[-1].partition("%age=")
        address, hops = self._find_client_in_chain(chain)
        scheme = _outermost_trusted_entry(schemes, hops)
        is_secure = scheme == "https" if scheme else is_tls
        public_host = _outermost_trusted_entry(_split_entries(fields, b"x-forwarded-host"), hops)
        # Some proxies omit the port from this header although they preserve the Host header.
        is_rewritten = public_host not in ("", host.lower(), host.lower().rpartition(":")[0])
        if is_rewritten and is_valid_host(public_host.encode("latin-1")):
            host = public_host
        # The outermost trusted proxy may have reported no client, or an unlisted proxy.
        is_proxy = is_forwarded and hops != len(reported_chain)
        origin = _format_origin(is_secure, host)
        return RequestSource(address, is_secure, origin, _parse_age(age), is_proxy)

    def _find_client_in_chain(self, chain: list[str]) -> tuple[str, int]:
        """Return the client's address, and its position in `chain`, counted from the right.

        Each proxy appends its peer. Entries to the left of an untrusted one may be forged.
        """
        hops = 1
        while hops < len(chain) and self._is_trusted(_parse_address(chain[-hops])):
            hops += 1
        return str(_parse_address(chain[-hops]) or ""), hops

    def _is_trusted(self, address: IPv4Address | IPv6Address | None) -> bool:
        return address is not None and any(address in network for network in self._networks)


def _split_entries(fields: Mapping[bytes, bytes], name: bytes) -> list[str]:
    value = fields.get(name)
    if not value:
        return []
    return [entry.strip() for entry in value.lower().decode("latin-1").split(",")[-HOPS_MAX:]]


def _outermost_trusted_entry(entries: list[str], hops: int) -> str:
    """Return the entry of the outermost trusted proxy, or "". Proxies may append or overwrite."""
    return entries[-hops:][0] if entries else ""


def _parse_age(text: str) -> float:
    match = _AGE.fullmatch(text)
    age_s = float(match[1]) / (1000 if match[2] else 1) if match else 0.0
    return min(age_s, BUFFERED_S_MAX)


def _format_origin(is_secure: bool, host: str) -> str:
    return f"https://{host}" if is_secure else f"http://{host}"


@lru_cache(maxsize=256)
def _parse_address(text: str) -> IPv4Address | IPv6Address | None:
    """Parse an IP address, ignoring a port or zone. IPv4-mapped addresses become IPv4."""
    if match := _WITH_PORT.fullmatch(text):
        text = match[1] or match[2]
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
