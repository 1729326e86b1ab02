"""Detects changes in the cluster state for event streams.

Each poll compares the members, ring, traffic and problems with the previous poll, and logs the
differences. This is cheap if few members changed. Members report statistics only on request, so
each poll also queries one host.
"""

from collections.abc import Callable, Iterable
from typing import Any

import attrs
import msgspec
from twisted.internet.interfaces import IReactorTime

from dynamo.api.cluster import MemberJson
from dynamo.kernel.hosts import host_of, members_by_host
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.ops.cluster.host_status import group_by_host
from dynamo.ops.cluster.member_json import host_json, traffic_json
from dynamo.ops.events.event_log import EventLog
from dynamo.ops.health.api import HealthApi
from dynamo.ops.problems.api import HostProblemProvider, problems_json

ROUND_S = 2.0
"""The minimum duration of one round of queries to all members."""

JITTER_S = 0.005
"""Smaller changes in round-trip time are not published."""

encode = msgspec.json.encode


@attrs.define(eq=False, repr=False)
class ClusterStatePublisher:
    """The cluster state as last published to event streams."""

    log: EventLog
    view: Membership
    problems: HostProblemProvider
    health: HealthApi
    receive_notices: Callable[[Iterable[NodeInfo]], None]
    """Adds the events that members report about themselves to the log."""

    clock: IReactorTime
    _members: dict[str, MemberStatus] = attrs.field(factory=dict)
    """The last published status of each member, excluding its constantly changing last-heard
    age."""

    _hosts: dict[str, MemberJson] = attrs.field(factory=dict)
    """The JSON of each node."""

    _revision: int = -1
    """The revision of `view.peers` up to which the members were compared."""

    _layout: tuple[Any, ...] = ()
    """The ring layout's ordering key at the last poll, used to detect layout changes."""

    _pending_hosts: list[tuple[str, ...]] = attrs.field(factory=list)
    """The processes of each host still to be queried in this round."""

    _next_round_at: float = 0.0

    def poll(self) -> None:
        """Log all changes since the last poll."""
        self._poll_ring()
        if self._publish_members():
            self.log.set_state("traffic", "", encode(traffic_json(self._hosts.values())))
        own_problems = self.problems.latest()
        self.log.set_state("problems", "", encode(problems_json(self.problems, own_problems)))
        self.log.set_state("health", "", encode(self.health.poll(own_problems)))
        self._query_next_host_stats()

    def _poll_ring(self) -> None:
        layout = self.view.layout
        if self._layout != layout.order:
            # The share and the role of every member may have changed.
            self._layout = layout.order
            self._revision = -1
            content: dict[str, object] = {"version": self.view.ring.version, "stage": layout.stage}
            if layout.evicted:
                content["evicted"] = [member.name for member in layout.evicted]
            has_left = self.view.layout_host.left_ring.called
            if has_left and not layout.members_of(host_of(self.view.name)):
                content["left"] = self.view.readiness.stop_reason
            self.log.set_state("ring", "", encode(content))

    def _publish_members(self) -> bool:
        """Publish the members whose status changed. Return True if there were any."""
        view = self.view
        revision = self.view.peers.revision
        updates = {member.name: member for member in view.members_updated_since(self._revision)}
        is_ring_new = self._revision < 0
        changed_hosts = set()
        for name, member in updates.items():
            previous = self._members.get(name, member)
            is_jitter = _is_within_jitter(previous.round_trip, member.round_trip)
            stable_status = attrs.evolve(
                member, last_heard=None, round_trip=(previous if is_jitter else member).round_trip
            )
            if is_ring_new or self._members.get(name) != stable_status:
                self._members[name] = stable_status
                changed_hosts.add(host_of(name))
        if revision != self._revision:
            self._revision = revision
            self.receive_notices(view.peers.hello_responses())
            changed_hosts |= self._forget_unlisted_members()
        changed_members = (
            updates.get(name, m)
            for name, m in self._members.items()
            if host_of(name) in changed_hosts
        )
        for host, processes in group_by_host(changed_members if changed_hosts else ()).items():
            self._hosts[host] = host_json(processes, view.ring)
            self.log.set_state("members", host, encode(self._hosts[host]))
        return bool(changed_hosts)

    def _forget_unlisted_members(self) -> set[str]:
        """Forget the members that are not listed any more, and return their hosts."""
        view = self.view
        names = {view.name, *(peer.member.name for peer in view.peers.visible_peers(view.layout))}
        stale_names = self._members.keys() - names
        for name in stale_names:
            del self._members[name]
        stale_hosts = set(map(host_of, stale_names))
        for host in stale_hosts - set(map(host_of, names)) if stale_hosts else ():
            del self._hosts[host]
            self.log.remove_state("members", host)
        return stale_hosts

    def _query_next_host_stats(self) -> None:
        """Request one host's statistics. The next poll publishes the response."""
        now = self.clock.seconds()
        peers = self.view.peers
        if not self._pending_hosts and now >= self._next_round_at:
            self._next_round_at = now + ROUND_S
            running_names = (name for name, peer in peers.by_name.items() if peer.is_running)
            self._pending_hosts = list(members_by_host(running_names).values())
        for name in self._pending_hosts.pop() if self._pending_hosts else ():
            peer = peers.by_name.get(name)
            if peer is not None and peer.is_running:
                self.view.handshakes.ensure_handshake(peer)


def _is_within_jitter(old_s: float | None, new_s: float | None) -> bool:
    return old_s is not None and new_s is not None and abs(old_s - new_s) < JITTER_S
