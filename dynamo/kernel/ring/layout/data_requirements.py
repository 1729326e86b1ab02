"""Determines which data must be transferred before reads switch to a new ring.

A new owner must have every acknowledged write. It pulls from all live current owners, and needs a
majority of them, which intersects any majority write quorum (Gifford, "Weighted voting for
replicated data", 1979). Owners that are down and being removed do not count.

The change also waits in two cases:

- All new owners of a partition are down. Reads would find no data, and the old owners would delete
  theirs.
- A majority of the old owners is unreachable. They could serve stale strict reads from the old
  ring.
"""

import itertools
from collections import Counter
from collections.abc import Callable, Collection, Iterable

import attrs
import msgspec

from dynamo.api.model import Moving, Progress
from dynamo.kernel.hosts import host_of
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.layout.layout import keeps_majorities
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.ring.source_evidence import Pair

TRANSFERS_MAX = 32
"""The maximum number of transfers in a report."""

TASK_PAUSED_MESSAGE = "The task transfer is paused."
"""Part of `TransferReport.why`. Peers look for the text; do not change it."""


class DrainProgress(msgspec.Struct, frozen=True):
    """How many records of a leaving member the new owners have verified."""

    records_verified: int
    records_left: int
    """An estimate, which is 0 only at the end."""

    seconds_left: float | None
    restart_reason: str = ""
    """Why the verification has last started over, or ""."""


class TransferReport(msgspec.Struct, frozen=True):
    """Progress of a node that copies the data it will own, or that leaves."""

    moves: tuple[Moving, ...] = ()
    """Transfers in progress."""

    progress: Progress | None = None
    """Progress over all partitions, None if the node gains no data."""

    why: str = ""
    """Why the transfer is waiting, or ""."""

    blocker: str = msgspec.field(default="", name="hindrance")
    """Why the node cannot take part in the ring change, or ""."""

    drain: DrainProgress | None = None
    """None unless the node is leaving and the new owners have copied its partitions."""

    work_done: int = 0
    """A number without a unit that changes while the node makes progress, but not when it retries
    in vain."""

    is_paused: bool = False
    """True if the node accepts no transferred files, to keep its remaining space for uploads."""


@attrs.frozen
class PullRequirements:
    """The data that a node has to pull before the ring may change."""

    pairs: tuple[Pair, ...]
    """Partitions to pull, and the owners to pull them from, in the order of the partitions."""

    waiting: dict[int, tuple[str, ...]]
    """Partitions with too few owners up, and the owners that are missing."""


def gained_partitions(
    ring: Ring, pending_ring: Ring, me: str, copy_counts: Iterable[int]
) -> list[tuple[int, int]]:
    """Return the (partition, replication factor) pairs that `me` must pull.

    A node pulls if it becomes an owner, or if the number of owners shrinks: those that lack an
    acknowledged write might otherwise become the majority.
    """
    copy_counts = sorted(set(copy_counts))
    return [
        (partition, copies)
        for partition in range(ring.partitions)
        for copies in copy_counts
        if me in _pulling_owners(ring, pending_ring, partition, copies)
    ]


def count_gains(ring: Ring, pending_ring: Ring, copy_counts: Collection[int]) -> Counter[str]:
    """Return how many partitions each member must pull."""
    return Counter(
        name
        for partition in range(ring.partitions)
        for name in {
            owner
            for copies in copy_counts
            for owner in _pulling_owners(ring, pending_ring, partition, copies)
        }
    )


def _pulling_owners(ring: Ring, pending_ring: Ring, partition: int, copies: int) -> list[str]:
    old_owners, new_owners = ring.owners(partition, copies), pending_ring.owners(partition, copies)
    is_shrinking = len(new_owners) < len(old_owners)
    return [name for name in new_owners if is_shrinking or name not in old_owners]


def shrunk_partitions(
    ring: Ring, new_ring: Ring, copy_counts: Iterable[int]
) -> set[tuple[int, int]]:
    """Return the (partition, replication factor) pairs that lose so many owners that those which
    lack a write could become a majority. They must be pulled from all remaining owners."""
    return {
        (partition, copies)
        for copies in copy_counts
        if not keeps_majorities(min(copies, len(ring.hosts)), min(copies, len(new_ring.hosts)))
        for partition in range(ring.partitions)
    }


