"""The ring, which maps keys to the nodes that own them.

The hash space has Q equal partitions, and each ranks all hosts: first its owners, then its
fallbacks (Dynamo §4.3, §4.6, and §6.2 strategy 3). One member represents each host in a ranking
(`dynamo.kernel.hosts`), so a host never holds two replicas or counts twice in a quorum.

A ring is a pure function of its members (`dynamo.kernel.ring.placement`). Members that are down
stay in it, and requests skip them (`dynamo.kernel.ring.preference_list`).
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache, partial
from hashlib import blake2b
from itertools import chain
from math import isfinite

import msgspec

from dynamo.api.partitions import partition_of
from dynamo.common.bounds import BoundedMap
from dynamo.kernel.hosts import PROCESSES_MAX, divide_partitions, host_of, members_by_host
from dynamo.kernel.ring.disk_shares import divide_by_size, weigh_hosts
from dynamo.kernel.ring.fragment_ranks import WIDTH_MAX, alternate_zones, balance_ranks
from dynamo.kernel.ring.placement import place_partitions

PARTITIONS_MAX = 2**20
"""Largest number of partitions that a ring can have. The configuration allows fewer
(`dynamo.config.validation`)."""

_CACHED_NAMES_MAX = 2_000_000
"""The limit on the total length of a ring's cached rankings."""


class RingMember(msgspec.Struct, frozen=True, array_like=True):
    """A node in the ring. Raises `ValueError` if the name is empty or the weight is not valid."""

    name: str
    zone: str = ""
    """The failure domain, such as a rack. Replicas are spread over zones first."""

    weight: float = 1.0
    """Capacity in relation to other nodes. It must be above 0."""

    size: int = 0
    """The disk's capacity in bytes. If it is 0 for all members of a host, they get equal shares."""

    place: int = 0
    """The disk slot, which selects the disk's partitions. A replacement disk inherits it."""

    balances_fragments: bool = False
    """If any member sets this, the ring also balances fragments (`fragment_ranks`). The bootstrap
    of a cluster with disks sets it, and multi-disk hosts that join later inherit it."""

    def __post_init__(self) -> None:
        if not self.name:
            raise ValueError("a member needs a name")
        if not (isfinite(self.weight) and self.weight > 0):
            raise ValueError(f"weight of {self.name}: {self.weight}, must be above 0 and finite")
        if self.size < 0 or not 0 <= self.place < PROCESSES_MAX:
            raise ValueError(f"disk of {self.name}: size {self.size} at place {self.place}")


