"""Operator-initiated ring changes: decommissioning a host, or removing a dead one.

A request fails if the host's role in the ring changes first, so late and duplicate requests are
harmless.
"""

from __future__ import annotations

from typing import Literal

import attrs

from dynamo.errors import Refused
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.layout.service import LayoutService, Make
from dynamo.kernel.ring.layout.change_plan import refusal_reason
from dynamo.kernel.ring.layout.layout import (
    Layout,
    count_hosts,
    keeps_majorities,
    on_host,
    with_member,
    without,
)
from dynamo.kernel.storage.bucket_table import BucketTable

TIMEOUT_S = 5.0
"""Timeout for reaching consensus on an operator's ring change."""


@attrs.define(eq=False)
class RingChanges:
    layouts: LayoutService
    view: ClusterView
    buckets: BucketTable

    async def leave(self, *, force: bool = False) -> Layout:
        """Start decommissioning this host, and return the new layout.

        `force` allows fewer than N hosts to remain. Raises `Refused` if the change is not possible
        now, and `NotReady` if there is no consensus in time.
        """
        return await self._propose_removal("leave", host_of(self.layouts.me.name), force)

    async def remove(self, name: str, *, force: bool = False) -> Layout:
        """Like `leave`, but for a host that is permanently down. Also raises `NoSuchMember`."""
        return await self._propose_removal("remove", name, force)

    async def cancel_leave(self) -> Layout:
        """Cancel a `leave` that is not complete yet."""
        host = host_of(self.layouts.me.name)

        def make(base: Layout) -> Layout | None:
            if base.stage == "going" or not base.in_ring(host):
                raise Refused(
                    "change_under_way",
                    f"{host} has handed over all its data, so its leave cannot be cancelled. "
                    "It can join again with an empty data_dir.",
                )
            own = on_host(base.next_members, host) or on_host(base.members, host)
            return base.change(with_member(base.next_members, *own))

        return await self.layouts.propose(self._guard_role(host, make), TIMEOUT_S)

    async def _propose_removal(
        self, kind: Literal["leave", "remove"], name: str, force: bool
    ) -> Layout:
        def make(base: Layout) -> Layout | None:
            if kind == "remove" and self.layouts.progress.can_drop_old_ring(base, name):
                if not base.in_ring(name):
                    return base.finish()  # The member was leaving, and only the old ring has it.
                base = base.without_old_ring()
            copies, me = self.buckets.copies_wanted(self.view.ring.copies), self.layouts.me.name
            liveness = {member.name: member.liveness for member in self.view.members()}
            why = refusal_reason(kind, name, base, liveness, copies, me, force=force)
            if why is not None:
                raise why
            staying = without(base.next_members, name)
            if not keeps_majorities(
                min(copies, len(base.hosts)), min(copies, count_hosts(staying))
            ):
                raise Refused("change_under_way", _too_many_leave(name, base))
            return base.change(staying, removed=name if kind == "remove" else "")

        return await self.layouts.propose(self._guard_role(name, make), TIMEOUT_S)

    def _guard_role(self, name: str, make: Make) -> Make:
        """Wrap a layout builder to raise `Refused` if the member's ring role changes meanwhile."""
        asked = last = self.layouts.layout
        proposed: Layout | None = None

        def make_unless_moved(base: Layout) -> Layout | None:
            nonlocal last, proposed
            if base == proposed:
                return None  # The change was decided, but the answer was lost.
            if not _keeps_role(name, last, base):
                raise Refused(
                    "ring_changed",
                    f"Since this request the ring has changed from layout {asked.version} to "
                    f"{base.version}, and with it the role of {name}. Nothing more was done. GET "
                    "/v1/cluster shows the present state.",
                )
            last, proposed = base, make(base)
            return proposed

        return make_unless_moved


def _too_many_leave(name: str, layout: Layout) -> str:
    """Return the error message for removing a member while too many others are leaving."""
    others = [f"`dynamo ring cancel {n}`" for n in layout.hosts if layout.leaves_by_itself(n)]
    # Their departure may be waiting for this member.
    stay = f" Or cancel their departure first: {', '.join(others)}." if others else ""
    return (
        f"Other members are leaving already. Without {name} as well, data that only these members "
        f"hold would be lost. Try again when they have left.{stay}"
    )


def _keeps_role(name: str, before: Layout, after: Layout) -> bool:
    """Return True if a member certainly has the same role in both layouts and in any between
    them."""
    roles = [
        (at.in_ring(name), name in {m.name for m in at.next_members}) for at in (before, after)
    ]
    # With more than one step between the layouts, this node cannot know what was in between.
    return roles[0] == roles[1] and after.version <= before.version + 1
