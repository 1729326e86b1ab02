"""Plan the data that a node must pull before the ring changes, and from which members.

A node that becomes an owner of a partition pulls it from every present owner that is up. After the
change, reads will ask the new owner, so it must know every acknowledged write. Any majority of the
owners includes one that acknowledged the write, if W is a majority too (Gifford, "Weighted voting
for replicated data", 1979). Therefore the node needs data from a majority. Owners that are being
removed while they are down do not count, because nobody can wait for them.

All new owners of a partition may be down, which happens most easily if there is only one copy. The
change then waits. Otherwise reads would ask owners that have no data, and the old owners would
delete theirs.

Most present owners of a partition may be cut off together. They go on with the old ring, and could
answer strict reads among themselves without files that the new owners store. So the change waits
for them, too.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Iterable

import attrs
import msgspec

from dynamo.kernel.hosts import host_of
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.recovery import Pair, Progress
from dynamo.kernel.ring.ring import Ring

MOVING_MAX = 32
"""Number of transfers that a report lists at most."""


class Moving(msgspec.Struct, frozen=True, rename={"source": "from", "target": "to"}):
    """The transfer of one partition from one member to another."""

    source: str
    target: str
    partition: int
    bytes: int
    """Bytes transferred so far."""

    bytes_per_second: float
    """Rate over the whole transfer."""

    seconds_left: float | None
    """Expected time until it ends, None if unknown."""


class TransferReport(msgspec.Struct, frozen=True):
    """Progress of a node that copies the data it will own."""

    moves: tuple[Moving, ...] = ()
    """Transfers in progress."""

    progress: Progress | None = None
    """Progress over all partitions, None if the node gains no data."""

    why: str = ""
    """The reason why the node has to wait, or "" if it does not."""

    blocker: str = msgspec.field(default="", name="hindrance")
    """The reason why the node cannot follow a change of the ring, or "" if it can."""


@attrs.frozen
class PullRequirements:
    """The data that a node has to pull before the ring may change."""

    pairs: tuple[Pair, ...]
    """Partitions to pull, and the owners to pull them from, in the order of the partitions."""

    waiting: dict[int, tuple[str, ...]]
    """Partitions with too few owners up, and the owners that are missing."""


def gained_partitions(
    ring: Ring, coming: Ring, me: str, copy_counts: Iterable[int]
) -> list[tuple[int, int]]:
    """Return the partitions for which `me` must pull data, each with a number of copies.

    `copy_counts` has the different numbers of copies that buckets use. A node must pull a partition
    if it becomes an owner. It must also pull if the number of owners shrinks. Otherwise the owners
    that lack an acknowledged write might become the majority.
    """
    copy_counts = sorted(set(copy_counts))
    return [
        (partition, copies)
        for partition in range(ring.partitions)
        for copies in copy_counts
        if me in (new := coming.owners(partition, copies))
        and (me not in (old := ring.owners(partition, copies)) or len(new) < len(old))
    ]


def owners_without_data(
    ring: Ring,
    coming: Ring,
    copy_counts: Iterable[int],
    *,
    removed: Collection[str],
    there: Callable[[str], bool],
    synced: Callable[[str], bool],
    full: Collection[str] = (),
) -> tuple[str, ...]:
    """Return the new owners of a partition whose data none of them has pulled yet, or ().

    `removed` has the members that are gone for good if they are down. `there(name)` is True unless
    the member is known to be down. `synced(name)` is True if the member has all data for the new
    ring. A partition is ignored if all of its present owners are gone for good.

    `full` has the members that are up, but can pull nothing before the switch. A partition is also
    ignored if its surviving owners are all among them and all remain owners.
    """
    for partition, copies in itertools.product(range(ring.partitions), sorted(set(copy_counts))):
        old, new = ring.owners(partition, copies), coming.owners(partition, copies)
        if set(new) == set(old) or any(synced(name) for name in new):
            continue
        surviving = [name for name in old if name not in removed or there(name)]
        if not all(name in full and name in new for name in surviving):
            return new
    return ()


def owners_left_behind(
    old: Ring,
    new: Ring,
    copy_counts: Iterable[int],
    *,
    removed: Collection[str],
    follows: Callable[[str], bool],
) -> tuple[str, ...]:
    """Return the old owners of a partition that may serve strict reads without newer files, or ().

    `follows(name)` is True if the member learns that reads use the new ring. If a majority of the
    old owners does not, they still form a quorum of their own. Nobody waits for members in
    `removed`, so they are not returned.
    """
    for partition, copies in itertools.product(range(old.partitions), sorted(set(copy_counts))):
        owners = old.owners(partition, copies)
        behind = [name for name in owners if not follows(name)]
        if len(behind) < majority(len(owners)) or set(owners) == set(new.owners(partition, copies)):
            continue
        missed = tuple([name for name in behind if name not in removed])
        if missed:
            return missed
    return ()


def pull_requirements(
    ring: Ring,
    coming: Ring,
    me: str,
    copy_counts: Iterable[int],
    *,
    removed: Collection[str],
    there: Callable[[str], bool],
    taken: Callable[[Pair], bool],
    needs_all_owners: Collection[tuple[int, int]] = (),
) -> PullRequirements:
    """Return what `me` has to pull before the ring changes.

    `removed` has the members that are gone for good if they are down. `there(name)` is True unless
    the member is known to be down. `taken(pair)` is True if that owner's data has been pulled
    already. Then it does not matter if the owner is still up. If too few owners are up, the missing
    ones are included, so that the node waits for them. No majority is enough for the partitions in
    `needs_all_owners`, because one of their sources is incomplete.
    """
    pairs: list[Pair] = []
    waiting: dict[int, set[str]] = {}
    for partition, copies in gained_partitions(ring, coming, me, copy_counts):
        owners = ring.owners(partition, copies)
        sources = [o for o in owners if o == me or there(o) or taken((partition, o, copies))]
        absent = [o for o in owners if o not in sources and o not in removed]
        counted = len(sources) + len(absent)
        # Fewer owners than a majority may all lack an acknowledged write.
        short = counted > 0 and len(sources) < majority(counted)
        short |= bool(absent) and (partition, copies) in needs_all_owners
        if short:
            waiting.setdefault(partition, set()).update(absent)
        wanted = [o for o in owners if o in sources or (short and o in absent)]
        # What comes from an owner on the same host need not cross the network.
        wanted.sort(key=lambda owner: host_of(owner) != host_of(me))
        pairs.extend([(partition, owner, copies) for owner in wanted if owner != me])
    return PullRequirements(tuple(pairs), {p: tuple(sorted(names)) for p, names in waiting.items()})
