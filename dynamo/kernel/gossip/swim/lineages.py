"""Keeps clusters apart that have the same name and secret, until the node admits the other.

A *lineage* is the random id that a cluster draws when it is bootstrapped. A node ignores the
records of another lineage. It reports the contact with `ClusterMet` if there is a reason to merge:

- One side has contacted the other as a configured seed. A seed does not count if its address has
  belonged to the node's own cluster, because another machine may have that address now.
- All hosts of one side are members of the other, with the same names and addresses.
- The other node is a known member.

If a member changes its lineage, a merge has begun elsewhere, and the node follows at once.

A node without a layout has no lineage yet. It follows the first cluster that its seeds lead to, or
that knows its name. A cluster is not its own if a node there has the name of a running node that
its seeds have led to.
"""

from collections.abc import Iterable
from zlib import crc32

from dynamo.common.bounds import BoundedMap
from dynamo.kernel.gossip.swim.effects import ClusterMet, OperatorNotice
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.gossip.swim.state import MachineState
from dynamo.kernel.hosts import host_of, is_first

ADMITTED_MAX = 64


class LineageAllowlist:
    """The lineages whose members this node accepts."""

    def __init__(self, local: MachineState) -> None:
        self._local = local
        self._admitted: BoundedMap[int, None] = BoundedMap(ADMITTED_MAX)
        self._rivals: BoundedMap[int, None] = BoundedMap(ADMITTED_MAX)
        self.is_seeking = True
        """True until a cluster has answered this node, or it has bootstrapped one."""

    def is_admitted(self, lineage: int) -> bool:
        """Return True if nodes of this lineage are members. 0 is unknown, and always admitted."""
        local_lineage = self._local.me.lineage
        if lineage in (0, local_lineage) or lineage in self._admitted:
            return True
        return not (local_lineage or self._admitted or self.is_seeking or lineage in self._rivals)

    def admit(self, lineage: int) -> None:
        if lineage:
            self._admitted[lineage] = None

    def check_sender(self, sender: MemberRecord) -> None:
        """Note if the sender's name is in use here. Hearsay proves nothing, as it may be stale."""
        namesake = self._local.table.find_record(sender.name)
        if (
            namesake is not None
            and namesake.is_running
            and not namesake.lineage
            and namesake.identity != sender.identity
            and namesake.address != sender.address
        ):
            self._rivals[sender.lineage] = None

    def admit_record(self, member: MemberRecord) -> bool:
        """Admit the lineage to which a member has changed. Return True if the record counts."""
        if not self.is_admitted(member.lineage):
            local_record = self._local.table.find_record(member.name)
            if (
                local_record is None
                or local_record.identity != member.identity
                or not local_record.lineage
                or not self.is_admitted(local_record.lineage)
            ):
                return False
            self.admit(member.lineage)
        elif member.is_running and not self._local.me.lineage:
            self.admit(member.lineage)  # It must not follow a second cluster too.
        if member.lineage and member.lineage == self._local.me.lineage:
            self._local.remember_address(member.address)
        return True

    def admit_state(self, remote: State, *, is_seed: bool) -> bool:
        """Return True if a peer's state counts. Otherwise report the contact.

        `is_seed` means that this node has contacted the peer as a seed.
        """
        local = self._local
        sender = remote.sender
        if sender is None:
            return True
        self.check_sender(sender)
        if self._would_join_refused_node(remote, sender):
            return False
        if self.admit_record(sender) and not self._is_lost_newcomer(remote, sender):
            return True
        is_sought = remote.is_to_seed or remote.is_seeking
        has_reason = is_seed or is_sought or self._is_rebuilt(remote)
        if local.me.lineage and sender.lineage and (has_reason or self._is_known(sender)):
            local.effects.append(ClusterMet(sender, is_seed, is_sought, remote.is_to_seed))
        elif not has_reason and sender.lineage:
            local.effects.append(OperatorNotice("other_lineage", sender.name, sender.address))
        elif has_reason and not (sender.lineage and self._follows_running_cluster()):
            self.admit(sender.lineage)
            return True
        return False

    def _is_known(self, member: MemberRecord) -> bool:
        """Return True if this node has a record of the same data directory."""
        local_record = self._local.table.find_record(member.name)
        return local_record is not None and local_record.identity == member.identity

    def host_checksums(self) -> tuple[int, ...]:
        """Return a checksum of the name and address of each host, for `State.hosts`."""
        return list_host_checksums([self._local.me, *self._local.table.known_members()])

    def _follows_running_cluster(self) -> bool:
        return any(entry.member.lineage and entry.member.is_running for entry in self._local.table)

    def _would_join_refused_node(self, remote: State, sender: MemberRecord) -> bool:
        """Return True if an empty node meets a store that waits, and was never its member."""
        me = self._local.me
        if host_of(me.name) == host_of(sender.name):
            return False
        if me.is_refused and not sender.lineage:
            return self._local.table.find_record(sender.name) is None
        is_member = any(member.name == me.name for member in remote.members)
        return sender.is_refused and not (me.lineage or is_member)

    def _is_lost_newcomer(self, remote: State, sender: MemberRecord) -> bool:
        """Return True for a new node that still waits for its own seeds."""
        is_unknown = self._local.table.find_record(sender.name) is None
        is_alone = len(remote.hosts) == 1 and len(remote.members) == 1
        return bool(self._local.me.lineage) and not sender.lineage and is_unknown and is_alone

    def _is_rebuilt(self, remote: State) -> bool:
        me = self._local.me
        if not me.lineage:
            has_predecessor = any(
                member.name == me.name and member.layout for member in remote.members
            )
            return self.is_seeking and has_predecessor
        local_hosts = set(self.host_checksums())
        remote_hosts = set(remote.hosts)
        return local_hosts <= remote_hosts or remote_hosts <= local_hosts


def list_host_checksums(members: Iterable[MemberRecord]) -> tuple[int, ...]:
    hosts = [member for member in members if is_first(member.name) and not member.has_left]
    return tuple(crc32(f"{host.name} {host.address}".encode()) for host in hosts)
