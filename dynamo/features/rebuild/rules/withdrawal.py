"""Undoes a readmission that cannot finish, and spaces the further attempts."""

from collections.abc import Collection

import msgspec

from dynamo.features.rebuild.rules.downtime import HISTORY_MS
from dynamo.features.rebuild.rules.fit import exclude_members
from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.layout.layout import Layout, count_hosts, members_on_host

RETRY_DELAYS_S = (30, 300, 3600, 6 * 3600, 86400)
"""The wait after each withdrawal of the same unit. The last one repeats."""


class Withdrawal(msgspec.Struct, frozen=True):
    """The latest withdrawn readmission of a unit."""

    count: int = 0
    at_ms: int = 0
    cause: str = ""
    """A clause, such as "its disk became full"."""

    def seconds_left(self, now_ms: int) -> float:
        """Return the time until the next attempt, which no wrong clock can postpone for long."""
        delay_s = RETRY_DELAYS_S[min(self.count, len(RETRY_DELAYS_S)) - 1] if self.count else 0
        return max(delay_s - abs(now_ms - self.at_ms) / 1000, 0.0)


class WithdrawalHistory(msgspec.Struct, frozen=True):
    units: dict[str, Withdrawal] = {}

    def add(self, unit: str, cause: str, now_ms: int) -> WithdrawalHistory:
        """Record a withdrawal, unless another attempt to decide it has just done so."""
        units = {u: entry for u, entry in self.units.items() if now_ms - entry.at_ms < HISTORY_MS}
        previous = units.get(unit, Withdrawal())
        if not previous.seconds_left(now_ms):
            units[unit] = Withdrawal(previous.count + 1, now_ms, cause)
        return WithdrawalHistory(units)


def find_returning_unit(layout: Layout, name: str) -> str:
    """Return what is withdrawn with a member: its whole host, if that is returning too."""
    return host_of(name) if host_of(name) in layout.returning else name


def withdraw_units(layout: Layout, units: Collection[str], copies: int) -> Layout | None:
    """Return the layout in which these returning units are evicted again.

    Other members may have begun to leave because these were joining. If the rest of the change
    would leave too few hosts for `copies` replicas, or a host without a disk, it is canceled too.
    """
    successor = layout.evict(units)
    if successor is None:
        return None
    has_enough_hosts = count_hosts(successor.next_members) >= min(copies, len(layout.hosts))
    hosts = {host_of(unit) for unit in units}.difference(units)
    if has_enough_hosts and all(
        exclude_members(members_on_host(layout.next_members, host), units) for host in hosts
    ):
        return successor
    evicted = (layout.evict({*units, *layout.returning}) or successor).evicted
    return msgspec.structs.replace(layout, evicted=evicted).change(layout.members)
