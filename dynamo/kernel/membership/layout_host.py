"""Gives the layout service what it needs of the node, and applies the layouts that it adopts."""

from typing import Protocol

from twisted.internet.defer import Deferred

from dynamo.kernel.gossip.swim.member import (
    Role,
    with_disks_digest,
    with_invited_count,
)
from dynamo.kernel.hosts import is_first
from dynamo.kernel.membership.founding import FoundingGuard
from dynamo.kernel.membership.gossip_host import GossipView
from dynamo.kernel.membership.layout.departure import DepartureCheck
from dynamo.kernel.membership.layout.host_processes import HostMembers
from dynamo.kernel.ring.layout.host_disks import digest_disks
from dynamo.log import make_logger

log = make_logger()


class LayoutView(GossipView, Protocol):
    """The parts of `Membership` that a new layout affects."""

    processes: HostMembers
    founding: FoundingGuard

    def use_layout(self) -> None: ...


class NodeLayoutHost:
    """The `LayoutHost` of a running node, where its methods are documented."""

    has_handed_over = False
    """True if this node has left the ring and its data is confirmed to be on other members."""

    _is_reached = False
    _logged_shortfall = ""

    def __init__(self, view: LayoutView) -> None:
        self._view = view
        self.peers = view.peers
        self.processes = view.processes
        self.merger = view.merger
        self.founding = view.founding
        self.departure = DepartureCheck(view.name, view.identity.sightings)
        self.left_ring: Deferred[None] = Deferred()
        """Fires when this node has permanently left the ring and can be stopped."""

    def record_tcp_contact(self) -> None:
        """Note that a peer has reached this node's TCP port."""
        if not self._is_reached:
            self._is_reached = True
            self._view.layouts.check_soon()

    def was_reached_over_tcp(self) -> bool:
        return self._is_reached

    def may_propose(self) -> bool:
        return self._view.readiness.may_propose()

    def process_shortfall_reason(self) -> str:
        """Return why some of this host's processes are not in the ring, or "". Primary only."""
        return self.processes.shortfall_reason(self._view.layout)

    def invite_processes(self) -> None:
        view = self._view
        swim = view.gossip.swim
        if is_first(view.name) and (swim.joined or view.layout.version):
            me = swim.me
            invited_count = self.processes.invited_count(view.layout)
            disks_digest = digest_disks(view.identity.disks.entries)
            if (invited_count, disks_digest) != (me.invited_process_count, me.disks_digest):
                meta = with_disks_digest(with_invited_count(me.meta, invited_count), disks_digest)
                view.update_description(meta=meta)
            reason = self.process_shortfall_reason()
            if reason and reason != self._logged_shortfall:
                log.warn("{why}", why=reason)
            self._logged_shortfall = reason

    def layout_changed(self, out: bool, has_handed_over: bool) -> None:
        view = self._view
        view.use_layout()
        view.notify_ring_watchers()
        if out and not self.left_ring.called:
            self.has_handed_over = has_handed_over
            view.readiness.stop_reason = self.departure.describe(has_handed_over=has_handed_over)
            emit = log.error if self.departure.damaged_owners else log.info
            emit("{why}", why=view.readiness.stop_reason)
            view.gossip.update_description(role=Role.LEAVING)
            self.left_ring.callback(None)
