"""Decides from the `Standing` in each peer message whether the two nodes may exchange records.

Both sides check. An outdated node learns of it from the first message of a current member, before
it responds, and current members reject its merges until then.
"""

from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred

from dynamo.common.bounds import BoundedMap
from dynamo.kernel.gossip.swim.lineages import LineageAllowlist
from dynamo.kernel.gossip.swim.liveness_rules import MEMBERS_MAX
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.storage.records import record_rows
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.standing import Standing, Testimony
from dynamo.log import make_logger

OUTDATED = (
    "The data directory of {name} is outdated, as after the restore of a snapshot or an eviction, "
    "and may hold files that were deleted since."
)

UNGREETED = "{name} needs a handshake with the sender, to learn whether it has missed deletes."

NO_TESTIMONY = Testimony()

log = make_logger()


@attrs.define(eq=False, repr=False)
class PeerAdmission:
    """Compares this node's standing with those of its peers."""

    _identity: NodeIdentity
    _lineages: LineageAllowlist

    generation: int = 0
    """The highest generation that any peer has reported."""

    purge_layout: int = 0
    """The highest layout version of a peer that knew of a purge that this node has missed."""

    testimonies: BoundedMap[str, Testimony] = attrs.field(factory=lambda: BoundedMap(MEMBERS_MAX))
    """What this process has heard from each member."""

    is_displaced: bool = False
    """True once this process has lost its name to a successor, a namesake or its original."""

    was_outdated: bool = attrs.field(init=False)
    """True if the directory is outdated, or has been since this process started."""

    watchers: list[Callable[[], object]] = attrs.field(factory=list)
    """Callbacks for when this node turns out to be outdated."""

    _greeted_peers: BoundedMap[str, bool] = attrs.field(factory=lambda: BoundedMap(MEMBERS_MAX))

    _former_lineages: BoundedMap[int, bool] = attrs.field(factory=lambda: BoundedMap(MEMBERS_MAX))
    """The clusters that know a later state of this directory, which may have been a member."""

    _has_lost_metadata: bool = attrs.field(init=False)
    """True if the store has opened with records but no actor, as after some rebuilds."""

    _has_merged_records: bool = attrs.field(init=False)
    """True if the store has opened with records from another cluster, which the owners may lack."""

    def __attrs_post_init__(self) -> None:
        self._has_merged_records = bool(self._identity.standing.merged_at_ms)
        view = self._identity.layout_store.engine.view()
        self._has_lost_metadata = not self._identity.node_state.actor and any(
            any(view.keys(table, b"")) for table in record_rows.TABLES
        )
        self.was_outdated = self.is_outdated

    @property
    def is_outdated(self) -> bool:
        return self._identity.standing.current.is_outdated

    @property
    def has_unknown_past(self) -> bool:
        """True while the directory has records, but cannot tell in which purges it took part."""
        return self._has_lost_metadata and not self._identity.standing.current.prepared

    def is_foreign(self, standing: Standing | None) -> bool:
        """Return True for a node of another cluster."""
        return standing is not None and not self._lineages.is_admitted(standing.lineage)

    def record_handshake(self, hello: NodeInfo, *, has_seen_later_state: bool) -> None:
        """Note what a peer remembers of this directory. Call this before `admit`."""
        self._greeted_peers[hello.name] = True
        if has_seen_later_state and hello.standing is not None:
            self._former_lineages[hello.standing.lineage] = True

    def admit(self, name: str, boot: str, layout: int, peer_standing: Standing | None) -> bool:
        """Handle the standing of a peer, which is None only if its release is refused.

        Return False if the peer belongs to another cluster.
        """
        if self.is_foreign(peer_standing):
            return False
        if peer_standing is not None:
            self._compare_standing(name, boot, layout, peer_standing)
        return True

    def _compare_standing(self, name: str, boot: str, layout: int, peer_standing: Standing) -> None:
        store = self._identity.standing
        local_standing = store.current
        old_testimony = self.testimonies.get(name, NO_TESTIMONY)
        if (testimony := old_testimony.with_message(boot, peer_standing)) is not old_testimony:
            self.testimonies[name] = testimony
            self.generation = max(self.generation, peer_standing.prepared)
        if max(peer_standing.prepared, peer_standing.purged) > local_standing.prepared:
            self._handle_later_generation(name, layout, peer_standing)
            local_standing = store.current
        # With it, even a new disk recognizes a member that has missed this purge.
        if (
            peer_standing.purged > local_standing.purged
            and peer_standing.lineage == local_standing.lineage
            and (local_standing.is_outdated or peer_standing.purged <= local_standing.prepared)
        ):
            _log_save_failure(store.record_purge(peer_standing.purged))

    def _handle_later_generation(self, name: str, layout: int, peer_standing: Standing) -> None:
        store = self._identity.standing
        local_standing = store.current
        if not local_standing.is_outdated and self._is_newcomer(layout, peer_standing):
            # Only a handshake tells a newcomer from a snapshot that predates the node's join.
            if name in self._greeted_peers or not self._identity.node_state.actor:
                _log_save_failure(store.prepare(max(peer_standing.prepared, peer_standing.purged)))
        elif local_standing.is_behind(peer_standing):
            self.purge_layout = max(self.purge_layout, layout)
            if not local_standing.is_outdated:
                self.mark_outdated()

    def mark_outdated(self, *, has_lost_tombstones: bool = False) -> None:
        """Stop serving until the records have been verified."""
        is_known = self.is_outdated
        self.was_outdated = True
        standing = self._identity.standing
        _log_save_failure(standing.mark_outdated(has_lost_tombstones=has_lost_tombstones))
        if is_known:
            return
        log.warn(
            OUTDATED + " This node applies the deletes that it has missed before it serves.",
            name=self._identity.config.node.name,
        )
        for watcher in self.watchers:
            watcher()

    def refusal_reason(
        self, peer_standing: Standing | None, *, has_records: bool, reaches_outdated: bool
    ) -> str:
        """Return why this node rejects a batch of requests, or ""."""
        local_standing = self._identity.standing.current
        name = self._identity.config.node.name
        if self.is_foreign(peer_standing):
            return f"{name} belongs to another cluster."
        if self.is_displaced:
            return f"Another node has the name {name}."
        if local_standing.is_outdated and not reaches_outdated:
            return OUTDATED.format(name=name)
        if has_records and peer_standing is not None and peer_standing.is_behind(local_standing):
            return OUTDATED.format(name="the sender")
        is_behind = peer_standing is not None and local_standing.is_behind(peer_standing)
        if is_behind and not local_standing.is_outdated:
            return UNGREETED.format(name=name)
        return ""

    def _is_newcomer(self, peer_layout: int, peer_standing: Standing) -> bool:
        """Return True if the peer's purges did not need this node, which is new to its cluster."""
        if peer_standing.lineage in self._former_lineages or self.has_unknown_past:
            return False
        identity = self._identity
        layout = identity.layout_store.layout
        name = identity.config.node.name
        is_member = bool(identity.node_state.actor) and layout.may_hold_data(name)
        # A snapshot from between its merge and its join has records. This peer may have forgotten.
        may_have_joined = self._has_merged_records and peer_layout > layout.version
        is_other_cluster = peer_standing.lineage not in (0, layout.lineage)
        return is_other_cluster or not (is_member or may_have_joined)


def _log_save_failure(saving: Deferred[None]) -> None:
    """Peers report their standing again after a restart, so a failed write loses nothing."""
    saving.addErrback(lambda f: log.debug("The purge generation was not stored: {f}", f=f.value))
