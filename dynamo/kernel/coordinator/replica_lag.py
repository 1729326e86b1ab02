"""Guesses which hosts are catching up, so that reads and scans can prefer the other owners.

The guess only chooses among valid quorums. Whether a response counts is decided elsewhere
(`dynamo.kernel.replica.read_dependencies`). It applies to hosts, because their processes are
usually down together, and each replica of a key is on another host.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.hybrid_clock import StampClock, wall_ms_of
from dynamo.kernel.model.record import EMPTY, Record, RecordId
from dynamo.kernel.storage.records.hints import HintStore

HINTS_MIN = 100
"""The hints that make a backlog. Slow replies routinely cause a few."""

STALE_RECORDS_MIN = 32
"""The stale records that make a backlog, if one scan or the reads of `BACKLOG_S` find them."""

BACKLOG_S = 10.0
"""The time after which a host with stale records is tried again."""

DEPENDENT_S = 2.0
"""The time after which a host with read dependencies is tried again."""

IN_FLIGHT_MS = 2000
"""The age up to which a write may still be on its way to a current replica."""


class LaggingHosts(NamedTuple):
    backlogged: tuple[str, ...]
    """The hosts that have missed many writes, by descending strength of the evidence."""

    dependent: tuple[str, ...]
    """The hosts that count only together with other members. They may have missed nothing."""


NO_LAG = LaggingHosts((), ())


@attrs.define(eq=False, repr=False)
class LagTracker:
    """Collects the evidence of lag that this node has without asking for it."""

    _view: ClusterView
    _clock: IReactorTime
    _stamps: StampClock
    _hints: HintStore
    _backlogged_until: dict[str, float] = attrs.field(factory=dict, init=False)
    _dependent_until: dict[str, float] = attrs.field(factory=dict, init=False)
    _stale_counts: Counter[str] = attrs.field(factory=Counter, init=False)
    _counts_expire_at: float = attrs.field(default=0.0, init=False)

    def find_lagging(self) -> LaggingHosts:
        """Return the hosts that probably lag, which may include this one, or else `NO_LAG`."""
        view = self._view
        holders = view.hint_holders()
        if not (holders or self._hints.counts or self._backlogged_until or self._dependent_until):
            return NO_LAG
        now = self._clock.seconds()
        hint_counts = Counter[str]()
        for target, count in self._hints.counts.items():
            if view.is_healthy(target):
                hint_counts[host_of(target)] += count
        backlogged = _drop_expired(self._backlogged_until, now)
        backlogged += [host for host, count in hint_counts.most_common() if count >= HINTS_MIN]
        dependent = [host_of(view.name)] if holders else []
        dependent += _drop_expired(self._dependent_until, now)
        if not (backlogged or dependent):
            return NO_LAG
        return LaggingHosts(tuple(backlogged), tuple(dependent))

    def note_backlog(self, host: str) -> None:
        self._backlogged_until[host] = self._clock.seconds() + BACKLOG_S

    def note_dependencies(self, name: str, awaited_members: Iterable[str]) -> None:
        """Record that a member's response counted only together with those of others."""
        view = self._view
        # Every member briefly awaits one that has just started, until their handshake.
        if any(other != view.name and view.is_healthy(other) for other in awaited_members):
            self._dependent_until[host_of(name)] = self._clock.seconds() + DEPENDENT_S

    def note_copies(
        self, record_id: RecordId, n: int, record: Record, copies: Mapping[str, Record]
    ) -> list[str]:
        """Count and return the hosts of the `n` owners whose copy lacks part of the merged record.

        An owner without a tombstone is not stale, since it may have purged it.
        """
        ring = self._view.ring
        stale_hosts = [
            host_of(name)
            for name in ring.owners(ring.partition(*record_id), n)
            if name in copies
            and not copies[name].has_same_versions(record)
            and (copies[name] != EMPTY or record.siblings())
        ]
        if stale_hosts and self._is_old(record):
            self._count_stale(stale_hosts)
        return stale_hosts

    def _is_old(self, record: Record) -> bool:
        stamps = [version.stamp for version in record.versions]
        return bool(stamps) and wall_ms_of(max(stamps)) < self._stamps.wall_ms() - IN_FLIGHT_MS

    def _count_stale(self, hosts: Iterable[str]) -> None:
        now = self._clock.seconds()
        if now >= self._counts_expire_at:
            self._stale_counts.clear()
            self._counts_expire_at = now + BACKLOG_S
        for host in hosts:
            self._stale_counts[host] += 1
            if self._stale_counts[host] >= STALE_RECORDS_MIN:
                del self._stale_counts[host]
                self.note_backlog(host)


def _drop_expired(deadlines: dict[str, float], now: float) -> list[str]:
    """Remove the hosts whose deadline has passed, and return the others, the latest first."""
    for host in [host for host, deadline in deadlines.items() if deadline <= now]:
        del deadlines[host]
    return sorted(deadlines, key=deadlines.__getitem__, reverse=True)
