"""Lookups of the addresses that gossip datagrams go to."""

from typing import Any

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.error import DNSLookupError
from twisted.internet.task import Clock

from dynamo.kernel.gossip.resolver import LOOKUPS_MAX, NAMES_MAX, RETRY_S, TTL_S, Resolver


class NamedClock(Clock):
    """A clock that looks up names as a reactor does. The test answers the lookups in `asked`, with
    IP addresses that are separated by blanks."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[tuple[str, Deferred[str]]] = []
        self.nameResolver = self

    def resolveHostName(self, receiver: Any, name: str, port: int, *more: Any) -> None:
        def tell(found: str) -> None:
            for ip in found.split():
                receiver.addressResolved(
                    (IPv6Address if ":" in ip else IPv4Address)("UDP", ip, port)
                )
            receiver.resolutionComplete()

        self.asked.append((name, Deferred()))
        self.asked[-1][1].addErrback(lambda failure: "").addCallback(tell)


@pytest.mark.parametrize(
    ("own", "found", "chosen", "is_other"),
    [
        ("fd00::1", "fd00::2", "fd00::2", False),
        ("fd00::1", "192.0.2.2 fd00::2", "fd00::2", False),
        ("192.0.2.1", "fd00::2 192.0.2.2", "192.0.2.2", False),
        ("::", "fd00::2", "fd00::2", False),
        ("::", "fd00::2 192.0.2.2", "::ffff:192.0.2.2", False),
        ("0.0.0.0", "fd00::2", "fd00::2", True),
        ("fd00::1", "192.0.2.2", "192.0.2.2", True),
    ],
)
def test_a_name_gives_an_address_to_which_the_own_socket_can_send(
    own: str, found: str, chosen: str, is_other: bool
) -> None:
    clock = NamedClock()
    resolver = Resolver(clock)
    resolver.own_ip = own
    resolver.resolve_cached("n2.lan:7001")
    clock.asked[0][1].callback(found)
    assert resolver.resolve_cached("n2.lan:7001") == (chosen, 7001)
    assert resolver.is_of_other_family("n2.lan:7001") is is_other


def test_ip_addresses_are_not_looked_up() -> None:
    clock = NamedClock()
    resolver = Resolver(clock)
    assert resolver.resolve_cached("192.0.2.1:7001") == ("192.0.2.1", 7001)
    assert resolver.resolve_cached("[::1]:7001") == ("::1", 7001)
    assert clock.asked == []


def test_a_name_that_does_not_resolve_is_looked_up_again_each_second() -> None:
    clock = NamedClock()
    resolver = Resolver(clock)
    for turn in range(1, 20):
        assert resolver.resolve_cached("n2.lan:7001") is None
        assert resolver.resolve_cached("n2.lan:7001") is None
        assert len(clock.asked) == turn
        clock.asked[-1][1].errback(DNSLookupError())
        assert resolver.resolve_cached("n2.lan:7001") is None
        assert len(clock.asked) == turn
        clock.advance(RETRY_S)
    resolver.resolve_cached("n2.lan:7001")
    clock.asked[-1][1].callback("192.0.2.2")
    assert resolver.resolve_cached("n2.lan:7001") == ("192.0.2.2", 7001)


def test_a_resolved_name_is_looked_up_again_after_half_a_minute() -> None:
    """The old address is used until there is a new one."""
    clock = NamedClock()
    resolver = Resolver(clock)
    resolver.resolve_cached("n2.lan:7001")
    clock.asked[0][1].callback("192.0.2.2")
    clock.advance(TTL_S - 1)
    assert resolver.resolve_cached("n2.lan:7001") == ("192.0.2.2", 7001)
    assert len(clock.asked) == 1
    clock.advance(1)
    assert resolver.resolve_cached("n2.lan:7001") == ("192.0.2.2", 7001)
    clock.asked[1][1].callback("192.0.2.9")
    assert resolver.resolve_cached("n2.lan:7001") == ("192.0.2.9", 7001)
    clock.advance(TTL_S)
    resolver.resolve_cached("n2.lan:7001")
    clock.asked[2][1].errback(DNSLookupError())
    assert resolver.resolve_cached("n2.lan:7001") == ("192.0.2.9", 7001)


@pytest.mark.parametrize(
    "address",
    ["", ":", "n2", "n2:", ":7001", "n2:x", "n2:0", "n2:65536", "n2:-1", "10.0.0.1:" + "9" * 5000],
)
def test_a_malformed_address_is_ignored(address: str) -> None:
    """Addresses come from other machines, so a bad one must not raise an error."""
    clock = NamedClock()
    assert Resolver(clock).resolve_cached(address) is None
    assert clock.asked == []


def test_a_lookup_that_raises_counts_as_unresolved() -> None:
    class Broken(NamedClock):
        def resolveHostName(self, receiver: Any, name: str, port: int, *more: Any) -> None:
            raise UnicodeError(name)

    resolver = Resolver(Broken())
    assert resolver.resolve_cached("a..b:1") is None
    assert resolver.resolve_cached("a..b:1") is None


@pytest.mark.long
def test_remembered_names_and_parallel_lookups_are_limited() -> None:
    """Addresses come from other machines, which may send any number of them."""
    clock = NamedClock()
    resolver = Resolver(clock)
    for i in range(2 * LOOKUPS_MAX):
        resolver.resolve_cached(f"h{i}.lan:1")
    assert len(clock.asked) == LOOKUPS_MAX
    for i in range(3 * NAMES_MAX):
        resolver.resolve_cached(f"g{i}.lan:1")
        resolver.resolve_cached(f"10.{i >> 16}.{i >> 8 & 255}.{i & 255}:1")
        clock.asked[-1][1].called or clock.asked[-1][1].errback(DNSLookupError())
    assert resolver.cached_count == NAMES_MAX
