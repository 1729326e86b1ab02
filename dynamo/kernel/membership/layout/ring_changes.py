"""Operator-initiated ring changes: decommissioning a host, or removing dead ones.

A request fails if a host's role in the ring changes first, so late and duplicate requests are
harmless.
"""

from collections.abc import Sequence
from functools import partial
from typing import Literal

import attrs

from dynamo.errors import NoSuchMember, NotReady, OperationRefused
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.layout.service import LayoutBuilder, LayoutService
from dynamo.kernel.ring.layout.change_plan import describe_missing_quorum, refusal_reason
from dynamo.kernel.ring.layout.layout import (
    Layout,
    members_on_host,
    replace_host_members,
    without_members,
)
from dynamo.kernel.storage.bucket_table import BucketTable

TIMEOUT_S = 5.0
"""Timeout for reaching consensus on an operator's ring change."""

Action = Literal["leave", "remove", "cancel"]


@attrs.define(eq=False, repr=False)
class HostRemovalService:
    layouts: LayoutService
    view: ClusterView
    buckets: BucketTable

    async def leave(self, *, force: bool = False) -> Layout:
        """Start decommissioning this host, and return the new layout.

        `force` allows fewer than N hosts to remain. Raises `OperationRefused` if the change is not
        possible now, and `NotReady` if there is no consensus in time.
        """
        return await self._propose("leave", [host_of(self.layouts.me.name)], force)

    async def remove(self, *hosts: str, force: bool = False) -> Layout:
        """Like `leave`, but for hosts that are permanently down. Also raises `NoSuchMember`."""
        return await self._propose("remove", hosts, force)

    async def cancel_leave(self) -> Layout:
        """Cancel a `leave` that is not complete yet."""
        return await self._propose("cancel", [host_of(self.layouts.me.name)], False)

    async def find_missing_votes(self, action: Action, hosts: Sequence[str], force: bool) -> str:
        """Explain why members that are down prevent a change, with the remedy, or return "".

        A change that is refused for another reason lacks no votes, unless it waits for the end of
        one that does.
        """
        base = self.layouts.layout
        try:
            value = self._build_layout(action, hosts, force, base)
        except NoSuchMember:
            return ""
        except OperationRefused:
            value = base.finish() if base.stage == "going" else None
        if value is None or not self.view.joined:
            return ""
        votes = await self.layouts.proposer.poll_acceptors(base, value)
        if votes.can_decide or self.layouts.layout != base:
            return ""
        return describe_missing_quorum(votes, hosts if action == "remove" else ())

    def can_drop_old_ring(self, layout: Layout, hosts: Sequence[str]) -> bool:
        """Return True if the removal of these hosts may end the last stage of the previous change.

        That stage may be waiting for them, as owners in the old ring or for their votes.
        """
        progress = self.layouts.progress
        if layout.stage != "going" or not all(map(layout.has_member, hosts)):
            return False
        if any(progress.can_drop_old_ring(layout, host) for host in hosts):
            return True
        if len(layout.hosts) <= 2:
            return False  # A single vote would decide, which is a last resort.
        members = [name for host in hosts for name in layout.members_of(host)]
        return not any(map(progress.is_running, members)) and progress.can_advance(layout)

    async def _propose(self, action: Action, hosts: Sequence[str], force: bool) -> Layout:
        build_layout = self._refuse_on_role_change(
            action, hosts, partial(self._build_layout, action, hosts, force)
        )
        try:
            return await self.layouts.propose(build_layout, TIMEOUT_S)
        except NotReady as error:
            if self.view.joined:
                error.code = "no_consensus"  # This node is ready, so clients need no other one.
            raise

    def _build_layout(
        self, action: Action, hosts: Sequence[str], force: bool, base: Layout
    ) -> Layout | None:
        """Return the layout that follows `base`, or None if none is needed, or raise a refusal."""
        if action == "cancel":
            return _cancel_leave(hosts[0], base)
        if action == "remove" and self.can_drop_old_ring(base, hosts):
            base = base.without_evicted(hosts)
            hosts = list(filter(base.in_ring, hosts))
            if not hosts:
                return base.finish()  # They were leaving, and only the old ring has them.
            base = base.without_old_ring()
        copies = self.buckets.max_copies(self.view.ring.copies)
        liveness = {member.name: member.liveness for member in self.view.members()}
        name, *other_hosts = hosts
        refusal = refusal_reason(
            action,
            name,
            base,
            liveness,
            copies,
            self.layouts.me.name,
            force=force,
            others=other_hosts,
        )
        if refusal is not None:
            raise refusal
        if action == "remove":
            return base.remove_hosts(hosts)
        return base.change(without_members(base.next_members, name))

    def _refuse_on_role_change(
        self, action: Action, hosts: Sequence[str], build_layout: LayoutBuilder
    ) -> LayoutBuilder:
        """Wrap a layout builder to raise `OperationRefused` once a host's ring role has changed."""
        initial_layout = previous_layout = self.layouts.layout
        proposed_layout: Layout | None = None

        def build_unless_moved(base: Layout) -> Layout | None:
            nonlocal previous_layout, proposed_layout
            if base == proposed_layout:
                return None  # The change was decided, but the answer was lost.
            for host in hosts:
                if not _keeps_role(action, host, previous_layout, base):
                    raise OperationRefused(
                        "ring_changed",
                        f"Since this request the ring has changed from layout "
                        f"{initial_layout.version} to {base.version}, and with it the role of "
                        f"{host}. Nothing more was done. GET /v1/cluster shows the present state.",
                    )
            previous_layout = base
            proposed_layout = build_layout(base)
            return proposed_layout

        return build_unless_moved


def _cancel_leave(host: str, base: Layout) -> Layout | None:
    if base.stage == "going" or not base.in_ring(host):
        raise OperationRefused(
            "change_under_way",
            f"{host} has handed over all its data, so its leave cannot be cancelled. "
            "To let it join again, set node.data_dir to a new directory.",
        )
    host_members = members_on_host(base.next_members, host) or members_on_host(base.members, host)
    return base.change(replace_host_members(base.next_members, *host_members))


def _keeps_role(action: Action, host: str, before: Layout, after: Layout) -> bool:
    """Return True if a host certainly has the same role in both layouts and in any between them.

    A host that is to be removed may also have begun to leave. Its failed request to do so is
    completed by the next proposal, which is this one.
    """
    if after.version > before.version + 1:
        return False  # This node cannot know what was in between.
    if action == "remove" and after.stage == "coming" and after.is_decommissioning(host):
        return True
    roles = [
        (layout.in_ring(host), bool(members_on_host(layout.next_members, host)))
        for layout in (before, after)
    ]
    return roles[0] == roles[1]
