"""A non-blocking DNS cache for gossip destinations."""

import ipaddress
from collections.abc import Callable
from math import inf
from typing import Any

import attrs
from twisted.internet.interfaces import IReactorPluggableNameResolver, IResolutionReceiver
from zope.interface import implementer

from dynamo.common.bounds import BoundedMap
from dynamo.log import make_logger
from dynamo.runtime.node_reactor import INodeReactor

TTL_S = 30.0
"""TTL of a successful lookup."""
RETRY_S = 1.0
"""Retry delay after a failed lookup."""
NAMES_MAX = 10_000
"""Maximum number of cached addresses."""

LOOKUPS_MAX = 64
"""Maximum number of concurrent lookups, which share the reactor's small thread pool."""

HostPort = tuple[str, int]


MAPPED_PREFIX = "::ffff:"
"""Prefix of IPv4-mapped addresses on a dual-stack socket."""

log = make_logger()


def unmap_ipv4(ip: str) -> str:
    """Convert an IPv4-mapped IPv6 address to plain IPv4."""
    return ip.removeprefix(MAPPED_PREFIX) if "." in ip else ip


def format_address(ip: str, port: int) -> str:
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


@implementer(IResolutionReceiver)
@attrs.define(eq=False, repr=False)
class _AddressCollector:
    """The receiver of one lookup. It calls `on_complete` with all IP addresses found."""

    on_complete: Callable[[list[str]], None]
    _ips: list[str] = attrs.field(factory=list)

    def resolutionBegan(self, resolutionInProgress: object) -> None:
        """Do nothing, because a lookup is never cancelled."""

    def addressResolved(self, address: Any) -> None:
        self._ips.append(address.host)

    def resolutionComplete(self) -> None:
        self.on_complete(self._ips)


def resolve_host(
    reactor: IReactorPluggableNameResolver,
    host: str,
    port: int,
    on_complete: Callable[[list[str]], None],
) -> None:
    """Call `on_complete` with a host's IPv4 and IPv6 addresses, or none if the lookup fails."""
    try:
        reactor.nameResolver.resolveHostName(
            _AddressCollector(on_complete), host, port, None, "UDP"
        )
    except ValueError:  # The name cannot be encoded.
        on_complete([])


@attrs.define(eq=False, repr=False)
class _CacheEntry:
    resolved: HostPort | None = None
    """The last successful result, which stays in use while lookups fail."""
    expires_at: float = 0.0
    """Infinite for numeric addresses."""
    has_failed: bool = False
    """True if the last lookup returned no address."""


class Resolver:
    """Resolves "host:port" to (IP, port), refreshing names in use every `TTL_S`.

    `clock` is the reactor.
    """

    def __init__(self, clock: INodeReactor) -> None:
        self._clock = clock
        self.own_ip = "0.0.0.0"
        """The IP address of the socket that sends the datagrams."""
        self._cache = BoundedMap[str, _CacheEntry](NAMES_MAX)
        self._lookups_in_flight = 0

    @property
    def cached_count(self) -> int:
        """The number of names in the cache."""
        return len(self._cache)

    def resolve_cached(self, address: str) -> HostPort | None:
        """Return the cached (IP, port), or None if unresolved or invalid. Start a lookup if due."""
        entry = self._cache.touch(address) or _CacheEntry()
        if self._clock.seconds() < entry.expires_at:
            return entry.resolved
        host, _, digits = address.rpartition(":")
        if not host or not digits.isdecimal() or not 0 < int(digits[:6]) < 65536:
            return None
        host = host.strip("[]")
        port = int(digits)
        self._cache[address] = entry
        try:
            ipaddress.ip_address(host)
        except ValueError:
            self._start_lookup(entry, host, port)
        else:
            entry.resolved = (self._choose_ip([host]), port)
            entry.expires_at = inf
        return entry.resolved

    def reply_address(self, source: HostPort, address: str | None) -> str:
        """Return the reply address for a datagram from `source`.

        Prefer the claimed sender's advertised `address` if it resolves to `source`, because updates
        are sent only to advertised addresses. Otherwise the member's IP may have changed, so expire
        its cache entry early.
        """
        ip = unmap_ipv4(source[0])
        port = source[1]
        if address and (entry := self._cache.get(address)) and entry.expires_at < inf:
            resolved = self.resolve_cached(address)
            if resolved is not None and (unmap_ipv4(resolved[0]), resolved[1]) == (ip, port):
                return address
            entry.expires_at = min(entry.expires_at, self._clock.seconds() + RETRY_S)
        return format_address(ip, port)

    def check_unresolved(self, address: str) -> bool:
        """Return True if the last lookup of `address` failed. Start the first one if need be."""
        if address not in self._cache:
            self.resolve_cached(address)
        return self._cache.get(address, _CacheEntry()).has_failed

    def is_of_other_family(self, address: str) -> bool:
        """Return True if `address` resolved to an IP version that the socket cannot send to."""
        resolved = self._cache.get(address, _CacheEntry()).resolved
        return resolved is not None and (":" in resolved[0]) != (":" in self.own_ip)

    def _choose_ip(self, ips: list[str]) -> str:
        """Choose a destination IP. Prefer IPv4 if usable, as a node listening on a name does."""
        has_ipv4 = ":" not in self.own_ip or self.own_ip == "::"
        ip = min(ips, key=lambda candidate: (":" in candidate) == has_ipv4)
        return MAPPED_PREFIX + ip if self.own_ip == "::" and ":" not in ip else ip

    def _start_lookup(self, entry: _CacheEntry, host: str, port: int) -> None:
        if self._lookups_in_flight >= LOOKUPS_MAX:
            return
        entry.expires_at = self._clock.seconds() + TTL_S
        self._lookups_in_flight += 1

        def on_complete(ips: list[str]) -> None:
            self._lookups_in_flight -= 1
            if not (ips or entry.has_failed):
                log.info("DNS has returned no address for {host}. Retrying.", host=host)
            entry.has_failed = not ips
            if ips:
                entry.resolved = (self._choose_ip(ips), port)
            else:
                entry.expires_at = self._clock.seconds() + RETRY_S

        resolve_host(self._clock, host, port, on_complete)
