"""Tracks anti-entropy and recovery progress for each (partition, peer) pair, in memory.

`MerkleComparisonHistory` records when a pair was last in sync, in wall clock time.

`PartitionPullTracker` serves a node that lost its disk or became an owner, and must not report keys
as absent. A pair is *complete* once the node has pulled everything that the peer held at some point
after the loss. Until then, the node's response to a read counts only together with that peer's. It
uses monotonic time.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence

import attrs

from dynamo.api.model import Progress
from dynamo.kernel.ring.source_evidence import Pair, SourceEvidence


@attrs.define
class ComparisonResult:
    """The result of the last Merkle comparison of a partition with one peer."""

    equal_at: float | None = None
    """Time when the pair was last equal, None if it never was."""

    differing: int = 0
    """The number of keys that still differed when checked again."""

    misses: int = 0
    """Number of comparisons since the pair was last equal."""

    is_exhausted: bool = False
    """True if only unrepairable keys still differ."""


class MerkleComparisonHistory:
    """The comparisons of this node's partitions with their other owners."""

    def __init__(self) -> None:
        self._pairs: dict[Pair, ComparisonResult] = {}
        self._last_compared_at: dict[int, float] = {}
        self.version = 0
        """Rises whenever the result of `is_settled` may have changed for a pair."""

    def record_comparison(self, pair: Pair, compared_at: float, is_equal: bool) -> None:
        """Record a comparison of Merkle roots.

        One mismatch may be an in-flight write. Two in a row count as a differing key.
        """
        comparison = self._pairs.setdefault(pair, ComparisonResult())
        self._last_compared_at[pair[0]] = compared_at
        if is_equal:
            self.version += comparison.equal_at is None
            comparison.equal_at = compared_at
            comparison.differing = 0
            comparison.misses = 0
        else:
            comparison.misses += 1
            if comparison.misses > 1:
                comparison.differing = max(comparison.differing, 1)

    def forget(self, copies: int) -> None:
        """Discard the results for a replication factor, whose trees now cover different keys."""
        for pair in [pair for pair in self._pairs if pair[2] == copies]:
            del self._pairs[pair]
        self.version += 1

    def is_settled(self, pair: Pair) -> bool:
        """Return True if the pair has ever been in sync, apart from unrepairable keys."""
        comparison = self._pairs.get(pair)
        return comparison is not None and (
            comparison.equal_at is not None or comparison.is_exhausted
        )

    def record_unrepaired(self, pair: Pair, keys: int, *, may_succeed: bool = False) -> None:
        """Record how many keys were not repaired. `may_succeed` is True if a retry may help."""
        comparison = self._pairs.get(pair)
        if comparison is not None:
            self.version += comparison.is_exhausted == may_succeed
            comparison.differing = keys
            comparison.is_exhausted = not may_succeed

    def last_compared_at(self, partition: int) -> float | None:
        """Return the time of the partition's last comparison with any other owner."""
        return self._last_compared_at.get(partition)

    def oldest_in_sync_time(self, pairs: list[Pair]) -> float | None:
        """Return the oldest time at which one of these pairs was last equal.

        Returns None if one of them never was.
        """
        times = [comparison.equal_at if (comparison := self._pairs.get(p)) else None for p in pairs]
        return min([t for t in times if t is not None]) if times and None not in times else None

    def differing(self, pairs: list[Pair]) -> int:
        """Return a lower bound on the number of differing keys in these pairs."""
        return sum(comparison.differing for p in pairs if (comparison := self._pairs.get(p)))


RATE_SAMPLES = 10
"""Number of samples over which rates are measured, about one for each second."""