def owners_of_unpulled_partition(
    ring: Ring,
    pending_ring: Ring,
    copy_counts: Iterable[int],
    *,
    removed: Collection[str],
    is_up: Callable[[str], bool],
    is_synced: Callable[[str], bool],
    full_members: Collection[str] = (),
) -> tuple[str, ...]:
    """Return the new owners of the first partition that none of them has pulled, or ().

    `is_up(name)` is False for down members, and `is_synced(name)` is True for those with all their
    new data. Members in `full_members` have no space to pull. A partition is ignored if each
    current owner is either down and in `removed`, or full and remains an owner.
    """
    for partition, copies in itertools.product(range(ring.partitions), sorted(set(copy_counts))):
        old_owners = ring.owners(partition, copies)
        new_owners = pending_ring.owners(partition, copies)
        if set(new_owners) == set(old_owners) or any(is_synced(name) for name in new_owners):
            continue
        survivors = [name for name in old_owners if name not in removed or is_up(name)]
        if not all(name in full_members and name in new_owners for name in survivors):
            return new_owners
    return ()


def find_stale_owners(
    old_ring: Ring,
    new_ring: Ring,
    copy_counts: Iterable[int],
    *,
    removed: Collection[str],
    will_follow: Callable[[str], bool],
) -> tuple[str, ...]:
    """Return old owners of a partition that could serve stale strict reads, or ().

    `will_follow(name)` is True if the member will learn of the new ring. A majority that does not
    still forms a quorum in the old ring. Members in `removed` are never returned.
    """
    for partition, copies in itertools.product(
        range(old_ring.partitions), sorted(set(copy_counts))
    ):
        owners = old_ring.owners(partition, copies)
        lagging_owners = [name for name in owners if not will_follow(name)]
        if len(lagging_owners) < majority(len(owners)) or set(owners) == set(
            new_ring.owners(partition, copies)
        ):
            continue
        stale_owners = tuple([name for name in lagging_owners if name not in removed])
        if stale_owners:
            return stale_owners
    return ()


def pull_requirements(
    ring: Ring,
    pending_ring: Ring,
    me: str,
    copy_counts: Iterable[int],
    *,
    removed: Collection[str],
    is_up: Callable[[str], bool],
    is_pulled: Callable[[Pair], bool],
    needs_all_owners: Collection[tuple[int, int]] = (),
) -> PullRequirements:
    """Return what `me` must pull before reads switch to the ring `pending_ring`.

    `is_up(name)` is False for down members, and `is_pulled(pair)` is True for finished pulls. Down
    owners are awaited if a majority needs them, unless they are `removed`. Partitions in
    `needs_all_owners` have an incomplete source or shrink too far, so a majority is not enough.
    """
    pairs: list[Pair] = []
    awaited_owners: dict[int, set[str]] = {}
    for partition, copies in gained_partitions(ring, pending_ring, me, copy_counts):
        owners = ring.owners(partition, copies)
        sources = [
            owner
            for owner in owners
            if owner == me or is_up(owner) or is_pulled((partition, owner, copies))
        ]
        absent_owners = [owner for owner in owners if owner not in sources and owner not in removed]
        owner_count = len(sources) + len(absent_owners)
        # Fewer owners than a majority may all lack an acknowledged write.
        is_short = owner_count > 0 and len(sources) < majority(owner_count)
        is_short |= bool(absent_owners) and (partition, copies) in needs_all_owners
        if is_short:
            awaited_owners.setdefault(partition, set()).update(absent_owners)
        required_owners = [
            owner for owner in owners if owner in sources or (is_short and owner in absent_owners)
        ]
        # Prefer a source on the same host, to save network traffic.
        required_owners.sort(key=lambda owner: host_of(owner) != host_of(me))
        pairs.extend([(partition, owner, copies) for owner in required_owners if owner != me])
    return PullRequirements(
        tuple(pairs), {p: tuple(sorted(names)) for p, names in awaited_owners.items()}
    )
