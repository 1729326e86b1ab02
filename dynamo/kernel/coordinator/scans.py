"""Quorum scans of a bucket's records in key order, the basis of listings.

A scan queries enough nodes to get R responses for every partition and merges their sorted results,
so a key is listed if a read would find it. A node that still awaits hints counts only together with
the nodes that store them.

Each node skips the rest of a common prefix after its first live file, and reports the gap
(`dynamo.kernel.replica.scanning`). If the merge shows that file to be deleted, the gap is fetched.
No key is merged before every node has reported on it.

A record that is corrupt on one node is read from its other replicas. If that fails too, the key is
listed as unreadable.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from math import ceil, sqrt
from typing import Any, TypeVar

import attrs
import msgspec
from twisted.internet.defer import Deferred, DeferredList, FirstError, TimeoutError, gatherResults
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from dynamo.bounds import BoundedMap
from dynamo.errors import DynamoError, QuorumNotMet
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.reads import ReadCoordinator
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.folders import AFTER_ALL
from dynamo.kernel.model.record import EMPTY, UNREADABLE, Record
from dynamo.kernel.ring.preference_list import covering_nodes
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.message import PeerRequest

FETCH_KEYS = 128
"""Keys fetched from a node at a time, after the first request."""
MARGIN_SIGMAS = 3
"""Standard deviations added to a member's expected part of a page, so that refetches are rare."""
MERGE_BATCH = 1024
"""Records merged before yielding to the reactor."""
FETCH_TIMEOUT_S = 2.0
"""Timeout of one fetch, after which the listing restarts without that node. Load extends it."""
READ_CONCURRENCY = 32
"""Concurrency of one listing's quorum reads of corrupt records."""

RETRY_FOR_S = 1.0
"""Time after which a listing fails if too few nodes are available."""

T = TypeVar("T")
Reply = TypeVar("Reply", peer_messages.ScanReply, peer_messages.DeadRangeReply)