class Ring:
    """An immutable assignment of owners and fallbacks to all partitions.

    Member names must be unique. `partitions` is a power of two, fixed for the life of the cluster.
    `copies` is the default replication factor. Raises `ValueError` for invalid arguments.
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
        self.zone_by_member = {member.name: member.zone for member in self.members}
        self._by_host = members_by_host(self._by_name)
        self.hosts = tuple(self._by_host)
        """The sorted host names, which are also the names of the voting members."""
        self._host_numbers = {host: number for number, host in enumerate(self.hosts)}
        self.version = _compute_version(self.members, partitions, copies)
        """A hash of the ring's inputs. Equal versions imply equal placement."""
        primaries = [self._by_name[names[0]] for names in self._by_host.values()]
        self._zones = [member.zone for member in primaries]
        self._sizes = [
            sum(self._by_name[name].size for name in names) for names in self._by_host.values()
        ]
        weights = weigh_hosts([float(member.weight) for member in primaries], self._sizes)
        self._placement = place_partitions(self.hosts, self._zones, weights, partitions, copies)
        self._leading_hosts = self._placement.owners
        """The hosts in the balanced positions of each partition's ranking."""
        if any(member.balances_fragments for member in self.members):
            rankings = [self._rank_hosts(p) for p in range(partitions)]
            balance_ranks(rankings, self._zones, weights, copies)
            self._leading_hosts = [tuple(ranking[: max(WIDTH_MAX, copies)]) for ranking in rankings]
        self._processes = list(self._divide_hosts())
        """For each host its members, and the index of the member for each partition."""
        self._owners = [
            self._members_for(p, hosts) for p, hosts in enumerate(self._placement.owners)
        ]
        self._partition_counts = Counter(chain.from_iterable(self._owners))
        self._rankings = BoundedMap[int, tuple[str, ...]](
            max(1, _CACHED_NAMES_MAX // max(1, len(self.hosts)))
        )

    def __repr__(self) -> str:
        size = f"{len(self.members)} members, {self.partitions} x {self.copies}"
        return f"<Ring {self.version}: {size}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ring) and self.version == other.version

    def __hash__(self) -> int:
        return hash(self.version)

    def partition(self, bucket_id: bytes, key: bytes) -> int:
        return partition_of(bucket_id, key, self.partitions)

    def ranking(self, partition: int) -> tuple[str, ...]:
        """Return one member per host, in the partition's order of preference.

        Owners come first, then fallbacks, starting with the zones that have the fewest replicas.
        """
        ranking = self._rankings.touch(partition)
        if ranking is None:
            owners = self._owners[partition]
            fallbacks = self._rank_hosts(partition)[len(owners) :]
            ranking = owners + self._members_for(partition, fallbacks)
            self._rankings[partition] = ranking
        return ranking

    def owners(self, partition: int, n: int) -> tuple[str, ...]:
        """Return up to `n` leading members of the ranking. `n` may differ from `copies`."""
        owners = self._owners[partition]
        if n > len(owners):
            owners = self.ranking(partition)
        return owners if n == len(owners) else owners[:n]

    def partitions_of(self, names: frozenset[str]) -> set[int]:
        """Return the partitions that at least one of these members owns."""
        owners_by_partition = enumerate(self._owners if names else ())
        return {
            partition for partition, owners in owners_by_partition if not names.isdisjoint(owners)
        }

    def has_member(self, name: str) -> bool:
        return name in self._by_name

    def members_of(self, host: str) -> tuple[str, ...]:
        """Return the members of a host by index, or () if the host is not in the ring."""
        return self._by_host.get(host, ())

    def partitions_owned(self, name: str) -> int:
        """Return the number of partitions that a member owns.

        Raises `KeyError` if it is not in the ring.
        """
        return self._partition_counts[self._by_name[name].name]

    def share(self, name: str) -> float:
        """Return a member's target number of partitions (`dynamo.kernel.ring.capacity`).

        Members divide their host's share by size, or else equally. Raises `KeyError` if unknown.
        """
        size = self._by_name[name].size
        host = host_of(name)
        share = self._placement.shares[self._host_numbers[host]]
        host_size = self._sizes[self._host_numbers[host]]
        return share * size / host_size if host_size else share / len(self._by_host[host])

    def _divide_hosts(self) -> Iterator[tuple[tuple[str, ...], list[int]]]:
        """Yield the members of each host, and for each partition the position of its member."""
        divide_equally = cache(partial(divide_partitions, self.partitions))
        for number, names in enumerate(self._by_host.values()):
            if self._sizes[number]:
                tiers: list[list[int]] = [[] for _ in range(WIDTH_MAX)]
                for partition, hosts in enumerate(self._leading_hosts):
                    if number in hosts:
                        tiers[max(hosts.index(number) + 1 - self.copies, 0)].append(partition)
                disks = [(self._by_name[name].size, self._by_name[name].place) for name in names]
                yield names, divide_by_size(self.partitions, tiers, disks)
            else:
                yield names, divide_equally(len(names))

    def _members_for(self, partition: int, hosts: Iterable[int]) -> tuple[str, ...]:
        """Map host numbers to the members that serve this partition on those hosts."""
        host_processes = map(self._processes.__getitem__, hosts)
        return tuple([names[indexes[partition]] for names, indexes in host_processes])

    def _rank_hosts(self, partition: int) -> list[int]:
        leading_hosts = self._leading_hosts[partition]
        if len(leading_hosts) == len(self.hosts):
            return list(leading_hosts)
        ranking = self._placement.rankings[partition]
        fallbacks = [node for node in ranking if node not in leading_hosts]
        if len(ranking) < len(self.hosts):
            # Rankings are truncated in large rings. Order the other hosts by a plain hash.
            ranked_hosts = {*ranking, *leading_hosts}
            key = partition.to_bytes(4, "big")
            unranked_hosts = [n for n in range(len(self.hosts)) if n not in ranked_hosts]
            unranked_hosts.sort(
                key=lambda n: blake2b(self.hosts[n].encode(), digest_size=8, key=key).digest()
            )
            fallbacks += unranked_hosts
        return [*leading_hosts, *alternate_zones(leading_hosts, fallbacks, self._zones)]


def _compute_version(members: tuple[RingMember, ...], partitions: int, copies: int) -> str:
    # Members compare and store the version, so the fields that it covers must not change.
    member_fields = [
        (m.name, m.zone, float(m.weight), m.size, m.place)[: 5 if m.size else 3] for m in members
    ]
    algorithm = 2 if any(member.balances_fragments for member in members) else 1
    encoded_ring = msgspec.msgpack.encode((algorithm, partitions, copies, member_fields))
    return blake2b(encoded_ring, digest_size=8).hexdigest()
