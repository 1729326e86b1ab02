"""Prepares this node for a change of the ring.

While the new ring is pending, writes already reach its owners (`dynamo.kernel.ring.layout.layout`).
Older data has to follow. This begins as soon as every member that is up uses the layout with both
rings:

- A node that gains partitions copies them from the present owners
  (`dynamo.kernel.ring.layout.data_requirements`, `dynamo.kernel.rebalance.partition_pull`).
- A node that holds hints sends their records to the future owners
  (`dynamo.kernel.rebalance.hint_transfer`).
- A node that leaves has the future owners verify their copies (`dynamo.kernel.rebalance.drain`).

When all that is done, the node reports it to the others. Its progress is not stored, so it compares
again after a restart, which costs little.

The node begins anew for another layout. It also does if a member comes up that still uses an older
one, because that member may have sent writes to the present owners only.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

import attrs

from dynamo.kernel.background.task import Task
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.rebalance.drain import Drain
from dynamo.kernel.rebalance.hint_transfer import HintTransfer
from dynamo.kernel.rebalance.partition_pull import NO_ROOM, PartitionPuller
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.ring.layout.data_requirements import Moving, PullRequirements, pull_requirements
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.recovery import Progress
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.peer_messages import PullAgain, PullAgainReply
from dynamo.log import make_logger

NOTHING = PullRequirements((), {})

PATIENCE_S = 5.0
"""Seconds for which something has to be missing before the log says so."""

NEVER = float("inf")

BEGINNING = "The ring is changing. This node copies {left} partitions from other members"

OWNERS_COPYING = "The new owners must copy and verify the data of the member that leaves."

log = make_logger()


class KeptData(Protocol):
    """The seam for data that a member keeps beside its records, and must hand over to leave.

    Implemented by `dynamo.features.erasure_coding.rebalance.FragmentRebalance`.
    """

    def why_staying(self) -> str:
        """Return why this node cannot leave under the present layout yet, or "" if it can."""


@attrs.define(eq=False)
class OwnershipTransfer(Task):
    """The background task that prepares this node for the pending ring."""

    name = "transfer"
    idle_s = 1.0
    busy_s = 0.001
    wakes_on = ("member_up", "member_down", "ring")

    puller: PartitionPuller
    hint_transfer: HintTransfer
    layouts: LayoutService
    """Knows which layout each member uses, and tells them when this node is ready."""

    read_dependencies: ReadDependencies
    isolated: IsolatedFiles
    kept_data: list[KeptData] = attrs.field(factory=list)

    _layout: Layout = NONE
    """The layout that this node prepares for."""

    _drain: Drain | None = None
    """None until this node leaves and the future owners have copied their partitions."""

    _needs: PullRequirements = NOTHING
    _expected: object = None
    """The input from which `_needs` was computed. None if it has to be computed again."""

    _taken: int = -1
    """The number of pairs that were complete when `_needs` was computed."""

    _done: int = 0
    """The version of the last layout that this node was ready for."""

    _has_reported: bool = False
    """This node has been ready for a pending ring, and the change has not moved on since."""

    _owes_pull: bool = False
    """A read relies on another pass (`promise_pull`)."""

    _stray: bool = False
    """A member has come up that does not use the layout yet."""

    _late: str = ""
    """A member that is up and does not use the layout yet."""

    _seen: object = None
    """The state in which the last step found nothing to do. While it is unchanged, nothing is
    new."""

    _why: str = ""
    _told_at: float = NEVER
    """Time when the log is to say what is missing."""

    def __attrs_post_init__(self) -> None:
        self.puller.state.seconds_left = self.seconds_left
        self.puller.pace = self.hint_transfer.pace = self

    async def step(self) -> bool:
        view = self.puller.context.view
        layout, coming = view.layout, view.second_ring
        if layout.stage != "coming" or coming is None:
            if self._layout is not NONE:
                self._begin(NONE)
            self._has_reported = False
            self._note("")
            return False
        if layout != self._layout:
            self._begin(layout)
        # Members report their progress often, and each report wakes this task. Mostly nothing that
        # matters here has changed.
        seen = (layout.version, view.revision, self.puller.context.copy_counts())
        if self._done == layout.version and self._seen == seen and not self._stray:
            return False
        self._seen = None
        why = self._restart_if_too_early()
        if not why:
            if await self._slice(coming):
                return True
            if view.layout != layout:
                return True
            why = self._restart_if_too_early() or self._lacks(coming)
        if not why and self._done != layout.version:
            if self._owes_pull:
                self._begin(layout)
                return True
            self._end()
        self._note(why if self._done != layout.version else "")
        self._seen = seen if not why else None
        return False

    def promise_pull(self, op: PullAgain) -> PullAgainReply:
        """Promise to copy all that the present owners have now, unless reads may switch already."""
        layout = self.puller.context.view.layout
        is_pending = (layout.version, layout.stage) == (op.layout, "coming")
        is_promised = is_pending and not self._has_reported
        self._owes_pull |= is_promised
        return PullAgainReply(is_promised)

    def member_appeared(self, name: str) -> None:
        self.puller.appeared(name)
        self.hint_transfer.member_appeared()
        if self._layout.knows(name) and self.layouts.acked_layout(name) < self._layout.version:
            self._stray = True

    # For operators.

    def why_waiting(self) -> str:
        """Return one sentence that says what has to happen first, or ""."""
        return self._why

    def is_restoring(self) -> bool:
        """Return True while the change of the ring waits for this node."""
        return self._layout is not NONE and self._done != self._layout.version

    def granted_share(self) -> float:
        return self.puller.granted_share()

    def progress(self) -> tuple[int, int]:
        """Return how many partitions were copied for this change, and how many are left."""
        state = self.puller.state
        return (state.complete_partitions, state.partitions_left) if self._needs.pairs else (0, 0)

    def copy_progress(self, now: float) -> Progress | None:
        """Return how far the copying is, or None if this node gains no partition."""
        return self.puller.state.progress(now) if self._needs.pairs else None

    def transfers(self, now: float) -> list[Moving]:
        """Return the partitions that are being copied, `MOVING_MAX` at most."""
        return self.puller.partitions_moving(now) if self._needs.pairs else []

    # Whether the work can begin.

    def _begin(self, layout: Layout) -> None:
        self._layout, self._stray = layout, False
        self._needs, self._expected = NOTHING, None
        self._drain, self._owes_pull = None, False
        self.puller.restart_log()
        self.hint_transfer.restart()
        self.puller.begin_anew()

    def _restart_if_too_early(self) -> str:
        """Start the copying anew if a member that is up still used an older layout. It may have
        sent writes to the present owners only. Return the reason to wait, or an empty text."""
        # One late member is reason enough, so check the last one first. That saves a look at all.
        if not (self._late and self._is_late(self._late)):
            names = self._layout.names()
            self._late = next((name for name in names if self._is_late(name)), "")
        if self._late or self._stray:
            self._begin(self._layout)
        if not self._late:
            return ""
        version = self._layout.version
        return f"Waiting until {host_of(self._late)} uses version {version} of the layout."

    def _is_late(self, name: str) -> bool:
        is_behind = self.layouts.acked_layout(name) < self._layout.version
        return is_behind and self.layouts.is_awaited(name)

    def _is_there(self, name: str) -> bool:
        """Return True unless the member is down or unreachable. A suspect counts as up."""
        view = self.puller.context.view
        return name == view.name or view.is_healthy(name) or view.is_doubtful(name)

    # The work.

    async def _slice(self, coming: Ring) -> bool:
        """Copy some partitions or a few hints. Return True if there is more to do now."""
        state = self.puller.state
        self._look(coming)
        if not state.is_done:
            if not self._check_counts():
                return False
            if await self.puller.step():
                self._tell()
                return True
            if self._needs.waiting and self._taken != state.version:
                # Some owners are missing, but one of them may have been copied before it went down.
                self._expected = None
                return True
        return await self.hint_transfer.step(coming) or await self._drain_some(coming)

    def _is_leaving(self) -> bool:
        return self._layout.leaves_by_itself(self.puller.context.view.name)

    def _still_copying(self, coming: Ring) -> list[str]:
        """Return the future owners that are up and have not copied their partitions yet."""
        layouts, version = self.layouts, self._layout.version
        names = (member.name for member in coming.members)
        return [n for n in names if layouts.synced_layout(n) < version and layouts.is_awaited(n)]

    async def _drain_some(self, coming: Ring) -> bool:
        """Verify some copies if this node leaves. Return True if there is more to do now."""
        if self._drain is None:
            if not self._is_leaving() or self._still_copying(coming):
                return False
            self._drain = Drain(self.puller.context, self.isolated, coming, self.puller.clock, self)
        has_more = await self._drain.step()
        if has_more and self._done != self._layout.version:
            self._note(self._drain.why_staying())
        return has_more

    def _why_undrained(self) -> str:
        if self._drain is not None:
            return self._drain.why_staying()
        return OWNERS_COPYING if self._is_leaving() else ""

    def _check_counts(self) -> bool:
        """Return True if this node's keys are counted, so that partitions can be compared. If not,
        the requirements are computed again."""
        if self.puller.context.records.merkle_index.is_complete and self.puller.check_counts():
            return True
        self._expected = None
        return False

    def _look(self, coming: Ring) -> None:
        """Compute what to copy, if members or buckets have changed since the last time."""
        state, view = self.puller.state, self.puller.context.view
        copy_counts = self.puller.context.copy_counts()
        present = tuple([m.name for m in view.ring.members if self._is_there(m.name)])
        case = (copy_counts, present, len(self.puller.needs_all_owners))
        if self._expected == case:
            return
        self._expected, self._taken = case, state.version
        self._needs = pull_requirements(
            view.ring,
            coming,
            view.name,
            copy_counts,
            removed=view.layout.removed,
            there=lambda name: name in present,
            taken=state.is_complete,
            needs_all_owners=self.puller.needs_all_owners,
        )
        state.expect(self._needs.pairs)
        state.sample(self.puller.clock.seconds())
        self._tell()

    def _lacks(self, coming: Ring) -> str:
        """Return what is missing when there is nothing to do now, or "" if all is done."""
        state, waiting = self.puller.state, self._needs.waiting
        if self._expected is None:
            return "This node must count its keys first, which ends by itself."
        if not state.is_done:
            if waiting:
                names = sorted({name for missed in waiting.values() for name in missed})
                return (
                    f"{len(waiting)} partitions wait for {_listed(names)}, because too few of "
                    "their owners are up. Start them again, or remove those that are gone for good."
                )
            unready = self.puller.members_not_ready()
            if unready:
                return (
                    f"{_listed(unready)} must first count its keys or recover its lost data, or "
                    "get the files of a bucket that has more copies now. Its partitions are copied "
                    "then."
                )
            if not self.puller.state.has_room:
                return NO_ROOM
            if blocked := self.puller.why_blocked():
                return blocked
            peers = sorted({pair[1] for pairs in state.incomplete_pairs() for pair in pairs})
            return f"Not all data of {_listed(peers)} is copied yet. This node asks again soon."
        leavers = self.read_dependencies.missing_from_leavers()
        if leavers:
            return (
                f"This node must first copy what {_listed(leavers)} has, before it leaves. If it "
                "is down, start it again, or remove it if it is gone for good."
            )
        if not coming.has_member(self.puller.context.view.name):
            for why in filter(None, (each.why_staying() for each in self.kept_data)):
                return why
        return self.hint_transfer.why(coming) or self._why_undrained()

    # What the log says.

    def _tell(self) -> None:
        self.puller.log_progress(BEGINNING, "copied")

    def _end(self) -> None:
        self._done, self._has_reported = self._layout.version, True
        progress = self.puller.state.progress(self.puller.clock.seconds())
        level = log.info if self.puller.is_worth_a_line() else log.debug
        level(
            "This node is ready for the new ring. It copied {done} partitions ({size} bytes), and "
            "sent the records of {passed} hints to their future owners",
            done=progress.partitions_done,
            size=progress.bytes,
            passed=self.hint_transfer.passed,
        )
        self.layouts.report_synced(self._done)

    def _note(self, why: str) -> None:
        """Remember what is missing, and log it if that lasts for more than a few seconds."""
        now = self.puller.clock.seconds()
        if why != self._why:
            self._why, self._told_at = why, now + PATIENCE_S
        if why and now >= self._told_at:
            self._told_at = NEVER
            log.info("The ring does not change yet: {why}", why=why)


def _listed(members: Iterable[str]) -> str:
    """Return the nodes of members, as a list in a sentence."""
    return ", ".join(hosts_of(members))
