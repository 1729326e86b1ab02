"""Decides whose lack of a record suggests that it was deleted, where no journal can prove that."""

from collections.abc import Collection, Mapping

import attrs

from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.directory_history import DirectoryHistory
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.node_info import NodeInfo


@attrs.frozen
class WitnessPanel:
    """The history of the other members, as an outdated node learns it from their handshakes."""

    _view: Membership

    former_directories: Mapping[str, int]
    """The id of each member's data directory when this one was last in use."""

    _former_ring: Ring

    @property
    def history(self) -> DirectoryHistory:
        """That of the outdated directory itself."""
        return self._view.readiness.history

    def is_witness(self, name: str) -> bool:
        """Return True if a member has lost no data since this directory's last purge."""
        hello = self._hello_of(name)
        if hello is None or hello.standing is None or self.is_recovering(name):
            return False
        directory = self._view.peers.by_name[name].member.identity
        if directory != self.former_directories.get(name, directory):
            return False
        if intact_since := hello.standing.intact_since:
            return intact_since <= self.history.standing.prepared
        return hello.lost is None  # No recovery is stored, but this process may need one.

    def is_recovering(self, name: str) -> bool:
        """Return True if a member has yet to recover lost data."""
        hello = self._hello_of(name)
        return hello is not None and (hello.refill is not None or not hello.actor)

    def is_joint_recovery(self, owners: Collection[str]) -> bool:
        """Return True if another member may have had the second copy of a write, and cannot tell.

        The remaining owners may then lag without knowing it.
        """
        view = self._view
        if view.name in owners and any(map(self.is_recovering, owners)):
            return True
        was_missing = self.history.was_missing  # A finished recovery then counts too.
        return any(
            peer.is_outdated or (was_missing and peer.info and not self.is_witness(name))
            for name, peer in view.peers.by_name.items()
            if view.layout.has_member(name)
            and (name in owners or host_of(name) != host_of(view.name))
        )

    def has_lost_owners(self, partition: int, copies: int) -> bool:
        """Return True if all other owners have left while this directory was missing.

        They may have been removed with their data. Their successors then had no source.
        """
        view = self._view
        if not (self.history.was_missing and self._former_ring.members):
            return False
        owners = set(self._former_ring.owners(partition, copies)) - {view.name}
        return not any(map(view.layout.has_member, owners))

    def is_member_down(self) -> bool:
        """Return True if a member is down, which may have a longer journal or be a witness."""
        view = self._view
        outdated_names = {name for name, peer in view.peers.by_name.items() if peer.is_outdated}
        return not all(may_be_up(view, name) for name in set(view.layout.names()) - outdated_names)

    def _hello_of(self, name: str) -> NodeInfo | None:
        peer = self._view.peers.by_name.get(name)
        return None if peer is None else peer.info
