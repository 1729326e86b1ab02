"""Computes a bucket's effective scheme and the holder of each fragment.

Both are pure functions of the layout and the bucket, so members agree without coordination.
"""

from collections import Counter
from functools import lru_cache
from hashlib import blake2b
from itertools import accumulate

import attrs
import msgspec

from dynamo.features.erasure_coding.rules.scheme import CODE, CodeSetting, code_setting_of
from dynamo.features.erasure_coding.rules.tail_split import measure_tail, tail_parity_size
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import Version
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring


class Terms(msgspec.Struct, frozen=True, array_like=True):
    """The parameters that determine a bucket's fragment placement. Earlier values never recur."""

    layout: int
    ring: str
    stamps: tuple[int, ...]
    """The timestamps of the bucket's creation, properties and scheme."""

    k: int
    holders: int


def fit_scheme_to_ring(setting: CodeSetting, ring: Ring, copies: int) -> tuple[int, int]:
    """Return the effective k and number of holders for a configured scheme.

    k is reduced until there are k+m hosts and, with several zones, at most m fragments per zone. m
    is never reduced. With k = 1, the holders are the owners, and each stores a replica.
    """
    zones = _zone_sizes(ring)
    usable_hosts = (
        len(ring.hosts) if len(zones) < 2 else sum(min(n, setting.m) for n in zones.values())
    )
    k = min(setting.k, usable_hosts - setting.m)
    return (k, k + setting.m) if k > 1 else (1, min(copies, len(ring.hosts)))


def ring_for_fragments(layout: Layout, ring: Ring, second_ring: Ring | None) -> Ring:
    """Return the ring that places fragments.

    This is the pending ring if a member is leaving, because it must hand over its fragments first.
    A join can be cancelled, so a joining member gets fragments only afterwards.
    """
    if layout.stage == "coming" and second_ring is not None:
        has_leaving_member = not all(second_ring.has_member(member.name) for member in ring.members)
        return second_ring if has_leaving_member else ring
    return ring


@attrs.frozen(eq=False)
class CodePlan:
    """A bucket's effective erasure coding scheme and fragment placement."""

    bucket: Bucket
    setting: CodeSetting
    copies: int
    """The bucket's replication factor."""

    ring: Ring
    terms: Terms

    @classmethod
    def make(cls, bucket: Bucket, default_copies: int, layout: int, ring: Ring) -> CodePlan:
        """Return the plan under the layout with this version. `ring` places the fragments."""
        properties = bucket.properties
        setting = code_setting_of(properties)
        copies = properties.n or default_copies
        code_stamps = [document.stamp for document in properties.documents if document.name == CODE]
        stamps = (bucket.made, bucket.stamp, *code_stamps)
        terms = Terms(layout, ring.version, stamps, *fit_scheme_to_ring(setting, ring, copies))
        return cls(bucket, setting, copies, ring, terms)

    @property
    def bucket_id(self) -> bytes:
        return self.bucket.bucket_id

    @property
    def k(self) -> int:
        return self.terms.k

    @property
    def spare(self) -> int:
        """Return the number of holders that a file can lose."""
        return self.terms.holders - self.k

    @property
    def in_use(self) -> str:
        """The effective scheme as text, such as "4+2"."""
        return CodeSetting(self.k, self.spare).code

    @property
    def survives(self) -> int:
        """The host failures that both a file's fragments and its record survive."""
        return min(self.spare, self.copies - 1)

    def zones_survived(self) -> tuple[int, int]:
        """Return the zone failures tolerated with erasure coding, and with replication."""
        sizes = _zone_sizes(self.ring)
        # The ranking visits zones round-robin, which spreads the holders evenly.
        turns = sorted((turn, zone) for zone, size in sizes.items() for turn in range(size))
        holders_by_zone = Counter(zone for _, zone in turns[: self.terms.holders])
        cumulative_losses = accumulate(sorted(holders_by_zone.values(), reverse=True))
        copies = min(self.copies, len(sizes)) - 1
        return min(sum(count <= self.spare for count in cumulative_losses), copies), copies

    @property
    def is_less_safe(self) -> bool:
        """True if the configured scheme tolerates fewer host or zone failures than replicas."""
        coded_zones, replicated_zones = self.zones_survived()
        return self.setting.k > 1 and (
            self.setting.m < self.copies - 1 or coded_zones < replicated_zones
        )

    @property
    def storage_overhead(self) -> float:
        """Raw bytes stored per logical byte of a very large file."""
        return self.terms.holders / self.k

    def holders(self, key: bytes) -> dict[str, int]:
        """Map each holder of a key to its fragment index, in index order."""
        partition = self.ring.partition(self.bucket_id, key)
        members = self.ring.owners(partition, self.terms.holders)
        if self.k == 1:
            return dict.fromkeys(members, 0)
        return {name: index for index, name in enumerate(arrange_holders(partition, members))}

    def is_holder(self, name: str, key: bytes, k: int, index: int) -> bool:
        """Return True if a member is the holder of a fragment."""
        return k == self.k and self.holders(key).get(name) == index

    def stored_bytes(self, version: Version) -> int:
        """Return about how many bytes the fragments of a version take on all disks together."""
        length = version.chunk_size
        stripes, tail_sizes = measure_tail(self.k, version.size, length)
        parity_bytes = (stripes - 1) * length + tail_parity_size(self.k, stripes, tail_sizes)
        return version.size + self.spare * parity_bytes


@lru_cache(maxsize=8192)
def arrange_holders(partition: int, members: tuple[str, ...]) -> tuple[str, ...]:
    """Order the holders by fragment index.

    (host, index) pairs are assigned greedily in hash order, so most hosts keep their index when
    another joins or leaves. Assigning by rank would shift all later hosts.
    """

    def score(pair: tuple[int, str]) -> bytes:
        text = f"{partition} {pair[0]} {host_of(pair[1])}"
        return blake2b(text.encode(), digest_size=8).digest()

    holder_by_index: dict[int, str] = {}
    for index, name in sorted(((i, n) for i in range(len(members)) for n in members), key=score):
        if index not in holder_by_index and name not in holder_by_index.values():
            holder_by_index[index] = name
    return tuple(holder_by_index[index] for index in range(len(members)))


def _zone_sizes(ring: Ring) -> Counter[str]:
    """Return the number of hosts in each zone."""
    return Counter({host_of(member.name): member.zone for member in ring.members}.values())
