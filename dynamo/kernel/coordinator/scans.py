"""Quorum scans of a bucket's records in key order, the basis of listings.

A scan queries enough nodes to get R responses for every partition and merges their sorted results,
so a key is listed if a read would find it. A node that still awaits hints counts only together with
the nodes that store them.

Hosts that lag or are slow are left out if the other owners suffice. A scan that discovers a backlog
restarts without that host, and so does one whose hedge wins (`scan_hedging`).
"""

from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from math import ceil, sqrt

import attrs
import msgspec
from twisted.internet.interfaces import IReactorTime

from dynamo.common.bounds import BoundedMap
from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.node_scan import HintsPending, NodeScan, NodeUnusable
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.reads import ReadCoordinator
from dynamo.kernel.coordinator.replica_lag import STALE_RECORDS_MIN
from dynamo.kernel.coordinator.scan_hedging import HedgeWon, ScanHedger
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.record import Record
from dynamo.kernel.replica.read_dependencies import describe_stranding
from dynamo.kernel.ring.preference_list import covering_nodes
from dynamo.kernel.wire import peer_messages

MARGIN_SIGMAS = 3
"""Standard deviations added to a member's expected part of a page, so that refetches are rare."""
FETCH_TIMEOUT_S = 2.0
"""Timeout of one fetch, after which the listing restarts without that node. Load extends it."""

RETRY_FOR_S = 1.0
"""Time after which a listing fails if too few nodes are available."""

COSTLY_HOSTS_MAX = 3
"""The hosts that a listing tries to leave out. Each try computes a covering set."""

RESTART_BACKOFF = 4
"""The factor by which each further restart needs more stale records. If restarts do not help, they
thus repeat a bounded share of the work."""


class _BacklogFound(Exception):
    """Raised if a scan should restart, because it can do without a host with many stale records."""


@attrs.define(eq=False, repr=False)
class _NodeChoice:
    """Reconsiders the nodes of one attempt of a scan as it finds stale records."""

    _scanner: Scanner
    _quorum: QuorumOptions
    _first_request: peer_messages.Scan
    avoided_nodes: frozenset[str]
    _stale_limit: int
    _stale_counts: dict[str, int] = attrs.field(factory=dict)

    def note_copies(self, key: bytes, record: Record, copies: Mapping[str, Record]) -> bool:
        lag = self._scanner.reader.replication.lag
        record_id = (self._first_request.bucket_id, key)
        stale_hosts = lag.note_copies(record_id, self._quorum.permanent_n, record, copies)
        for host in stale_hosts:
            self._stale_counts[host] = self._stale_counts.get(host, 0) + 1
        return bool(stale_hosts)

    def check_nodes(self) -> None:
        counts = self._stale_counts
        host = max(counts, key=counts.__getitem__, default=None)
        if host is None or counts[host] < self._stale_limit:
            return
        self._scanner.reader.replication.lag.note_backlog(host)
        nodes = self._scanner.find_cover(self._quorum, self.avoided_nodes, self._first_request)
        if nodes is not None and host not in map(host_of, nodes):
            raise _BacklogFound


