"""Expands the configured seeds into IP addresses, and keeps them current.

A host name stands for all its IPv4 and IPv6 addresses, so one DNS name can list a whole cluster.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import NamedTuple, Protocol

from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.defer import Deferred

from dynamo.common.local_addresses import is_local_address
from dynamo.kernel.gossip.resolver import RETRY_S, TTL_S, HostPort, format_address, resolve_host
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.runtime.repeater import Repeater

ADDRESSES_MAX = 256
"""Maximum number of addresses used per host name."""


class SeedResponses(NamedTuple):
    """Who has answered at a seed."""

    names: frozenset[str]
    silent_addresses: tuple[str, ...]
    """Those at which nobody has. A name that does not resolve is its own address."""


class SeedListener(Protocol):
    """The node that uses the seeds. `NodeGossipHost` implements it."""

    @property
    def needs_seeds(self) -> bool:
        """True until the node has found its cluster. Names are resolved more often until then."""

    def seeds_resolved(self) -> None:
        """React to a successful lookup."""


class SeedResolver:
    """The addresses of the `configured` seeds. `clock` is the reactor."""

    def __init__(
        self,
        configured: Iterable[HostPort],
        clock: INodeReactor,
        listener: SeedListener,
        listen_address: HostPort = ("", 0),
        is_local: Callable[[str], bool] = is_local_address,
    ) -> None:
        """`listen_address` is the address of this node's cluster port."""
        self._clock = clock
        self._listener = listener
        self._listen_address = listen_address
        self._is_local = is_local
        self._resolved = {seed: [seed] if _is_ip_address(seed) else [] for seed in configured}
        named_seeds = (seed for seed, addresses in self._resolved.items() if not addresses)
        self._lookups = [Repeater(clock, partial(self._resolve, seed)) for seed in named_seeds]
        self._stopped = False

    @property
    def addresses(self) -> list[str]:
        """All addresses known so far, as "ip:port"."""
        return [
            format_address(*address)
            for addresses in self._resolved.values()
            for address in addresses
        ]

    @property
    def unresolved(self) -> list[str]:
        """The host names for which no lookup has succeeded yet."""
        return [host for (host, _), addresses in self._resolved.items() if not addresses]

    def match_responses(self, responders: Mapping[str, str]) -> dict[str, SeedResponses]:
        """Return the answers of each seed as it is configured, from the nodes' names by address.

        A node listens in one IP family, so a host name needs an answer at all of its IPv4
        addresses, or at all of its IPv6 addresses.
        """
        seeds = {}
        for seed, resolved in self._resolved.items():
            text = format_address(*seed)
            families: dict[bool, set[str]] = {}
            for ip, port in () if text in responders else resolved:
                families.setdefault(":" in ip, set()).add(format_address(ip, port))
            family = min(
                families.values(),
                key=lambda addresses: len(addresses - responders.keys()),
                default={text},
            )
            names = frozenset(responders[address] for address in family & responders.keys())
            seeds[text] = SeedResponses(names, tuple(sorted(family - responders.keys())))
        return seeds

    def start(self) -> None:
        """Resolve the host names, now and periodically."""
        for lookup in self._lookups:
            lookup.wake()

    def stop(self) -> None:
        self._stopped = True
        for lookup in self._lookups:
            lookup.stop()

    async def _resolve(self, seed: HostPort) -> float:
        lookup = Deferred[list[str]]()
        resolve_host(self._clock, *seed, lookup.callback)
        ips = await lookup
        delay_s = RETRY_S if self._listener.needs_seeds else TTL_S
        if ips and not self._stopped:  # While DNS fails, the last addresses stay in use.
            usable_ips = self._without_own_aliases(ips[:ADDRESSES_MAX], seed[1])
            self._resolved[seed] = [(ip, seed[1]) for ip in usable_ips]
            self._listener.seeds_resolved()
        return delay_s

    def _without_own_aliases(self, ips: list[str], port: int) -> list[str]:
        """Drop this machine's addresses in the other IP family from a dual-stack name.

        The node does not listen there, so it would wait forever for that seed. Local addresses of
        its own family stay: they may belong to other nodes on this machine.
        """
        own_ip, own_port = self._listen_address
        same_family = {ip for ip in ips if (":" in ip) == (":" in own_ip)}
        if port != own_port or not same_family:
            return ips
        return [ip for ip in ips if ip in same_family or not self._is_local(ip)]


def _is_ip_address(seed: HostPort) -> bool:
    return isIPAddress(seed[0]) or isIPv6Address(seed[0])
