"""Checks that the cluster reports a loss of all replicas to emptied disks, and no other (I37)."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from math import inf

import attrs
import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.state.node_state import read_is_emptied
from sim.combined.cluster import Cause, OperatedCluster
from sim.combined.durability import REPLICATION_S, DurabilityChecker
from sim.combined.founding import FoundingWatch
from sim.combined.ledger import Excuse, Ledger, Write


@attrs.define(eq=False)
class LossWatch:
    """Implements `DamageObserver`, around that of `checks`."""

    cluster: OperatedCluster
    ledger: Ledger
    checks: DurabilityChecker
    founding: FoundingWatch

    _emptied_at: dict[str, float] = attrs.field(factory=dict)
    _exposed_buckets: set[str] = attrs.field(factory=set)
    """The buckets with a partition of which every owner has been emptied at some time."""

    _due_writes: dict[Write, list[str]] = attrs.field(factory=dict)
    """The writes whose loss must be reported, each with its owners."""

    _reported_buckets: set[str] = attrs.field(factory=set)
    _states: dict[str, Bucket] = attrs.field(factory=dict)
    _fewest_copies: dict[str, int] = attrs.field(factory=dict)
    """The lowest replication factor of each bucket. Further owners may have nothing yet."""

    _ring: Ring | None = None

    def start(self) -> None:
        """Note the replication factors before the first step."""
        self._read_placement()

    @contextmanager
    def watch_damage(self, members: Collection[str], cause: Cause, since: float) -> Iterator[None]:
        self._read_placement()
        safe_writes = [write for write in self.ledger.writes("stored") if not write.loss_excuse]
        with self.checks.watch_damage(members, cause, since):
            yield
        cluster = self.cluster
        present_members = (name for name in members if name in cluster.drives)
        emptied = list(filter(self._is_emptied, present_members))
        if not emptied or self._ring is None:
            return
        self._emptied_at |= dict.fromkeys(emptied, cluster.world.elapsed())
        self._note_exposed_buckets(self._ring)
        for write in safe_writes:
            if write.loss_excuse is Excuse.LAST_COPY_LOST:
                self._note_loss(write, self._ring)

    def _read_placement(self) -> None:
        for host in self.cluster.active_hosts()[:1]:
            node = self.cluster.world.node(host)
            self._ring = node.view.ring
            self._states = {b.name: b for b in node.kernel.storage.buckets.by_id.values()}
            for name, state in self._states.items():
                copies = state.properties.n or node.view.ring.copies
                self._fewest_copies[name] = min(copies, self._fewest_copies.get(name, copies))

    def _note_exposed_buckets(self, ring: Ring) -> None:
        for name, copies in self._fewest_copies.items():
            owner_lists = (ring.owners(partition, copies) for partition in range(ring.partitions))
            if any(self._emptied_at.keys() >= set(owners) for owners in owner_lists):
                self._exposed_buckets.add(name)

    def _note_loss(self, write: Write, ring: Ring) -> None:
        inspector = self.checks.inspector
        state = self._states.get(write.file.bucket.name)
        if state is None or any(write.number in d.writes for d in self.checks.read_drives()):
            self.checks.record_skip("I37", "record survives")  # I15 covers `files_lost`.
            return
        key = min(inspector.list_record_keys(write.number))
        owners = ring.owners(
            ring.partition(state.bucket_id, key), state.properties.n or ring.copies
        )
        if all(self._has_lost_replica(owner, write) for owner in owners):
            self._due_writes[write] = list(owners)
        else:
            self.checks.record_skip("I37", "an intact owner lacked the write")

    def _has_lost_replica(self, member: str, write: Write) -> bool:
        """Return True if a member was emptied after it should have got the write, and still is."""
        emptied_at = self._emptied_at.get(member, -inf)
        return emptied_at > write.stored_at + REPLICATION_S and self._is_emptied(member)

    def _is_emptied(self, member: str) -> bool:
        is_established = self.cluster.directory_of(member).is_established
        return not is_established or read_is_emptied(self.cluster.drives[member].view())

    def accept(self) -> bool:
        """Run `dynamo ring accept-loss`, and check that each of its buckets was exposed."""
        host = self.cluster.pick_active_host()
        response = self.cluster.request(host, "POST", "/v1/cluster/accept-loss")
        if response.status != 200:
            return False
        for name in msgspec.json.decode(response.body)["buckets"]:
            self._reported_buckets.add(name)
            symptom = "is reported as lost, although each partition has kept an owner"
            if name not in self._exposed_buckets and self.founding.store_count > 1:
                self.checks.record_skip("I37", "members of two stores")  # They may share names.
            else:
                self.checks.judge("I37", name not in self._exposed_buckets, None, name, symptom)
        return True

    def check_reports(self) -> None:
        """Check that each loss has been reported. The cluster must be healthy by now."""
        cluster = self.cluster
        table = cluster.world.node(cluster.pick_active_host()).kernel.storage.buckets
        drives = self.checks.read_drives()
        for write, owners in self._due_writes.items():
            name = write.file.bucket.name
            if not all(map(cluster.layout.in_ring, owners)) and name not in self._reported_buckets:
                self.checks.record_skip("I37", "owner removed")
            elif table.get(name).exists and not any(write.number in d.writes for d in drives):
                is_silent = name not in self._reported_buckets
                self.checks.judge("I37", is_silent, None, write, "is lost, but was not reported")