@attrs.define(eq=False)
class Scanner:
    """Chooses the nodes for a bucket scan, and restarts the scan when one of them fails."""

    view: ClusterView
    clock: IReactorTime
    reader: ReadCoordinator
    """Performs quorum reads of keys whose record is corrupt on a scanned node."""
    _covers: BoundedMap[object, tuple[str, ...] | None] = attrs.Factory(lambda: BoundedMap(64))
    """Cached covering sets of nodes, which are expensive to compute in a large cluster."""

    async def scan(
        self,
        quorum: QuorumOptions,
        first_request: peer_messages.Scan,
        consume: Callable[[MergedScan], Awaitable[T]],
    ) -> T:
        """Run a quorum scan, pass it to `consume`, and return the callback's result.

        `first_request` goes to each node. If a node fails, the scan and the callback restart.
        Keys with too few readable replicas yield `UNREADABLE`. Raises `QuorumNotMet`.
        """
        limit = self._initial_keys_per_node(quorum, first_request)
        first_request = msgspec.structs.replace(first_request, limit=limit, marks_corrupt=True)
        read_quorum = attrs.evolve(quorum, timeout=min(quorum.timeout, FETCH_TIMEOUT_S))

        def read_record(key: bytes) -> Coroutine[Any, Any, Record]:
            return self.reader.read_stripped(first_request.bucket_id, key, read_quorum)

        avoided_nodes: set[str] = set()
        hint_holders: set[str] = set()
        started_at = self.clock.seconds()
        retry_for_s = min(quorum.timeout, RETRY_FOR_S)
        while True:
            nodes = self._find_cover(quorum, frozenset(avoided_nodes), first_request)
            if nodes is None:
                if not avoided_nodes or self.clock.seconds() >= started_at + retry_for_s:
                    names = ", ".join(sorted(avoided_nodes))
                    reason = f"cannot take part: {names}" if names else "too few nodes are up"
                    raise QuorumNotMet("listing", 0, quorum.r, reason)
                # A node that has just started may store hints, so others briefly wait for its
                # handshake.
                await self.reader.replication.retry_budget.wait(started_at + retry_for_s)
                avoided_nodes.clear()
                hint_holders.clear()
                continue
            hint_nodes = tuple(sorted(hint_holders - avoided_nodes - set(nodes)))
            scans = self._make_scans(quorum, nodes, hint_nodes, first_request)
            try:
                return await consume(
                    MergedScan(self.view, self.clock, quorum, first_request, scans, read_record)
                )
            except _NodeUnusable as error:
                avoided_nodes.add(error.node)
                if error.is_slow:  # It may only be busy. Try it again if no other node can help.
                    retry_for_s = max(retry_for_s, quorum.timeout - FETCH_TIMEOUT_S)
            except _HintsPending as pending_hints:
                # The node counts only together with those that keep hints for it, so they are asked
                # as well. Leaving the node out would lose the keys that only it has.
                if pending_hints.names & avoided_nodes:
                    avoided_nodes.add(pending_hints.node)
                    # The node counts again as soon as it learns that the other one is down.
                    retry_for_s = quorum.timeout
                hint_holders |= pending_hints.names

    def _initial_keys_per_node(self, quorum: QuorumOptions, request: peer_messages.Scan) -> int:
        """Return how many keys to request from each node at first."""
        limit = request.limit
        if request.file or b"\0" in request.prefix:  # One partition has all keys.
            return limit
        expected_keys = limit * quorum.listing_n / max(len(self.view.ring.members), 1)
        return min(limit, ceil(expected_keys + MARGIN_SIGMAS * sqrt(expected_keys)) + 1)

    def _find_cover(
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
        rankings = []
        if first_request.file:
            rankings = [ring.ranking(ring.partition(first_request.bucket_id, first_request.prefix))]
            if not avoided_nodes:  # Fast path.
                owners = [*filter(view.is_healthy, rankings[0][: quorum.listing_n])]
                if len(owners) >= quorum.r:
                    return tuple(selector.rank(owners)[: quorum.r])
        names = [m.name for m in ring.members]
        healthy = frozenset([name for name in names if view.is_healthy(name)])
        live = healthy.union([name for name in names if view.is_suspected(name)]) - avoided_nodes
        failed = healthy & avoided_nodes
        healthy = healthy - avoided_nodes
        if rankings:
            return self._compute_cover(quorum, rankings, healthy, healthy, live, failed)
        fast = healthy.difference(selector.find_slow_host(names))
        cache_key = (
            ring.version,
            fast,
            healthy,
            live,
            failed,
            quorum.listing_n,
            quorum.r,
            quorum.strict,
        )
        if cache_key not in self._covers:
            rankings = [ring.ranking(p) for p in range(ring.partitions)]
            self._covers[cache_key] = self._compute_cover(
                quorum, rankings, fast, healthy, live, failed
            )
        return self._covers[cache_key]

    def _compute_cover(
        self,
        quorum: QuorumOptions,
        rankings: Sequence[Sequence[str]],
        fast: frozenset[str],
        healthy: frozenset[str],
        live: frozenset[str],
        failed: frozenset[str],
    ) -> tuple[str, ...] | None:
        """Compute a covering set of nodes for these partitions, or return None.

        `live` are the nodes that may be up; `failed` are healthy nodes that failed this listing.
        `fast` are the healthy ones without a slow host.
        """
        candidates = ((fast, True), (healthy, True), (live, True), (live | failed, quorum.strict))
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
                deque([(metadata_request if index else first_request, deque())]),
                timeout_s,
            )
            for index, node in enumerate((*nodes, *hint_nodes))
        ]


@attrs.define
class _NodeUnusable(Exception):
    """Raised if a node fails during a listing, which then restarts without it."""

    node: str
    is_slow: bool


@attrs.define
class _HintsPending(Exception):
    """Raised if a scanned node has pending hints on members that the scan does not include."""

    node: str
    names: frozenset[str]


Entries = deque[tuple[bytes, Record]]