class PartitionPullTracker:
    """Tracks which partitions the node `me` has pulled from which other owners."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._complete: set[Pair] = set()
        self._incomplete: dict[int, list[Pair]] | None = None
        self._partitions = 0
        self._samples: deque[tuple[float, int]] = deque(maxlen=RATE_SAMPLES + 1)
        self.bytes = 0
        """Bytes received since the node started. `progress` has those of the current transfer."""
        self._earlier_bytes = 0
        self.evidence = SourceEvidence()
        """It outlasts `restart_from_scratch`, because what was pulled stays on the disk."""
        self.keys = 0
        """Keys received so far."""
        self.seconds_left: Callable[[], float | None] = lambda: None
        """Returns the expected time until all pairs are complete, None if unknown."""
        self.has_free_space = True
        """False if the last transfer failed because the local disk was full."""
        self.waits_for = ""
        """Why the recovery is blocked, or ""."""

    def expect(self, pairs: Iterable[Pair]) -> None:
        """Set the pairs that must become complete. Pairs that are complete already stay so."""
        incomplete: dict[int, list[Pair]] = {}
        partitions = set()
        for pair in pairs:
            partitions.add(pair[0])
            if pair not in self._complete:
                incomplete.setdefault(pair[0], []).append(pair)
        self._incomplete = incomplete
        self._partitions = len(partitions)

    def restart_from_scratch(self) -> None:
        """Mark all pairs as incomplete. If all were complete, a new transfer begins."""
        if self.is_done:
            self.begin_transfer()
        self._complete.clear()
        self._incomplete = None

    def begin_transfer(self) -> None:
        """Leave the bytes so far, and their rate, out of `progress`."""
        self._earlier_bytes = self.bytes
        self._samples.clear()

    def mark_complete(self, pair: Pair) -> None:
        """Record that the partition has been pulled completely from the pair's peer."""
        self._complete.add(pair)
        self.evidence.record_pull(pair)
        if self._incomplete is not None and pair in self._incomplete.get(pair[0], ()):
            self._incomplete[pair[0]].remove(pair)
            if not self._incomplete[pair[0]]:
                del self._incomplete[pair[0]]

    def is_complete(self, pair: Pair) -> bool:
        return pair in self._complete

    def owners_with_missed_writes(
        self, partition: int, copies: int, owners: Sequence[str]
    ) -> tuple[str, ...]:
        """Return the owners of a partition that may hold data which is missing here.

        Returns () if this node is not an owner itself.
        """
        if self._me not in owners:
            return ()
        return tuple(
            [
                owner
                for owner in owners
                if owner != self._me and (partition, owner, copies) not in self._complete
            ]
        )

    @property
    def is_planned(self) -> bool:
        """Return True if `expect` was called since the last restart."""
        return self._incomplete is not None

    @property
    def is_done(self) -> bool:
        """Return True if all expected pairs are complete. False if `expect` was not called yet."""
        return self._incomplete is not None and not self._incomplete

    @property
    def partitions_left(self) -> int:
        """Return the number of partitions with an incomplete pair."""
        return len(self._incomplete) if self._incomplete is not None else 0

    @property
    def complete_partitions(self) -> int:
        """Return the number of partitions without an incomplete pair."""
        return self._partitions - self.partitions_left

    @property
    def version(self) -> int:
        """Return a number that changes whenever a pair becomes complete."""
        return len(self._complete)

    def incomplete_pairs(self) -> Iterator[list[Pair]]:
        """Iterate over each partition's incomplete pairs. `mark_complete` invalidates this."""
        return iter((self._incomplete or {}).values())

    def completed_tenths(self) -> int:
        """Return how many tenths of the partitions are complete."""
        return 10 * self.complete_partitions // self._partitions if self._partitions else 0

    def sample(self, now: float) -> None:
        """Sample the received byte count, to measure the transfer rate."""
        if not self._samples or now - self._samples[-1][0] >= 1.0:
            self._samples.append((now, self.bytes))

    def progress(self, now: float) -> Progress:
        rate = 0.0
        if self._samples:
            sampled_at, sampled_bytes = self._samples[0]
            rate = round((self.bytes - sampled_bytes) / max(now - sampled_at, 0.001), 1)
        partitions_done = self.complete_partitions
        remaining_s = self.seconds_left()
        size = self.bytes - self._earlier_bytes
        return Progress(
            partitions_done, self.partitions_left, size, rate, remaining_s, self.waits_for
        )