@attrs.define(eq=False, repr=False)
class Scanner:
    """Chooses the nodes for a bucket scan, and restarts the scan when one fails or lags."""

    view: ClusterView
    clock: IReactorTime
    reader: ReadCoordinator
    """Performs quorum reads of keys whose record is corrupt on a scanned node."""
    _covers: BoundedMap[object, tuple[str, ...] | None] = attrs.Factory(lambda: BoundedMap(64))
    """Cached covering sets of nodes, which are expensive to compute in a large cluster."""

    async def scan[T](
        self,
        quorum: QuorumOptions,
        first_request: peer_messages.Scan,
        consume: Callable[[MergedScan], Awaitable[T]],
    ) -> T:
        """Run a quorum scan, pass it to `consume`, and return the callback's result.

        `first_request` goes to each node. If one fails or lags, the scan and the callback restart.
        Keys with too few readable replicas yield `UNREADABLE`. Raises `QuorumNotMet`.
        """
        first_request = self._prepare_request(quorum, first_request)
        avoided_nodes: set[str] = set()
        hint_holders: set[str] = set()
        stranded_nodes: dict[str, frozenset[str]] = {}
        started_at = self.clock.seconds()
        retry_for_s = min(quorum.timeout, RETRY_FOR_S)
        stale_limit = STALE_RECORDS_MIN
        while True:
            nodes = self.find_cover(quorum, frozenset(avoided_nodes), first_request)
            if nodes is None:
                self._require_cover_without(stranded_nodes, quorum, first_request)
                if not avoided_nodes or self.clock.seconds() >= started_at + retry_for_s:
                    raise QuorumNotMet("listing", 0, quorum.r, _describe_shortage(avoided_nodes))
                # A node that has just started may store hints, so others briefly wait for its
                # handshake.
                await self.reader.replication.retry_budget.wait(started_at + retry_for_s)
                avoided_nodes.clear()
                stranded_nodes.clear()
                hint_holders.clear()
                continue
            hint_nodes = tuple(sorted(hint_holders - avoided_nodes - set(nodes)))
            scans = self._make_scans(quorum, nodes, hint_nodes, first_request)
            choice = _NodeChoice(self, quorum, first_request, frozenset(avoided_nodes), stale_limit)
            try:
                return await self._run_attempt(quorum, first_request, scans, choice, consume)
            except _BacklogFound:
                stale_limit *= RESTART_BACKOFF
                hint_holders.clear()  # The nodes name them again, unless the hints have arrived.
            except NodeUnusable as error:
                avoided_nodes.add(error.node)
                if error.is_slow:  # It may only be busy. Try it again if no other node can help.
                    retry_for_s = max(retry_for_s, quorum.timeout - FETCH_TIMEOUT_S)
            except HintsPending as pending_hints:
                # The node counts only together with those that keep hints for it, so they are asked
                # as well. It may have the only copy of a key, so only other owners may replace it.
                lag = self.reader.replication.lag
                lag.note_dependencies(pending_hints.node, pending_hints.names)
                if pending_hints.names & avoided_nodes:
                    avoided_nodes.add(pending_hints.node)
                    # The node counts again as soon as it learns that the other one is down.
                    retry_for_s = quorum.timeout
                if down_names := pending_hints.long_down & avoided_nodes:
                    stranded_nodes[pending_hints.node] = down_names
                hint_holders |= pending_hints.names

    def _prepare_request(
        self, quorum: QuorumOptions, request: peer_messages.Scan
    ) -> peer_messages.Scan:
        limit = self._initial_keys_per_node(quorum, request)
        return msgspec.structs.replace(request, limit=limit)

    def _require_cover_without(
        self,
        stranded_nodes: Mapping[str, frozenset[str]],
        quorum: QuorumOptions,
        first_request: peer_messages.Scan,
    ) -> None:
        """Raise `QuorumNotMet` if a scan needs nodes that depend on members that stay down."""
        if not stranded_nodes:
            return
        down_names = frozenset[str]().union(*stranded_nodes.values())
        if self.find_cover(quorum, down_names.union(stranded_nodes), first_request) is None:
            raise QuorumNotMet(
                "listing", 0, quorum.r, describe_stranding(stranded_nodes, down_names)
            )

    async def _run_attempt[T](
        self,
        quorum: QuorumOptions,
        first_request: peer_messages.Scan,
        scans: list[NodeScan],
        choice: _NodeChoice,
        consume: Callable[[MergedScan], Awaitable[T]],
    ) -> T:
        """Pass `scans` to `consume`, and then those of a hedge if it wins."""
        read_quorum = attrs.evolve(quorum, timeout=min(quorum.timeout, FETCH_TIMEOUT_S))
        read = partial(self.reader.read_stripped, first_request.bucket_id, quorum=read_quorum)
        merge = partial(MergedScan, self.view, self.clock, quorum, first_request)
        timer = self.reader.replication.scan_timer
        layout = self.view.layout

        def scans_without(host: str) -> list[NodeScan]:
            if self.view.layout != layout:  # The replies so far may not count in the new ring.
                return []
            return self._make_hedge(quorum, first_request, scans, choice.avoided_nodes, host)

        try:
            return await consume(merge(scans, read, choice, ScanHedger(timer, scans_without)))
        except HedgeWon as hedge:
            scans = hedge.scans
        return await consume(merge(scans, read, choice, ScanHedger(timer, lambda host: [])))

    def _make_hedge(
        self,
        quorum: QuorumOptions,
        first_request: peer_messages.Scan,
        scans: Sequence[NodeScan],
        avoided_nodes: frozenset[str],
        slow_host: str,
    ) -> list[NodeScan]:
        """Return scans of healthy owners on other hosts, or none if those are too few."""
        ring = self.view.ring
        names = frozenset([m.name for m in ring.members if self.view.is_healthy(m.name)])
        names -= avoided_nodes
        if first_request.file:
            ranking = ring.ranking(ring.partition(first_request.bucket_id, first_request.prefix))
            nodes = self._compute_cover_without([slow_host], quorum, [ranking], names)
        else:
            cache_key = (ring.version, slow_host, names, quorum.listing_n, quorum.r)
            if cache_key not in self._covers:
                rankings = [ring.ranking(p) for p in range(ring.partitions)]
                cover = self._compute_cover_without([slow_host], quorum, rankings, names)
                self._covers[cache_key] = cover
            nodes = self._covers[cache_key]
        if nodes is None:
            return []
        hint_nodes = tuple(
            scan.node
            for scan in scans
            if scan.nodes is None and scan.node not in nodes and host_of(scan.node) != slow_host
        )
        exchanges = {scan.node: scan.first_exchange for scan in scans}
        new_scans = self._make_scans(quorum, nodes, hint_nodes, first_request)
        for scan in new_scans:
            scan.first_exchange = exchanges.get(scan.node)
        return new_scans

    def _initial_keys_per_node(self, quorum: QuorumOptions, request: peer_messages.Scan) -> int:
        """Return how many keys to request from each node at first."""
        limit = request.limit
        if request.file or b"\0" in request.prefix:  # One partition has all keys.
            return limit
        expected_keys = limit * quorum.listing_n / max(len(self.view.ring.members), 1)
        return min(limit, ceil(expected_keys + MARGIN_SIGMAS * sqrt(expected_keys)) + 1)

    def find_cover(
        self,
        quorum: QuorumOptions,
        avoided_nodes: frozenset[str],
        first_request: peer_messages.Scan,
    ) -> tuple[str, ...] | None:
        """Return nodes that cover every partition R times, or None if too few are available.

        Suspected owners are preferred to fallbacks, which lack the data from before the outage.
        """
        ring = self.view.ring
        view = self.view
        selector = self.reader.replication.selector
        lagging = self.reader.replication.lag.find_lagging()
        rankings = []
        if first_request.file:
            rankings = [ring.ranking(ring.partition(first_request.bucket_id, first_request.prefix))]
            if not avoided_nodes:  # Fast path.
                owners = [*filter(view.is_healthy, rankings[0][: quorum.listing_n])]
                if len(owners) >= quorum.r:
                    owners = selector.rank(owners)
                    selector.prefer_current(owners, lagging)
                    return tuple(owners[: quorum.r])
        names = [m.name for m in ring.members]
        healthy = frozenset([name for name in names if view.is_healthy(name)])
        live = healthy.union([name for name in names if view.is_suspected(name)]) - avoided_nodes
        failed = healthy & avoided_nodes
        healthy = healthy - avoided_nodes
        if rankings:
            return self._compute_cover(quorum, rankings, healthy, live, failed)
        costly_hosts = selector.rank_costly_hosts(names, lagging)[:COSTLY_HOSTS_MAX]
        cache_key = (
            ring.version,
            costly_hosts,
            healthy,
            live,
            failed,
            quorum.listing_n,
            quorum.r,
            quorum.strict,
        )
        if cache_key not in self._covers:
            rankings = [ring.ranking(p) for p in range(ring.partitions)]
            cover = self._compute_cover_without(costly_hosts, quorum, rankings, healthy)
            cover = cover or self._compute_cover(quorum, rankings, healthy, live, failed)
            self._covers[cache_key] = cover
        return self._covers[cache_key]

    def _compute_cover_without(
        self,
        hosts: Sequence[str],
        quorum: QuorumOptions,
        rankings: Sequence[Sequence[str]],
        healthy: frozenset[str],
    ) -> tuple[str, ...] | None:
        """Leave out each of `hosts` in turn, if every partition keeps R healthy owners.

        Return a covering set of those owners, or None if no host can be left out.
        """
        best_cover = None
        for host in hosts:
            names = healthy.difference(self.view.ring.members_of(host))
            cover = covering_nodes(
                rankings, quorum.listing_n, quorum.r, names.__contains__, True, self.view.name
            )
            if cover is not None:
                best_cover = cover
                healthy = names
        return best_cover

    def _compute_cover(
        self,
        quorum: QuorumOptions,
        rankings: Sequence[Sequence[str]],
        healthy: frozenset[str],
        live: frozenset[str],
        failed: frozenset[str],
    ) -> tuple[str, ...] | None:
        """Compute a covering set of nodes for these partitions, or return None.

        `live` are the nodes that may be up; `failed` are healthy nodes that failed this listing.
        """
        candidates = ((healthy, True), (live, True), (live | failed, quorum.strict))
        for names, strict in dict.fromkeys(candidates):
            is_usable = names.__contains__
            local_name = self.view.name
            cover = covering_nodes(
                rankings, quorum.listing_n, quorum.r, is_usable, strict, local_name, failed
            )
            if cover is not None:
                return cover
        return None

    def _make_scans(
        self,
        quorum: QuorumOptions,
        nodes: tuple[str, ...],
        hint_nodes: tuple[str, ...],
        first_request: peer_messages.Scan,
    ) -> list[NodeScan]:
        """Return one scan per node. Nodes in `hint_nodes` contribute only hints, and only the first
        node sends content."""
        metadata_request = (
            msgspec.structs.replace(first_request, full=False)
            if first_request.full
            else first_request
        )
        timeout_s = min(quorum.timeout, max(FETCH_TIMEOUT_S, self.view.silence_grace_s()))
        return [
            NodeScan(
                self.view,
                self.clock,
                node,
                None if node in hint_nodes else frozenset((*nodes, *hint_nodes)),
                deque([(metadata_request if index else first_request, [])]),
                timeout_s,
            )
            for index, node in enumerate((*nodes, *hint_nodes))
        ]


def _describe_shortage(avoided_nodes: set[str]) -> str:
    names = ", ".join(sorted(avoided_nodes))
    return f"cannot take part: {names}" if names else "too few nodes are up"