@attrs.define(eq=False)
class NodeScan:
    """The keys of one node in order, fetched as they are needed."""

    _view: ClusterView
    _clock: IReactorTime
    node: str
    nodes: frozenset[str] | None
    """All nodes in the listing's scan, or None if this node is scanned only for its hints."""
    _unfetched: deque[tuple[peer_messages.Scan, Entries]]
    """Pending requests, each paired with the already fetched entries that follow its range."""
    _timeout: float
    _has_fetched: bool = False
    entries: Entries = attrs.field(factory=deque)
    corrupt_keys: set[bytes] = attrs.field(factory=set)
    """The fetched keys whose records are corrupt on the node."""

    @property
    def needs_fetch(self) -> bool:
        """Return True if the node's next key is not known yet."""
        return not self.entries and bool(self._unfetched)

    @property
    def is_local(self) -> bool:
        return self.node == self._view.name

    def has_next(self, key: bytes) -> bool:
        return bool(self.entries) and self.entries[0][0] == key

    async def fetch(self) -> None:
        """Fetch the node's next keys. Raises `_NodeUnusable` or `_HintsPending`."""
        if self._has_fetched:
            await deferLater(self._clock, 0)  # type: ignore[arg-type]  # Let other requests run.
        self._has_fetched = True
        op, following_entries = self._unfetched.popleft()
        reply = await self.send(op, is_long=op.page > 0)
        self.corrupt_keys.update(reply.corrupt)
        self._buffer_reply(op, reply, following_entries)

    async def send(self, op: PeerRequest[Reply], *, is_long: bool) -> Reply:
        """Send a request to the node. Raises `_NodeUnusable` or `_HintsPending`."""
        if is_long and self.is_local:
            # Let the requests to peers go out first, so that all nodes read concurrently.
            await deferLater(self._clock, 0)  # type: ignore[arg-type]
        deferred = self._view.replica(self.node).call(op)
        try:
            reply = await deferred.addTimeout(self._timeout, self._clock)
        except (DynamoError, TimeoutError) as error:
            raise _NodeUnusable(self.node, isinstance(error, TimeoutError)) from None
        unscanned_holders = frozenset(reply.awaiting) - (self.nodes or frozenset(reply.awaiting))
        if unscanned_holders:
            raise _HintsPending(self.node, unscanned_holders)
        return reply

    def _buffer_reply(
        self, op: peer_messages.Scan, reply: peer_messages.ScanReply, following_entries: Entries
    ) -> None:
        """Buffer a scan reply's entries, and queue requests for the key ranges that it omitted."""
        replace = msgspec.structs.replace
        entries = reply.entries
        requests: list[tuple[peer_messages.Scan, Entries]] = []
        buffer = self.entries
        start = 0
        after = op.after
        for index, length in reply.gaps:
            buffer.extend(entries[start : index + 1])
            key = entries[index][0]
            buffer = deque()
            start = index + 1
            requests.append(
                (replace(op, after=key, prefix=key[:length], limit=FETCH_KEYS, page=0), buffer)
            )
            after = key[:length] + AFTER_ALL
        buffer.extend(entries[start:])
        if reply.done:
            buffer.extend(following_entries)
        else:
            # A search for the newest version of a file begins with few records. If these versions
            # were deleted, many more may be, so fetch many at a time, and without contents.
            after = buffer[-1][0] if buffer else after
            next_request = replace(op, after=after, limit=FETCH_KEYS, full=False, unlisted_max=0)
            requests.append((next_request, following_entries))
        self._unfetched.extendleft(reversed(requests))

    def skip_through(self, last_key: bytes, unlisted_max: int = 0) -> bool:
        """Skip all keys up to `last_key`. Return True if that advanced the next fetch.

        That fetch then uses `unlisted_max`.
        """
        while True:
            while self.entries and self.entries[0][0] <= last_key:
                self.entries.popleft()
            if self.entries or not self._unfetched:
                return False
            op, following_entries = self._unfetched[0]
            if last_key < op.prefix + AFTER_ALL:
                break
            self._unfetched.popleft()
            self.entries = following_entries
        if op.after < last_key:
            next_request = msgspec.structs.replace(op, after=last_key, unlisted_max=unlisted_max)
            self._unfetched[0] = next_request, following_entries
        return op.after < last_key


