"""The ring: which nodes own which keys.

The hash space is cut into Q equal partitions. For each partition, a `Ring` ranks all hosts of the
cluster. The first ones are its owners, and the others are its fallbacks (Dynamo §4.3, §4.6, and
§6.2 strategy 3). Of each host, one member stands in that ranking (`dynamo.kernel.hosts`). So no
host ever has two copies, or answers twice for one quorum.

A ring is computed from its members alone. Nodes that know the same members compute the same ring,
so no node has to assign ownership. Members that are down stay in the ring. Callers skip them when
they choose whom to ask (`dynamo.kernel.ring.preference_list`). How owners are chosen is explained
in `dynamo.kernel.ring.placement`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from itertools import chain
from math import isfinite

import msgspec

from dynamo.kernel.hosts import by_host, divide_partitions, host_of
from dynamo.kernel.ring.placement import place_partitions

PARTITIONS_MAX = 2**20
"""Largest number of partitions that a ring can have. The configuration allows fewer
(`dynamo.config.validation`)."""

_FORMAT = 1
"""Part of `Ring.version`. Raise it if a code change gives the same members other owners."""

_CACHED_NAMES_MAX = 2_000_000
"""Names in all cached rankings of a ring, to limit its memory."""

POSITIONS_KEPT = 1024
"""Keys whose hash positions are cached."""


class RingMember(msgspec.Struct, frozen=True, array_like=True):
    """A node in the ring. Raises `ValueError` if the name is empty or the weight is not valid."""

    name: str
    zone: str = ""
    """Failure domain, for example a rack. Copies are spread over zones first."""

    weight: float = 1.0
    """Capacity in relation to other nodes. It must be above 0."""

    def __post_init__(self) -> None:
        if not self.name:
            raise ValueError("a member needs a name")
        if not (isfinite(self.weight) and self.weight > 0):
            raise ValueError(f"weight of {self.name}: {self.weight}, must be above 0 and finite")


class Ring:
    """The owners and fallbacks of all partitions.

    `members` may come in any order, but their names must differ. `partitions` is a power of two and
    never changes in the life of a cluster. `copies` is the number of owners of each partition, if
    there are as many hosts. Raises `ValueError` if an argument is out of range.

    A ring does not change after it was made.
    """

    def __init__(self, members: Iterable[RingMember], partitions: int, copies: int) -> None:
        self.members = tuple(sorted(members, key=lambda member: member.name))
        """All members, sorted by name."""
        self.partitions = partitions
        self.copies = copies
        if not 1 <= partitions <= PARTITIONS_MAX or partitions & (partitions - 1):
            raise ValueError(f"{partitions} partitions: must be a power of two up to 2**20")
        if copies < 1:
            raise ValueError(f"{copies} copies: must be at least 1")
        self._by_name = {member.name: member for member in self.members}
        if len(self._by_name) < len(self.members):
            raise ValueError("two members have the same name")
        self._by_host = by_host(self._by_name)
        self.hosts = tuple(self._by_host)
        """The names of all hosts, sorted. They are also the names of the members that vote."""
        self._numbers = {host: number for number, host in enumerate(self.hosts)}
        self.version = _digest(self.members, partitions, copies)
        """16 hex digits. Two rings with the same version place all data alike."""
        self._shift = 64 - (partitions.bit_length() - 1)
        firsts = [self._by_name[names[0]] for names in self._by_host.values()]
        self._zones = [member.zone for member in firsts]
        weights = [float(member.weight) for member in firsts]
        self._placed = place_partitions(self.hosts, self._zones, weights, partitions, copies)
        counts = set(map(len, self._by_host.values()))
        divided = {count: divide_partitions(partitions, count) for count in counts}
        self._processes = [(names, divided[len(names)]) for names in self._by_host.values()]
        """For each host its members, and the index of the member for each partition."""
        self._owners = [self._members_for(p, hosts) for p, hosts in enumerate(self._placed.owners)]
        self._held = Counter(chain.from_iterable(self._owners))
        self._rankings: dict[int, tuple[str, ...]] = {}
        self._rankings_max = max(1, _CACHED_NAMES_MAX // max(1, len(self.hosts)))

    def __repr__(self) -> str:
        size = f"{len(self.members)} members, {self.partitions} x {self.copies}"
        return f"<Ring {self.version}: {size}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ring) and self.version == other.version

    def __hash__(self) -> int:
        return hash(self.version)

    def partition(self, bucket_id: bytes, key: bytes) -> int:
        """Return the partition of a key. These are the top bits of its `position`."""
        return int.from_bytes(position(bucket_id, key), "big") >> self._shift

    def ranking(self, partition: int) -> tuple[str, ...]:
        """Return one member of each host, in the order in which the partition prefers them.

        The owners come first. Fallbacks follow, those in zones with the fewest copies first. Raises
        `IndexError` if there is no such partition.
        """
        ranking = self._rankings.get(partition)
        if ranking is None:
            ranking = self._owners[partition] + self._fallbacks(partition)
            while len(self._rankings) >= self._rankings_max:
                del self._rankings[next(iter(self._rankings))]
            self._rankings[partition] = ranking
        return ranking

    def owners(self, partition: int, n: int) -> tuple[str, ...]:
        """Return the first `n` members of the ranking, or all if there are fewer.

        `n` may differ from `copies`. A bucket with fewer copies keeps them on the first owners. A
        bucket with more copies uses the first fallbacks as well.
        """
        owners = self._owners[partition]
        if n > len(owners):
            owners = self.ranking(partition)
        return owners if n == len(owners) else owners[:n]

    def owned_by_any(self, names: frozenset[str]) -> list[tuple[str, ...]]:
        """Return the owners of each partition that at least one of these members owns."""
        return [owners for owners in self._owners if not names.isdisjoint(owners)]

    def has_member(self, name: str) -> bool:
        """Return True if the member is in this ring."""
        return name in self._by_name

    def members_of(self, host: str) -> tuple[str, ...]:
        """Return the members of a host by index, or () if the host is not in the ring."""
        return self._by_host.get(host, ())

    def partitions_owned(self, name: str) -> int:
        """Return the number of partitions that a member owns.

        Raises `KeyError` if it is not in the ring.
        """
        return self._held[self._by_name[name].name]

    def share(self, name: str) -> float:
        """Return the number of partitions that a member should own.

        It is proportional to the weight, as far as one copy per host and the spread over zones
        allow. The members of a host have equal parts of its share. Raises `KeyError` if the member
        is not in the ring.
        """
        host = host_of(self._by_name[name].name)
        return self._placed.shares[self._numbers[host]] / len(self._by_host[host])

    def _members_for(self, partition: int, hosts: Iterable[int]) -> tuple[str, ...]:
        """Return the member for a partition of each of these hosts, which are given as numbers."""
        chosen = map(self._processes.__getitem__, hosts)
        return tuple([names[indexes[partition]] for names, indexes in chosen])

    def _fallbacks(self, partition: int) -> tuple[str, ...]:
        owners = self._placed.owners[partition]
        if len(owners) == len(self.hosts):
            return ()
        walk = self._placed.walks[partition]
        waiting = [node for node in walk if node not in owners]
        if len(walk) < len(self.hosts):
            # In a large ring, a walk has only the first nodes. Rank the others by a plain hash.
            known = {*walk, *owners}
            key = partition.to_bytes(4, "big")
            rest = [n for n in range(len(self.hosts)) if n not in known]
            rest.sort(
                key=lambda n: blake2b(self.hosts[n].encode(), digest_size=8, key=key).digest()
            )
            waiting += rest
        counts = Counter(self._zones[node] for node in owners)
        rounds: list[tuple[int, int, int]] = []
        for index, node in enumerate(waiting):
            zone = self._zones[node]
            rounds.append((counts[zone], index, node))
            counts[zone] += 1
        # Prefer zones with few copies, then follow the walk.
        rounds.sort()
        return self._members_for(partition, [node for _, _, node in rounds])


@lru_cache(maxsize=POSITIONS_KEPT)
def position(bucket_id: bytes, key: bytes) -> bytes:
    """Return the position of a key in the hash space, 8 bytes.

    Results are cached, because one request needs the position of its key several times.

    Only the part of the key before the first NUL counts. A client's key has no NUL, so this changes
    nothing for it. A companion of a file, such as a part of an unfinished upload, is stored under
    the file's key, a NUL and a name of its own. So it lies on the same nodes as the file.
    """
    return blake2b(bucket_id + key.partition(b"\0")[0], digest_size=8).digest()


def _digest(members: tuple[RingMember, ...], partitions: int, copies: int) -> str:
    plain = [(member.name, member.zone, float(member.weight)) for member in members]
    text = msgspec.msgpack.encode((_FORMAT, partitions, copies, plain))
    return blake2b(text, digest_size=8).hexdigest()
