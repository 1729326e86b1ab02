"""Merges the scans of several nodes by key. No key is merged before every node has reported on it.

Nodes send their rows as they are stored, and replicas that agree usually have the same bytes. Such
a row is decoded once. Only rows that differ are all decoded and merged.

A record that is corrupt on one node is read from its other replicas. If that fails too, the key is
listed as unreadable.

Records that differ are reported to a `ScanObserver`. A missing row is normal on a node that does
not own the key, so it is only reported for *samples*: the first keys after each further request.
"""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from itertools import chain, takewhile
from typing import Any, Protocol

import attrs
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.node_scan import Entries, NodeScan, count_through
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.scan_hedging import ScanHedger
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.folders import AFTER_ALL
from dynamo.kernel.model.record import EMPTY, UNREADABLE, Record
from dynamo.kernel.storage.row_codec import ScannedRow, decode_scanned
from dynamo.kernel.wire import peer_messages
from dynamo.runtime.steps import yield_to_reactor

MERGE_BATCH = 256
"""Keys merged before yielding to the reactor."""
READ_CONCURRENCY = 32
"""Concurrency of one listing's quorum reads of corrupt records."""
SAMPLE_KEYS = 2
"""Keys sampled after each further request: enough for a file's null version and its newest one."""
SAMPLE_KEYS_AFTER_STALE = 1024
"""Keys sampled after a sample has shown a stale owner."""


class ScanObserver(Protocol):
    """Ends a scan that other nodes could serve with less work. `_NodeChoice` implements it."""

    def note_copies(self, key: bytes, record: Record, copies: Mapping[str, Record]) -> bool:
        """Compare each node's copy with the merged record. Return True if an owner's is stale."""

    def check_nodes(self) -> None:
        """Raise an exception if the scan should restart instead of sending a further request."""


@attrs.define(eq=False, repr=False)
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

    observer: ScanObserver
    hedger: ScanHedger

    copies: list[tuple[bytes, Record, dict[str, Record]]] | None = None
    """If set, collects (key, merged record, record by node) for every key scanned."""

    _quorum_reads: dict[bytes, Record | Failure] = attrs.field(factory=dict)
    """Quorum read results for corrupt keys: the latest batch of records, and all failures."""

    _merge_count: int = 0
    """Keys merged since the scan last yielded to the reactor."""

    _batch: Entries = attrs.field(factory=list)
    """The latest keys on which all nodes have reported, each with the row of one node."""

    _position: int = 0
    """The index of the next key in the batch."""

    _runs: Sequence[Entries] = ()
    """Each node's entries in the batch."""

    _disputed_keys: set[bytes] = attrs.field(factory=set)
    """The keys, not yet merged, whose rows differ or are corrupt."""

    _samples_left: int = 0

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(scan.node for scan in self.scans)

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next key and its merged record, None at the end. Raises `QuorumNotMet`."""
        self._merge_count += 1
        if self._merge_count > MERGE_BATCH:
            self._merge_count = 0
            await yield_to_reactor(self.clock)
        if self._position == len(self._batch):
            while drained_scans := [s for s in self.scans if s.unfetched and not s.entries]:
                if self._runs:
                    self._prepare_further_request()
                for corrupt_keys in await self.hedger.run_on_all(drained_scans, NodeScan.fetch):
                    self._disputed_keys.update(corrupt_keys)
            self._take_batch()
            if not self._batch:
                return None
        key, row = self._batch[self._position]
        self._position += 1
        if self.copies is None and not self._samples_left and key not in self._disputed_keys:
            record = decode_scanned(row)
            if record is not None and len(record.versions) < 2:
                return key, record
        return key, await self._merge(key)

    def peek_agreed(self) -> Iterable[tuple[bytes, ScannedRow]]:
        """Return some of the next rows, on which the nodes agree, without consuming them.

        No node has another key between them. Report the work on them with `count_merged`.
        """
        if self.copies is not None or self._samples_left:
            return ()
        rows = self._batch[self._position : self._position + MERGE_BATCH - self._merge_count]
        if self._disputed_keys:
            return takewhile(lambda entry: entry[0] not in self._disputed_keys, rows)
        return rows

    def count_merged(self, key_count: int) -> None:
        """Count keys of `peek_agreed` toward the next yield to the reactor."""
        self._merge_count += key_count

    def _prepare_further_request(self) -> None:
        self.observer.check_nodes()
        self._samples_left = max(self._samples_left, SAMPLE_KEYS)

    def _take_batch(self) -> None:
        """Take the nodes' rows, up to where the first of them needs another fetch."""
        self._position = 0
        self._runs = runs = [scan.entries for scan in self.scans]
        if runs.count(runs[0]) == len(runs):  # Fast path.
            self._batch = runs[0]
            for scan in self.scans:
                scan.entries = []
            return
        last_key = min([s.entries[-1][0] for s in self.scans if s.unfetched], default=None)
        self._runs = runs = [scan.take_through(last_key) for scan in self.scans]
        rows = dict(chain.from_iterable(runs))
        self._disputed_keys.update([key for run in runs for key, row in run if row != rows[key]])
        self._batch = sorted(rows.items())

    async def _merge(self, key: bytes) -> Record:
        """Decode and merge all rows of a key in the batch."""
        self._disputed_keys.discard(key)
        record = EMPTY
        copies = {}
        is_corrupt = False
        may_be_stale = False
        is_sample = self._samples_left > 0
        self._samples_left -= is_sample
        for scan, run in zip(self.scans, self._runs, strict=True):
            count = count_through(run, key)
            if not count or run[count - 1][0] != key:
                may_be_stale = may_be_stale or is_sample or self.first_request.file
                continue
            copy = decode_scanned(run[count - 1][1])
            if copy is None:
                scan.corrupt_keys.add(key)
                copy = EMPTY
            copies[scan.node] = copy
            if record is EMPTY:
                record = copy
            elif not record.has_same_versions(copy):
                record = record.merge(copy, latest=self.quorum.keeps_latest)
                may_be_stale = True
            is_corrupt = is_corrupt or key in scan.corrupt_keys
        if is_corrupt:
            record = await self._reread_corrupt_key(key)
        elif may_be_stale:
            all_copies = dict.fromkeys(self.nodes, EMPTY) | copies
            if self.observer.note_copies(key, record, all_copies) and is_sample:
                self._samples_left = SAMPLE_KEYS_AFTER_STALE
        if self.quorum.keeps_latest:
            record = record.newest()
        if self.copies is not None and record is not UNREADABLE:
            self.copies.append((key, record, copies))
        return record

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
        self._skip_through(prefix + AFTER_ALL, 0)

    def skip_dead(self, last_key: bytes) -> bool:
        """Skip all keys up to `last_key`. Return True if some of them were not fetched yet."""
        return self._skip_through(last_key, self.first_request.unlisted_max)

    def _skip_through(self, last_key: bytes, unlisted_max: int) -> bool:
        if self._position < len(self._batch) and self._batch[-1][0] > last_key:
            if self._batch[self._position][0] <= last_key:
                self._position = count_through(self._batch, last_key)
            return False
        self._position = len(self._batch)
        has_advanced = False
        for scan in self.scans:
            has_advanced |= scan.skip_through(last_key, unlisted_max)
        return has_advanced

    async def query_all(
        self, op: peer_messages.FindDeadRange
    ) -> list[peer_messages.DeadRangeReply]:
        """Send a request to all scanned nodes. If one fails, the scan restarts without it."""
        self._prepare_further_request()
        return await self.hedger.run_on_all(self.scans, lambda scan: scan.send(op, is_long=True))