@attrs.define(eq=False)
class MergedScan:
    """The scans of several nodes, merged key by key."""

    view: ClusterView
    clock: IReactorTime
    quorum: QuorumOptions
    first_request: peer_messages.Scan
    """The initial request to each node."""

    scans: list[NodeScan]
    read_record: Callable[[bytes], Coroutine[Any, Any, Record]]
    """Performs a quorum read of a key whose record is corrupt on a scanned node."""

    copies: list[tuple[bytes, Record, dict[str, Record]]] | None = None
    """If set, collects (key, merged record, record by node) for every key scanned."""

    _quorum_reads: dict[bytes, Record | Failure] = attrs.field(factory=dict)
    """Quorum read results for corrupt keys: the latest batch of records, and all failures."""

    _merge_count: int = 0
    """Records merged since the scan last yielded to the reactor."""

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(scan.node for scan in self.scans)

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next key and its merged record, None at the end. Raises `QuorumNotMet`."""
        self._merge_count += len(self.scans)
        if self._merge_count > MERGE_BATCH:
            self._merge_count = 0
            await deferLater(self.clock, 0)  # type: ignore[arg-type]
        if (entry := self._take_identical()) is not None:
            return entry
        while drained_scans := [scan for scan in self.scans if scan.needs_fetch]:
            await _run_on_all(drained_scans, NodeScan.fetch)
        heads = [scan.entries[0][0] for scan in self.scans if scan.entries]
        if not heads:
            return None
        key = min(heads)
        record = EMPTY
        is_corrupt = False
        if self.copies is not None:
            copies = {s.node: s.entries[0][1] for s in self.scans if s.has_next(key)}
        for scan in self.scans:
            if scan.entries and scan.entries[0][0] == key:
                _, copy = scan.entries.popleft()
                if record is EMPTY:
                    record = copy
                elif not record.has_same_versions(copy):
                    record = record.merge(copy, latest=self.quorum.keeps_latest)
                is_corrupt = is_corrupt or key in scan.corrupt_keys
        if is_corrupt:
            record = await self._reread_corrupt_key(key)
        if self.quorum.keeps_latest:
            record = record.newest()
        if self.copies is not None and record is not UNREADABLE:
            self.copies.append((key, record, copies))
        return key, record

    def _take_identical(self) -> tuple[bytes, Record] | None:
        """Fast path: return the next entry if it is identical on all nodes, otherwise None."""
        entries = self.scans[0].entries
        if not entries or self.copies is not None or len(entries[0][1].versions) != 1:
            return None
        entry = entries[0]
        for scan in self.scans:
            if not scan.entries or scan.entries[0] != entry:
                return None
        for scan in self.scans:
            scan.entries.popleft()
        return entry

    async def _reread_corrupt_key(self, key: bytes) -> Record:
        """Return the record of a key that is corrupt on one of the nodes."""
        if key not in self._quorum_reads:
            # A damaged disk may have many of them. One after another would take too long, and all
            # at once would keep the other nodes from serving their clients.
            corrupt_keys = set[bytes]().union(*[scan.corrupt_keys for scan in self.scans])
            keys = sorted([k for k in corrupt_keys if k >= key])[:READ_CONCURRENCY]
            reads = [Deferred.fromCoroutine(self.read_record(k)) for k in keys]
            results = await DeferredList(reads, consumeErrors=True)
            for old_key in [
                k for k, result in self._quorum_reads.items() if isinstance(result, Record)
            ]:
                del self._quorum_reads[old_key]
            self._quorum_reads.update(zip(keys, [result for _, result in results], strict=True))
        outcome = self._quorum_reads[key]
        if isinstance(outcome, Record):
            return outcome
        if not outcome.check(QuorumNotMet):
            outcome.raiseException()
        return UNREADABLE

    def require_readable(self, key: bytes) -> None:
        """Raise `QuorumNotMet` if the record of this key was shown as `UNREADABLE`."""
        outcome = self._quorum_reads.get(key)
        if isinstance(outcome, Failure):
            outcome.raiseException()

    def skip(self, prefix: bytes) -> None:
        """Skip all keys that begin with `prefix`."""
        for scan in self.scans:
            scan.skip_through(prefix + AFTER_ALL)

    def skip_dead(self, last_key: bytes) -> bool:
        """Skip all keys up to `last_key`. Return True if some of them were not fetched yet."""
        advances = [
            scan.skip_through(last_key, self.first_request.unlisted_max) for scan in self.scans
        ]
        return any(advances)

    async def query_all(
        self, op: peer_messages.FindDeadRange
    ) -> list[peer_messages.DeadRangeReply]:
        """Send a request to all scanned nodes. If one fails, the scan restarts without it."""
        return await _run_on_all(self.scans, lambda scan: scan.send(op, is_long=True))


async def _run_on_all(
    scans: Sequence[NodeScan], request: Callable[[NodeScan], Coroutine[Any, Any, T]]
) -> list[T]:
    """Run a request on several nodes concurrently, and raise the first error."""
    if len(scans) == 1:
        return [await request(scans[0])]
    try:
        peers_first = sorted(scans, key=lambda scan: scan.is_local)
        requests = [Deferred.fromCoroutine(request(scan)) for scan in peers_first]
        return await gatherResults(requests, consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()
