"""IP address checks that keep outbound requests away from the cluster's own listeners."""

from ipaddress import IPv4Address, IPv6Address, ip_address

IpAddress = IPv4Address | IPv6Address


def parse_ip_literal(host: str) -> IpAddress | None:
    """Parse an IP literal, unwrapping IPv4-mapped addresses. Return None for a hostname."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def can_reach(listener: IpAddress, destination: IpAddress, source: IpAddress) -> bool:
    """Return True if a connection from `source` to `destination` could reach `listener`.

    A wildcard listener is assumed to be on the caller's machine.
    """
    if destination.is_unspecified:
        return True  # The OS treats the unspecified address as localhost.
    if listener.is_unspecified:
        return destination.is_loopback or destination == source
    return destination == listener
