"""The addresses of targets, and which of them a node must not call."""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple
from urllib.parse import quote, urlsplit

IpAddress = IPv4Address | IPv6Address

DELIVERY_HEADER = b"x-dynamo-delivery"
"""The header by which a node knows that a request comes from a webhook or a mirror."""

_PORTS = {"http": 80, "https": 443}
_AS_IT_IS = "/?%:@!$&'()*+,;="


class TargetUrl(NamedTuple):
    """The URL of a target, in parts."""

    scheme: str
    host: str
    port: int
    path: str
    """The path and the query as a request has them. It begins with a slash."""

    @property
    def host_and_port(self) -> str:
        """Both, even if the port is the usual one."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def authority(self) -> str:
        """The value of the header `Host`."""
        return self.host_and_port.removesuffix(f":{_PORTS[self.scheme]}")

    @property
    def origin(self) -> str:
        """The URL without its path and its query, which are the password of many webhooks."""
        return f"{self.scheme}://{self.authority}"


def parse_url(text: str) -> TargetUrl:
    """Return the parts of a URL. Raise `ValueError` with words that follow "the URL"."""
    if re.search(r"[\x00-\x20\x7f]", text):
        raise ValueError("has a space or a control character; write a space as %20")
    try:
        parts = urlsplit(text)
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
        path = quote((parts.path or "/") + (parts.query and f"?{parts.query}"), _AS_IT_IS)
    except ValueError:
        raise ValueError("has no valid host and port; use e.g. http://192.0.2.7:8080/") from None
    if parts.scheme not in _PORTS or not re.fullmatch(r"[\w.:-]+", host) or port == 0:
        raise ValueError("is not like http://HOST:PORT/PATH or https://HOST/PATH; write it so")
    if parts.username is not None:
        raise ValueError("has a user's name; leave it out, and give the password in its own key")
    return TargetUrl(parts.scheme, host, port or _PORTS[parts.scheme], path)


def read_ip(host: str) -> IpAddress | None:
    """Return the IP address that a host stands for, or None if it is a name.

    An IPv4 address that is written as one of IPv6 becomes the former.
    """
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def can_reach(listener: IpAddress, called: IpAddress, caller: IpAddress) -> bool:
    """Return True if a connection from `caller` to `called` may end at a listener on that port.

    A listener on all interfaces is one of the caller's machine.
    """
    if called.is_unspecified:
        return True  # The system takes this for an address of its own.
    if listener.is_unspecified:
        return called.is_loopback or called == caller
    return called == listener
