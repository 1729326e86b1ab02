"""Determines which members must also respond before this node counts toward a read quorum.

This node may be stale because:

- Another member holds hints for it.
- Its disk recovery is incomplete (`dynamo.kernel.ring.recovery`).
- It became an owner through a higher replication factor (`dynamo.kernel.replica.new_owners`).
- Reads switched to a new ring while it was down, and it has not pulled its new partitions.

For availability, normal reads ignore members that are down. Strict reads do not, because such a
member may hold the only other copy of a write. No read waits for a member that is down and being
removed. An empty node that does not know its ring yet raises `NotReady`.
"""

import itertools
from collections.abc import Iterable, Sequence

import attrs

from dynamo.errors import NotReady
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.replica.new_owners import RereplicationTracker
from dynamo.kernel.ring.recovery import PartitionPullTracker
from dynamo.kernel.ring.source_evidence import Pair
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.text.phrases import format_names

RESTART_WAIT_S = 5.0
"""How long after a member went down the requests that depend on it still wait for its return."""


@attrs.define(eq=False, repr=False)
class ReadDependencies:
    """Computes the members that must confirm this node's reads and scans."""

    view: ClusterView
    merkle_index: MerkleIndex
    node_state: NodeState

    state: PartitionPullTracker
    new_owners: RereplicationTracker
    _recovery_cache: dict[object, tuple[str, ...]] = attrs.field(factory=dict)
    """Caches the last result of `_recovery_sources`, which iterates over all partitions."""

    @property
    def has_missed_writes(self) -> bool:
        """True if other members have writes that this node should have and does not."""
        return not self.has_all_data or bool(self.view.hint_holders())

    @property
    def has_all_data(self) -> bool:
        """True unless disk recovery, re-replication or a missed ring change is pending."""
        return (
            self.node_state.has_all_data
            and not self.new_owners.buckets.previous_copies
            and (self.view.second_ring is None or not self.view.may_be_read_early())
        )

    def members_awaited(
        self, bucket_id: bytes, key: bytes, strict: bool = False
    ) -> tuple[str, ...]:
        """Return the members that must also respond before this node's read of a key counts."""
        hint_holders = self.view.hint_holders()
        if self.has_all_data:
            return hint_holders
        sources = self._key_sources(bucket_id, key)
        return _union(
            hint_holders,
            self._without_abandoned(sources) if strict else self._without_down(sources),
        )

    def is_missing_data(self, bucket_id: bytes, key: bytes) -> bool:
        """Return True if this node has yet to recover or receive its replica of a key."""
        return not self.has_all_data and bool(
            self._without_abandoned(self._key_sources(bucket_id, key))
        )

    def members_awaited_for_listing(
        self, bucket_id: bytes, strict: bool = False
    ) -> tuple[str, ...]:
        """Return the members that must also answer before this node's scan of a bucket counts."""
        hint_holders = self.view.hint_holders()
        if self.has_all_data:
            return hint_holders
        sources = self._bucket_sources(bucket_id)
        return _union(
            hint_holders,
            self._without_abandoned(sources) if strict else self._without_down(sources),
        )

    def select_long_down(self, names: Sequence[str]) -> tuple[str, ...]:
        """Return those of the awaited members for which a request should not wait."""
        if not names or not self.node_state.actor or self.view.may_be_read_early():
            return ()  # These dependencies end without the members.
        return tuple([name for name in names if self.view.downtime_s(name) >= RESTART_WAIT_S])

    def owners_with_missed_writes(self, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        """Return the key's other live owners that may have writes that this node lacks."""
        sources = () if self.has_all_data else self._without_down(self._key_sources(bucket_id, key))
        if not (self.view.check_missed_writes() or self.view.hint_holders()):
            return sources
        ring = self.view.ring
        copies = self.merkle_index.copies_of(bucket_id)
        owners = ring.owners(ring.partition(bucket_id, key), copies)
        return _union(self._without_down(n for n in owners if n != self.view.name), sources)

    def leavers_with_unpulled_data(self) -> tuple[str, ...]:
        """Return the leaving members that may still hold data that this node lacks.

        A ring change transfers nothing for partitions that this node already owns, so disk recovery
        and re-replication must finish before their source leaves.
        """
        pending_ring = self.view.second_ring
        if self.has_all_data or pending_ring is None:
            return ()
        remaining_names = {member.name for member in pending_ring.members}
        leaving_names = {m.name for m in self.view.ring.members if m.name not in remaining_names}
        if self.view.name in leaving_names:
            return ()
        sources: set[str] = set()
        for bucket_id in self.new_owners.buckets.previous_copies:
            sources.update(self.new_owners.unsynced_owners(bucket_id))
        if not self.node_state.has_all_data:
            pairs = list(itertools.chain.from_iterable(self.state.incomplete_pairs()))
            sources.update(pair[1] for pair in pairs)
            if not (pairs or self.state.is_done):  # The recovery has not begun.
                sources |= leaving_names
        return self._without_abandoned(sorted(sources & leaving_names))

    def _key_sources(self, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        sources = self.new_owners.owners_with_missed_writes(bucket_id, key)
        if self.view.may_be_read_early():
            partition = self.view.ring.partition(bucket_id, key)
            copies = self.merkle_index.copies_of(bucket_id)
            sources = _union(sources, self._unpulled_owners(partition, copies))
        if self.node_state.has_all_data:
            return sources
        # Without an actor id, previous ownership is unknown, so any member may have data.
        if not self.node_state.actor:
            return self._other_members()
        ring = self.view.ring
        copies = self.merkle_index.copies_of(bucket_id)
        partition = ring.partition(bucket_id, key)
        owners = ring.owners(partition, copies)
        return _union(self.state.owners_with_missed_writes(partition, copies, owners), sources)

    def is_pair_recovering(self, pair: Pair) -> bool:
        """Return True if this node's partition is too incomplete for the peer to compare.

        Anti-entropy waits until this node has recovered that peer's data. A transfer for a new ring
        waits until it has recovered the data of every reachable owner.
        """
        if self.new_owners.buckets.previous_copies and self._is_rereplicating(pair):
            return True
        if self.node_state.has_all_data:
            return False
        partition, _, copies = pair
        owners = self.view.ring.owners(partition, copies)
        if self.state.is_complete(pair) and not self._is_takeover(pair, owners):
            return False
        if not self.node_state.actor or self.view.name not in owners:
            return True
        return bool(
            self._without_abandoned(self.state.owners_with_missed_writes(partition, copies, owners))
        )

    def select_emptied(self, partitions: Iterable[int], copies: int) -> tuple[int, ...]:
        """Return the partitions for which this node is no intact source, after a lost disk."""
        if self.node_state.actor and not self.node_state.is_emptied:
            return ()
        owners_of = self.view.ring.owners
        is_restored = self.state.evidence.is_restored
        return tuple(p for p in partitions if not is_restored(p, copies, owners_of(p, copies)))

    def is_recovery_stalled(self, pair: Pair, *, is_paused: bool) -> bool:
        """Return True if a full disk blocks the recovery of data that other owners still have.

        A new owner must not wait for such a recovery, since its joining may free the needed space.
        `is_paused` is True if transfers wait for space.
        """
        partition, _, copies = pair
        if self.view.name not in self.view.ring.owners(partition, copies):
            return False
        if not self._is_rereplicating(pair):
            return not self.state.has_free_space
        return is_paused and not self.is_promoted(partition, copies)

    def is_promoted(self, partition: int, copies: int) -> bool:
        """Return True if the pending ring needs this node to finish re-replicating a partition.

        The leading owners of that ring will be taken for the previous owners, with all files.
        """
        if self.view.second_ring is None:
            return False
        next_owners = self.view.second_ring.owners(partition, copies)
        return any(
            unsynced_owners and self.view.name in next_owners[: len(old_owners)]
            for old_owners, unsynced_owners in self.new_owners.sources(partition, copies)
        )

    def _is_rereplicating(self, pair: Pair) -> bool:
        """Return True if a new owner pulls a partition that this node is still re-replicating.

        This node has all acknowledged writes once it matches a majority of the previous owners.
        """
        partition, peer, copies = pair
        if peer in self.view.ring.owners(partition, copies):
            return False
        for old_owners, unsynced_owners in self.new_owners.sources(partition, copies):
            expected_owners = self._without_abandoned(old_owners)
            if expected_owners and len(set(expected_owners) - set(unsynced_owners)) < majority(
                len(expected_owners)
            ):
                return True
        return False

    def _is_takeover(self, pair: Pair, owners: Sequence[str]) -> bool:
        """Return True if the other member pulls the partition because it gets fewer owners in the
        pending ring (`dynamo.kernel.ring.layout.data_requirements.gained_partitions`)."""
        partition, peer, copies = pair
        pending_ring = self.view.second_ring if self.view.layout.stage == "coming" else None
        if pending_ring is None:
            return False
        new_owners = pending_ring.owners(partition, copies)
        return peer in new_owners and len(new_owners) < len(owners)

    def _bucket_sources(self, bucket_id: bytes) -> tuple[str, ...]:
        sources = self.new_owners.unsynced_owners(bucket_id)
        if self.view.may_be_read_early():
            copies = self.merkle_index.copies_of(bucket_id)
            names = set(sources)
            for partition in range(self.view.ring.partitions):
                names.update(self._unpulled_owners(partition, copies))
            sources = tuple(sorted(names))
        return (
            sources
            if self.node_state.has_all_data
            else _union(self._recovery_sources(bucket_id), sources)
        )

    def _recovery_sources(self, bucket_id: bytes) -> tuple[str, ...]:
        if not self.node_state.actor:
            return self._other_members()
        ring = self.view.ring
        copies = self.merkle_index.copies_of(bucket_id)
        cache_key = (ring.version, copies, self.state.version)
        sources = self._recovery_cache.get(cache_key)
        if sources is None:
            names: set[str] = set()
            for partition in range(ring.partitions):
                owners = ring.owners(partition, copies)
                names.update(self.state.owners_with_missed_writes(partition, copies, owners))
            sources = tuple(sorted(names))
            self._recovery_cache = {cache_key: sources}
        return sources

    def _unpulled_owners(self, partition: int, copies: int) -> tuple[str, ...]:
        """Return a partition's current owners, if this node only owns it in the pending ring."""
        local_name = self.view.name
        pending_ring = self.view.second_ring
        owners = self.view.ring.owners(partition, copies)
        is_new = (
            pending_ring is not None
            and local_name not in owners
            and local_name in pending_ring.owners(partition, copies)
        )
        return owners if is_new else ()

    def _other_members(self) -> tuple[str, ...]:
        if not self.view.ring.members:
            raise NotReady("The disk of this node is empty, and it does not know its cluster yet.")
        return tuple([m.name for m in self.view.ring.members if m.name != self.view.name])

    def _without_down(self, names: Iterable[str]) -> tuple[str, ...]:
        return tuple([name for name in names if may_be_up(self.view, name)])

    def _without_abandoned(self, names: Iterable[str]) -> tuple[str, ...]:
        return tuple([name for name in names if not is_abandoned(self.view, name)])


def may_be_up(view: ClusterView, name: str) -> bool:
    """Return True if a member is up, or only suspected to be down."""
    return view.is_healthy(name) or view.is_suspected(name)


def is_abandoned(view: ClusterView, name: str) -> bool:
    """Return True if a member is down and being removed, so that nothing may wait for it.

    If it returns before its removal completes, it is treated like any other member.
    """
    return name in view.layout.removed and not may_be_up(view, name)


def describe_stranding(stranded_names: Iterable[str], down_names: Iterable[str]) -> str:
    """Explain why a request fails that needs members whose sources have been down for long."""
    down_hosts = hosts_of(down_names)
    verb, pronoun = ("is", "it") if len(down_hosts) == 1 else ("are", "them")
    return (
        f"{format_names(hosts_of(stranded_names))} must still copy data from "
        f"{format_names(down_hosts)}, which {verb} down; start, replace or remove {pronoun}"
    )


def _union(names: tuple[str, ...], other_names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted({*names, *other_names})) if names and other_names else names or other_names
