"""The address at which other machines reach this one."""

import ipaddress
import socket
import struct
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
lazy from fcntl import ioctl

import click

from dynamo.cli.support.terminal import print_message
from dynamo.client.node_list import is_loopback

ROUTE_PROBES = (("192.0.2.1", 9), ("2001:db8::1", 9))
"""Documentation addresses (RFC 5737, 3849), used to find the default route."""

LOOPBACK = "127.0.0.1"

_GET_FLAGS = 0x8913
_GET_ADDRESS = 0x8915
_IS_UP = 1
"""SIOCGIFFLAGS, SIOCGIFADDR and IFF_UP of Linux."""


address_option = click.option(
    "--address",
    metavar="HOST",
    help="The address at which other machines reach this one. Detected automatically by default.",
)


def check_address(text: str) -> str:
    """Return the host in the option --address. Raise `click.UsageError` if it has a port."""
    address = text.strip("[]")
    if address.count(":") == 1:
        raise click.UsageError(
            "--address takes a host without a port. For other ports, use settings such as "
            "listen.api=HOST:PORT."
        )
    return address


def choose_address(seeds: Sequence[str] = ()) -> str:
    """Choose and print the local address that routes to the first seed or the default gateway.

    Without a route, prompt on a terminal if there are several addresses.
    """
    host, _, port = seeds[0].rpartition(":") if seeds else ("", "", "")
    seed = [(host.strip("[]"), int(port))] if host and port.isdecimal() else []
    routed_address = next(filter(None, map(_source_address, (*seed, *ROUTE_PROBES))), "")
    addresses = [routed_address] if routed_address else list(_interface_addresses())
    if not addresses:
        print_message(
            t"This machine has no network address, so the node uses {LOOPBACK}, which only local "
            t"programs can reach."
        )
        return LOOPBACK
    if not routed_address:
        print_message(
            t"This machine has no default route. Its addresses are {', '.join(addresses)}."
        )
    if len(addresses) > 1 and sys.stdin.isatty():
        prompt = "At which address do other machines reach it?"
        return check_address(click.prompt(prompt, addresses[0], prompt_suffix=" ", err=True))
    print_message(t"The node uses the address {addresses[0]}. Override it with --address.")
    return addresses[0]


def _source_address(destination: tuple[str, int]) -> str:
    """Return the local source address for reaching `destination`, or "" if there is no route."""
    try:
        family = socket.getaddrinfo(*destination, type=socket.SOCK_DGRAM)[0][0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(destination)  # For UDP this sends nothing.
            source_address = str(probe.getsockname()[0])
    except OSError, OverflowError, UnicodeError:
        return ""
    # A link-local IPv6 address is unusable without an interface name.
    is_unusable = ":" in source_address and ipaddress.ip_address(source_address).is_link_local
    return "" if is_unusable else source_address


def _interface_addresses() -> Iterator[str]:
    """Yield the IPv4 address of each interface that is up (Linux only)."""
    if sys.platform != "linux":
        return
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with suppress(OSError):  # The interface has no such address.
                request = struct.pack("40s", name.encode())
                (flags,) = struct.unpack_from("H", ioctl(probe, _GET_FLAGS, request), 16)
                address = socket.inet_ntoa(ioctl(probe, _GET_ADDRESS, request)[20:24])
                if flags & _IS_UP and not is_loopback(address):
                    yield address


def format_host_port(host: str, port: int) -> str:
    """Format HOST:PORT, with brackets for IPv6."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def wildcard_address(address: str) -> str:
    """Return the wildcard address of the same family as `address`."""
    return "::" if ":" in address else "0.0.0.0"
