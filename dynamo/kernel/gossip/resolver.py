"""The lookup of the host names to which gossip sends datagrams."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.interfaces import IResolutionReceiver
from zope.interface import implementer

KEPT_S = 30.0
"""Seconds until a host name is looked up again."""
AGAIN_S = 1.0
"""Seconds until a failed lookup is tried again."""
NAMES_MAX = 10_000
"""Number of addresses remembered. If there are more, all are forgotten and looked up anew."""

LOOK_UPS_MAX = 64
"""Number of lookups at the same time. They share the few threads of the reactor."""

Where = tuple[str, int]


MAPPED = "::ffff:"
"""The prefix under which a socket for both families knows IPv4 addresses."""


def without_mapping(ip: str) -> str:
    """Return an IP address as it is written in the record of a member."""
    return ip.removeprefix(MAPPED) if "." in ip else ip


def format_address(ip: str, port: int) -> str:
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


@implementer(IResolutionReceiver)
@attrs.define(eq=False)
class _Addresses:
    """The receiver of one lookup. It calls `ended` with all IP addresses that were found."""

    ended: Callable[[list[str]], None]
    _found: list[str] = attrs.field(factory=list)

    def resolutionBegan(self, resolutionInProgress: object) -> None:
        """Do nothing, because a lookup is never cancelled."""

    def addressResolved(self, address: Any) -> None:
        self._found.append(address.host)

    def resolutionComplete(self) -> None:
        self.ended(self._found)


def resolve_host(reactor: Any, host: str, port: int, ended: Callable[[list[str]], None]) -> None:
    """Call `ended` with all IPv4 and IPv6 addresses of a host, or with none if the lookup fails."""
    try:
        reactor.nameResolver.resolveHostName(_Addresses(ended), host, port, None, "UDP")
    except ValueError:  # The name cannot be encoded.
        ended([])


class Resolver:
    """The lookup from "host:port" to an IP address and a port.

    Numeric addresses are used as they are. The reactor looks up host names, in both families. A
    name in use is looked up again every `KEPT_S` seconds, because it may have got another address.
    `clock` is the reactor.
    """

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self.own_ip = "0.0.0.0"
        """The IP address of the socket that sends the datagrams."""
        self._known: dict[str, Where] = {}
        """The last IP address and port found for each address."""
        self._fresh_until: dict[str, float] = {}
        """Time to look up each host name again. Numeric addresses are not in it."""
        self._looking = 0

    def now(self, address: str) -> Where | None:
        """Return the IP address and port as known now, and start a lookup if one is due.

        The result is None if the name has not been found yet or the address is not valid.
        """
        known = self._known.get(address)
        if known is not None and address not in self._fresh_until:
            return known
        host, _, digits = address.rpartition(":")
        if not host or not digits.isdecimal() or not 0 < int(digits[:6]) < 65536:
            return None
        host, port = host.strip("[]"), int(digits)
        if len(self._known) + len(self._fresh_until) > NAMES_MAX:
            self._known.clear()
            self._fresh_until.clear()
        try:
            ipaddress.ip_address(host)
        except ValueError:
            self._look_up(address, host, port)
            return self._known.get(address)
        self._known[address] = (self._choose([host]), port)
        return self._known[address]

    def name_sender(self, source: Where, address: str | None) -> str:
        """Return the address to which a datagram from `source` is answered.

        `address` is that of the member which the datagram names as its origin. If that leads to
        `source`, it is the result, because only a member's own address gets news. If it does not,
        the member may have come back with another IP address, so its host name is looked up soon.
        """
        ip, port = without_mapping(source[0]), source[1]
        if address is not None and address in self._fresh_until:
            found = self.now(address)
            if found is not None and (without_mapping(found[0]), found[1]) == (ip, port):
                return address
            soon = self._clock.seconds() + AGAIN_S
            self._fresh_until[address] = min(self._fresh_until.get(address, soon), soon)
        return format_address(ip, port)

    def is_of_other_family(self, address: str) -> bool:
        """Return True if an address is known, and the socket cannot send to its family."""
        known = self._known.get(address)
        return known is not None and (":" in known[0]) != (":" in self.own_ip)

    def _choose(self, found: list[str]) -> str:
        """Return the one of these IP addresses that datagrams go to.

        IPv4 comes first if the socket has it, because a node that listens on a name does the same.
        """
        has_ipv4 = ":" not in self.own_ip or self.own_ip == "::"
        ip = min(found, key=lambda each: (":" in each) == has_ipv4)
        return MAPPED + ip if self.own_ip == "::" and ":" not in ip else ip

    def _look_up(self, address: str, host: str, port: int) -> None:
        now = self._clock.seconds()
        if now < self._fresh_until.get(address, 0) or self._looking >= LOOK_UPS_MAX:
            return
        self._fresh_until[address] = now + KEPT_S
        self._looking += 1

        def ended(found: list[str]) -> None:
            self._looking -= 1
            if found:
                self._known[address] = (self._choose(found), port)
            else:
                self._fresh_until[address] = self._clock.seconds() + AGAIN_S

        resolve_host(self._clock, host, port, ended)
