"""The number of host failures that a file survives, given the shards that members store."""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import accumulate, product

import attrs

from dynamo.api.model import FileState
from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.redundancy_messages import FileRef, Holding, Shard, ShardSet


@attrs.frozen
class FragmentPlacement:
    """The planned placement of a bucket's erasure-coded files."""

    ring: Ring
    k: int
    width: int
    """The number of fragments, k + m."""

    copies: int
    """The replication factor of the records."""

    def holders(self, partition: int) -> tuple[str, ...]:
        """Return the members that should store a fragment of each file in a partition."""
        return self.ring.owners(partition, self.width)


@attrs.frozen
class Location:
    """The replicas and fragments of one file, as reported by the members that responded."""

    file: FileRef
    holdings: Mapping[str, Holding]
    target: int
    """The number of host failures that the file should survive."""

    is_complete: bool
    """True if every member has answered."""

    @property
    def is_coded(self) -> bool:
        return any(holding.is_coded for holding in self.holdings.values())

    @property
    def spare(self) -> int:
        """The number of further hosts that may fail. Negative if the file cannot be read."""
        return min(
            count_tolerable_failures(sets, self.holdings) for sets in self.shard_combinations()
        )

    @property
    def damaged_members(self) -> list[str]:
        """The members with a damaged shard."""
        return sorted(n for n, h in self.holdings.items() if any(s.damaged for s in h.shards))

    @property
    def state(self) -> FileState:
        if self.is_complete and not any(holding.is_live for holding in self.holdings.values()):
            return "deleted"
        if (spare := self.spare) >= 0:
            return "healthy" if spare >= self.target else "degraded"
        is_uncertain = any(holding.is_uncertain for holding in self.holdings.values())
        return "lost" if self.is_complete and not is_uncertain else "unavailable"

    def shard_combinations(self) -> list[tuple[ShardSet, ...]]:
        """Return the distinct combinations of shards from which the file's chunks can be read.

        Each has one `ShardSet` per k. Damage is assessed per stripe, so three damaged replicas may
        still yield the whole file.
        """
        by_k: dict[int, list[tuple[str, Shard, frozenset[int]]]] = {}
        for name, holding in sorted(self.holdings.items()):
            for shard in holding.shards:
                by_k.setdefault(shard.k, []).append((name, shard, frozenset(shard.damaged)))
        chunks = _distinct_chunks(s for holding in self.holdings.values() for s in holding.shards)
        combinations = (
            tuple(_intact_shards(by_k[k], chunk) for k in sorted(by_k)) for chunk in chunks
        )
        return list(dict.fromkeys(combinations))


def count_tolerable_failures(sets: Iterable[ShardSet], members: Container[str]) -> int:
    """Return how many hosts of `members` may fail. Negative if too few are left."""
    return max((_count_spare_hosts(shard_set, members) for shard_set in sets), default=-1)


def group_shards(shards: Iterable[tuple[str, int, int]]) -> list[ShardSet]:
    """Group (member, k, index) triples of intact shards by k, for `count_tolerable_failures`."""
    by_k: dict[int, list[tuple[int, str]]] = {}
    for name, k, index in sorted(shards):
        by_k.setdefault(k, []).append((index, name))
    return [ShardSet(k, tuple(holders)) for k, holders in by_k.items()]


def _count_spare_hosts(shards: ShardSet, members: Container[str]) -> int:
    placements = [(index, host_of(name)) for index, name in shards.holders if name in members]
    if shards.needed == 1:
        return len({host for _, host in placements}) - 1
    # During rebalancing a host may have several fragments. Count each on its least loaded host.
    hosts: dict[int, list[str]] = {}
    for index, host in placements:
        hosts.setdefault(index, []).append(host)
    load = Counter[str]()
    for candidates in sorted(hosts.values(), key=len):
        load[min(candidates, key=load.__getitem__)] += 1
    surplus = len(hosts) - shards.needed
    losses = accumulate(sorted(load.values(), reverse=True))
    return surplus if surplus < 0 else sum(count <= surplus for count in losses)


def _distinct_chunks(shards: Iterable[Shard]) -> Iterator[int]:
    """Yield the chunk indexes at which the set of intact shards may change."""
    starts = {0}
    for shard in shards:
        starts.add((shard.data_chunks - 1) // shard.k * shard.k)
        starts.update((stripe + step) * shard.k for stripe, step in product(shard.damaged, (0, 1)))
    yield from sorted(starts)


def _intact_shards(shards: list[tuple[str, Shard, frozenset[int]]], chunk: int) -> ShardSet:
    """Return the shards that are intact in the stripe containing `chunk`. All must have the same
    k."""
    k = shards[0][1].k
    count = shards[0][1].data_chunks
    stripe = min(chunk, count - 1) // k
    needed = min(count - stripe * k, k)  # The last stripe may be short.
    holders = ((shard.index, name) for name, shard, damaged in shards if stripe not in damaged)
    return ShardSet(needed, tuple(holder for holder in holders if not needed <= holder[0] < k))
