"""Tells which members must also answer a read before this node's answer counts.

There are four reasons for that:

- A member holds hints for this node, so it knows of writes that this node missed.
- This node lost its disk, and has not copied everything back from the other owners yet
  (`dynamo.kernel.ring.recovery`).
- This node owns the key only since its bucket's number of copies was changed
  (`dynamo.kernel.replica.new_owners`).
- The reads switched to a new ring while this node was down. It has not stored the new layout yet,
  and lacks the data that it owns only by the new ring.

A normal read does not depend on members that are down. Otherwise it would fail for as long as they
are. A strict read does, because a member that is down may hold the only other copy of a write. No
read depends on a member that is down while an operator removes it from the ring.

A node with an empty disk that has not heard of its ring yet cannot tell, and raises `NotReady`.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence

import attrs

from dynamo.errors import NotReady
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.replica.new_owners import NewOwners
from dynamo.kernel.ring.recovery import Pair, RecoveryProgress
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.state.node_state import NodeState

BLOCKED_RETRY_S = 0.1
"""Seconds after which a replica is asked again if its answer depends on an unreachable member."""


@attrs.define(eq=False)
class ReadDependencies:
    """The members that reads of single keys, and scans of buckets, depend on."""

    view: ClusterView
    merkle_index: MerkleIndex
    node_state: NodeState
    """Says whether this node has lost data (`has_all_data` is False then)."""

    state: RecoveryProgress
    new_owners: NewOwners
    _of_bucket: dict[object, tuple[str, ...]] = attrs.field(factory=dict)
    """The last result for a bucket, because it takes a walk through all partitions."""

    @property
    def has_missed_writes(self) -> bool:
        """True if other members have writes that this node should have and does not."""
        return not self._has_all or bool(self.view.hint_holders())

    @property
    def _has_all(self) -> bool:
        """True if this node lost no data, no bucket is being copied to new owners, and nobody reads
        by a ring for which this node is not ready."""
        return (
            self.node_state.has_all_data
            and not self.new_owners.buckets.spreading
            and (self.view.second_ring is None or not self.view.may_be_asked_early())
        )

    def members_awaited(
        self, bucket_id: bytes, key: bytes, strict: bool = False
    ) -> tuple[str, ...]:
        """Return the members that must also answer before this node's answer for a key counts."""
        hinted = self.view.hint_holders()
        if self._has_all:
            return hinted
        lacked = self._lacks(bucket_id, key)
        return _both(hinted, self._expected(lacked) if strict else self._there(lacked))

    def lacks_data(self, bucket_id: bytes, key: bytes) -> bool:
        """Return True if this node has lost what it held of a key, or does not have it yet."""
        return not self._has_all and bool(self._expected(self._lacks(bucket_id, key)))

    def members_awaited_for_listing(
        self, bucket_id: bytes, strict: bool = False
    ) -> tuple[str, ...]:
        """Return the members that must also answer before this node's scan of a bucket counts."""
        hinted = self.view.hint_holders()
        if self._has_all:
            return hinted
        lacked = self._lacks_of_bucket(bucket_id)
        return _both(hinted, self._expected(lacked) if strict else self._there(lacked))

    def owners_with_missed_writes(self, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        """Return the key's other owners that may be up and may know of writes that this node lost
        or missed."""
        lost = () if self._has_all else self._there(self._lacks(bucket_id, key))
        if not (self.view.was_away() or self.view.hint_holders()):
            return lost
        ring, copies = self.view.ring, self.merkle_index.copies_of(bucket_id)
        owners = ring.owners(ring.partition(bucket_id, key), copies)
        return _both(self._there(n for n in owners if n != self.view.name), lost)

    def missing_from_leavers(self) -> tuple[str, ...]:
        """Return the members that leave the ring and may still have what this node lacks.

        A node that lost its disk, or that owns keys only since their bucket has more copies, may
        own a partition before and after the change. So it pulls nothing for the new ring. But when
        the leaving member is out, nobody copies from it any more.
        """
        coming = self.view.second_ring
        if self._has_all or coming is None:
            return ()
        staying = {member.name for member in coming.members}
        leaving = {m.name for m in self.view.ring.members if m.name not in staying}
        if self.view.name in leaving:
            return ()
        lacked: set[str] = set()
        for bucket_id in self.new_owners.buckets.spreading:
            lacked.update(self.new_owners.any_missing_from(bucket_id))
        if not self.node_state.has_all_data:
            pairs = list(itertools.chain.from_iterable(self.state.incomplete_pairs()))
            lacked.update(pair[1] for pair in pairs)
            if not (pairs or self.state.is_done):  # The recovery has not begun.
                lacked |= leaving
        return self._expected(sorted(lacked & leaving))

    def _lacks(self, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        new = self.new_owners.owners_with_missed_writes(bucket_id, key)
        if self.view.may_be_asked_early():
            partition = self.view.ring.partition(bucket_id, key)
            copies = self.merkle_index.copies_of(bucket_id)
            new = _both(new, self._not_pulled_from(partition, copies))
        if self.node_state.has_all_data:
            return new
        # Without an actor this node does not know yet what it owned before, so anybody may know.
        if not self.node_state.actor:
            return self._others()
        ring, copies = self.view.ring, self.merkle_index.copies_of(bucket_id)
        partition = ring.partition(bucket_id, key)
        owners = ring.owners(partition, copies)
        return _both(self.state.owners_with_missed_writes(partition, copies, owners), new)

    def is_pair_recovering(self, pair: Pair) -> bool:
        """Return True if the pair's other member must not compare the partition with this node yet,
        because this node still has to copy back what it lost.

        If the other member runs anti-entropy, it waits until this node has copied what that member
        holds. If it pulls the partition for a new ring, it waits for more: until this node has what
        every owner holds that can still be reached.
        """
        if self.new_owners.buckets.spreading and self._lacks_files(pair):
            return True
        if self.node_state.has_all_data:
            return False
        partition, _, copies = pair
        owners = self.view.ring.owners(partition, copies)
        if self.state.is_complete(pair) and not self._takes_over(pair, owners):
            return False
        if not self.node_state.actor or self.view.name not in owners:
            return True
        return bool(self._expected(self.state.owners_with_missed_writes(partition, copies, owners)))

    def is_recovery_stalled(self, pair: Pair) -> bool:
        """Return True if this node lacks only what the partition's other owners have, and is too
        full to copy it. A new owner must not wait for that, since it may bring the free space."""
        is_owner = self.view.name in self.view.ring.owners(pair[0], pair[2])
        return not self.state.has_room and is_owner and not self._lacks_files(pair)

    def _lacks_files(self, pair: Pair) -> bool:
        """Return True if the pair's other member pulls the partition for a new ring, and this node
        may lack an acknowledged write, because it owns the partition only since a bucket has more
        copies. It lacks none once it has what most owners from before hold."""
        partition, peer, copies = pair
        if peer in self.view.ring.owners(partition, copies):
            return False
        for former, missing in self.new_owners.sources(partition, copies):
            wanted = self._expected(former)
            if wanted and len(set(wanted) - set(missing)) < majority(len(wanted)):
                return True
        return False

    def _takes_over(self, pair: Pair, owners: Sequence[str]) -> bool:
        """Return True if the other member pulls the partition because it gets fewer owners in the
        pending ring (`dynamo.kernel.ring.layout.data_requirements.gained_partitions`)."""
        partition, peer, copies = pair
        coming = self.view.second_ring if self.view.layout.stage == "coming" else None
        if coming is None:
            return False
        after = coming.owners(partition, copies)
        return peer in after and len(after) < len(owners)

    def _lacks_of_bucket(self, bucket_id: bytes) -> tuple[str, ...]:
        new = self.new_owners.any_missing_from(bucket_id)
        if self.view.may_be_asked_early():
            copies, names = self.merkle_index.copies_of(bucket_id), set(new)
            for partition in range(self.view.ring.partitions):
                names.update(self._not_pulled_from(partition, copies))
            new = tuple(sorted(names))
        return new if self.node_state.has_all_data else _both(self._lost_of_bucket(bucket_id), new)

    def _lost_of_bucket(self, bucket_id: bytes) -> tuple[str, ...]:
        if not self.node_state.actor:
            return self._others()
        ring, copies = self.view.ring, self.merkle_index.copies_of(bucket_id)
        case = (ring.version, copies, self.state.version)
        found = self._of_bucket.get(case)
        if found is None:
            names: set[str] = set()
            for partition in range(ring.partitions):
                owners = ring.owners(partition, copies)
                names.update(self.state.owners_with_missed_writes(partition, copies, owners))
            found = tuple(sorted(names))
            self._of_bucket = {case: found}
        return found

    def _not_pulled_from(self, partition: int, copies: int) -> tuple[str, ...]:
        """Return the present owners of a partition that this node owns only by the pending ring."""
        me, coming = self.view.name, self.view.second_ring
        owners = self.view.ring.owners(partition, copies)
        is_new = coming is not None and me not in owners and me in coming.owners(partition, copies)
        return owners if is_new else ()

    def _others(self) -> tuple[str, ...]:
        if not self.view.ring.members:
            raise NotReady("The disk of this node is empty, and it does not know its cluster yet.")
        return tuple([m.name for m in self.view.ring.members if m.name != self.view.name])

    def _there(self, names: Iterable[str]) -> tuple[str, ...]:
        return tuple([name for name in names if is_there(self.view, name)])

    def _expected(self, names: Iterable[str]) -> tuple[str, ...]:
        return tuple([name for name in names if not is_given_up(self.view, name)])


def is_there(view: ClusterView, name: str) -> bool:
    """Return True if a member is up, or only suspected to be down."""
    return view.is_healthy(name) or view.is_doubtful(name)


def is_given_up(view: ClusterView, name: str) -> bool:
    """Return True if a member is down while it is being removed from the ring.

    By removing it the operator says that it is gone for good, so nothing may wait for it. If it
    comes back before it is out of the ring, it is asked like any other member.
    """
    return name in view.layout.removed and not is_there(view, name)


def _both(hinted: tuple[str, ...], lacked: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted({*hinted, *lacked})) if hinted and lacked else hinted or lacked
