"""The addresses of targets, and which of them a node must not call."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address

IpAddress = IPv4Address | IPv6Address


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
