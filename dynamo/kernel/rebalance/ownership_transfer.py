"""Moves existing data for a ring change. New writes already reach the pending owners.

Once every live member uses the layout with both rings:

- A node that gains partitions pulls them from the current owners (`partition_pull`).
- A node with hints sends their records to the pending owners (`hint_transfer`).
- A leaving node has the pending owners verify their replicas (`drain`).

The node then reports that it is ready. It starts over after a restart or a new layout, and when a
member comes up with an older layout, since that member may have written to the current owners only.
A drain also starts over if a pending owner may have lost its copies (`owner_restarts`).
"""

from collections.abc import Iterable, Mapping

import attrs

from dynamo.api.model import Moving, Progress
from dynamo.errors import NotReady
from dynamo.kernel.background.task import Task
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.model.receipts import TransferReceipt
from dynamo.kernel.rebalance.drain import DrainScan
from dynamo.kernel.rebalance.hint_transfer import HintTransfer
from dynamo.kernel.rebalance.owner_restarts import OwnerRestarts
from dynamo.kernel.rebalance.partition_pull import PartitionPuller
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.replica.read_dependencies import ReadDependencies, may_be_up
from dynamo.kernel.ring.layout.data_requirements import (
    DrainProgress,
    PullRequirements,
    count_gains,
    pull_requirements,
    shrunk_partitions,
)
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.peer_messages import PullAgain, PullAgainReply
from dynamo.log import make_logger

NO_PULLS = PullRequirements((), {})

LOG_DELAY_S = 5.0
"""Seconds for which the transfer must be blocked before the reason is logged."""

NEVER = float("inf")

START_MESSAGE = "The ring is changing. Copying {left} partitions from other members"

log = make_logger()


@attrs.define(eq=False, repr=False)
class OwnershipTransfer(Task):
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
    gate: HandoverGate
    owner_restarts: OwnerRestarts

    _layout: Layout = NONE
    """The layout that this node prepares for."""

    _drain: DrainScan | None = None
    """Set on a leaving node once the pending owners have pulled their partitions."""

    _restart_reason: str = attrs.field(default="", init=False)
    """Why the drain has last started over, or ""."""

    _requirements: PullRequirements = NO_PULLS
    _plan_inputs: object = None
    """The inputs from which `_requirements` was computed, or None to force recomputation."""

    _pulls_at_plan: int = -1
    """The number of completed pulls when `_requirements` was computed."""

    _ready_version: int = 0
    """The version of the last layout that this node was ready for."""

    _has_reported: bool = False
    """True if this node has reported ready during the current pending phase."""

    _has_promised_pull: bool = False
    """True if this node has agreed to pull its new partitions once more before it reports ready
    (`handle_pull_again`)."""

    _has_stale_member: bool = False
    """True if a member has come up with an older layout."""

    _lagging_member: str = ""
    """A member that is up and does not use the layout yet."""

    _idle_inputs: object = None
    """The inputs of the last idle step. Steps are skipped until they change."""

    _gains: tuple[object, Mapping[str, int]] = (None, {})
    """The inputs and the last result of `count_gains`."""

    _wait_reason: str = ""
    _log_at: float = NEVER
    """When to log why the transfer is blocked."""

    def __attrs_post_init__(self) -> None:
        self.puller.state.seconds_left = self.seconds_left
        self.puller.pace = self.hint_transfer.pace = self
        view = self.puller.context.view
        if view.layout.is_decommissioning(view.name):
            self._restart_reason = f"{host_of(view.name)} has restarted"

    async def step(self) -> bool:
        view = self.puller.context.view
        layout = view.layout
        pending_ring = view.second_ring
        if layout.stage != "coming" or pending_ring is None:
            if self._layout is not NONE:
                self._restart_transfer(NONE, "")
                self._restart_reason = ""
            self._has_reported = False
            self._set_wait_reason("")
            return False
        if layout != self._layout:
            self._restart_transfer(layout, "the ring change was modified")
        # Every member's progress report wakes this task, usually without a relevant change.
        inputs = (layout.version, view.revision, self.puller.context.copy_counts())
        if (
            self._ready_version == layout.version
            and self._idle_inputs == inputs
            and not self._has_stale_member
        ):
            return False
        self._idle_inputs = None
        was_lagging = bool(self._lagging_member)
        reason = self._restart_if_too_early()
        if not reason:
            if was_lagging:
                self._set_wait_reason("")
            if await self._transfer_batch(pending_ring):
                return True
            if view.layout != layout:
                return True
            reason = self._restart_if_too_early() or self._incomplete_reason(pending_ring)
        if not reason and self._ready_version != layout.version:
            try:
                receipt = self.gate.release_member(layout, self._drain)
            except NotReady as error:
                reason = str(error)
            else:
                if self._has_promised_pull:
                    self._restart_transfer(layout, "a write was refused for lack of space")
                    return True
                self._report_ready(receipt)
        self._set_wait_reason(reason if self._ready_version != layout.version else "")
        self._idle_inputs = inputs if not reason else None
        return False

    def handle_pull_again(self, op: PullAgain) -> PullAgainReply:
        """Agree to repeat the pull before reporting ready, unless that was already reported."""
        layout = self.puller.context.view.layout
        is_pending = (layout.version, layout.stage) == (op.layout, "coming")
        is_promised = is_pending and not self._has_reported
        self._has_promised_pull |= is_promised
        return PullAgainReply(is_promised)

    def member_appeared(self, name: str) -> None:
        self.puller.member_appeared(name)
        self.hint_transfer.member_appeared()
        if self._layout.has_member(name) and self.layouts.acked_layout(name) < self._layout.version:
            self._has_stale_member = True
        is_future_owner = any(member.name == name for member in self._layout.second_members)
        if is_future_owner and self.layouts.synced_layout(name) < self._layout.version:
            self.owner_restarts.suspect(name)

    def wait_reason(self) -> str:
        """Return why the transfer is blocked, or ""."""
        return self._wait_reason

    def counts_as_full(self) -> bool:
        """Return True if the transfer is paused, and the ring may change without waiting for it.

        This node then recovers the rest. A member that is leaving stays until all is copied.
        """
        layout = self._layout
        if self.puller.state.has_free_space or not self.is_restoring():
            return False
        is_paused = self.puller.context.trees.headroom.is_paused
        return is_paused and not any(map(layout.is_decommissioning, layout.names()))

    def is_restoring(self) -> bool:
        """Return True while the change of the ring waits for this node."""
        return self._layout is not NONE and self._ready_version != self._layout.version

    def granted_share(self) -> float:
        return self.puller.granted_share()

    def progress(self) -> tuple[int, int]:
        """Return how many partitions were copied for this change, and how many are left. A leaving
        member counts verified records instead."""
        if self._drain is not None:
            return self._drain.progress()
        state = self.puller.state
        return (
            (state.complete_partitions, state.partitions_left)
            if self._requirements.pairs
            else (0, 0)
        )

    def copy_progress(self, now: float) -> Progress | None:
        """Return the transfer's progress, or None if no pulls are planned for this layout."""
        state = self.puller.state
        is_current = self._layout == self.puller.context.view.layout
        is_planned = is_current and self._requirements.pairs and state.is_planned
        return state.progress(now) if is_planned else None

    def count_gains(self) -> Mapping[str, int]:
        """Return how many partitions each member must pull in the present stage, all told."""
        view = self.puller.context.view
        if view.layout.stage != "coming" or view.second_ring is None:
            return {}
        copy_counts = self.puller.context.copy_counts()
        inputs = (view.layout.order, copy_counts)
        if self._gains[0] != inputs:
            self._gains = (inputs, count_gains(view.ring, view.second_ring, copy_counts))
        return self._gains[1]

    def is_member_ready(self, name: str) -> bool:
        return self.layouts.synced_layout(name) >= self.puller.context.view.layout.version

    def count_partitions_left(self, name: str, progress: Progress | None) -> int:
        """Return how many partitions a member has yet to pull, given its `copy_progress`.

        A member that is paused, down or still planning reports none, and has all ahead of it.
        """
        if progress is not None:
            return progress.partitions_left
        gain = self.count_gains().get(name, 0)
        return gain if gain and not self.is_member_ready(name) else 0

    def drain_progress(self) -> DrainProgress | None:
        """Return the progress of the drain, or None if it has not begun."""
        if self._drain is None:
            return None
        return DrainProgress(*self._drain.progress(), self.seconds_left(), self._restart_reason)

    def work_done(self) -> int:
        """Return `TransferReport.work_done`."""
        counts = [self.puller.work_done, self.puller.state.version, self.hint_transfer.work_done]
        if self._is_leaving():
            counts += [source.done for source in self.gate.drained_data]
        return sum(counts) + (0 if self._drain is None else self._drain.work_done())

    def transfers(self, now: float) -> list[Moving]:
        """Return the partitions that are being copied, `TRANSFERS_MAX` at most."""
        return self.puller.active_pull_progress(now) if self._requirements.pairs else []

    def _restart_transfer(self, layout: Layout, reason: str) -> None:
        if layout != self._layout:
            self.puller.state.begin_transfer()
        self._layout = layout
        self._has_stale_member = False
        self._requirements = NO_PULLS
        self._plan_inputs = None
        self._discard_drain(reason)
        self._has_promised_pull = False
        self.puller.restart_log()
        self.hint_transfer.restart()
        self.puller.restart_from_scratch()

    def _discard_drain(self, reason: str) -> None:
        if reason and self._drain is not None and self._drain.work_done():
            self._restart_reason = reason
            log.info("The verification of this node's data starts over, because {why}", why=reason)
        self._drain = None

    def _restart_if_too_early(self) -> str:
        """Restart the transfer if a live member has used an older layout, whose writes may have
        missed the pending owners, or if a replication factor has changed. Return the reason to
        wait, or ""."""
        if self.puller.restart_if_copies_changed():
            self._plan_inputs = None
        # One lagging member suffices, so check the previous one first.
        if not (self._lagging_member and self._is_lagging(self._lagging_member)):
            names = self._layout.names()
            self._lagging_member = next((name for name in names if self._is_lagging(name)), "")
        if self._lagging_member or self._has_stale_member:
            self._restart_transfer(self._layout, "a node may have written by an older layout")
        if not self._lagging_member:
            return ""
        version = self._layout.version
        return (
            f"Waiting until {host_of(self._lagging_member)} uses version {version} of the layout."
        )

    def _is_lagging(self, name: str) -> bool:
        is_behind = self.layouts.acked_layout(name) < self._layout.version
        return is_behind and self.layouts.is_awaited(name)

    async def _transfer_batch(self, pending_ring: Ring) -> bool:
        """Copy some partitions or a few hints. Return True if there is more to do now."""
        state = self.puller.state
        self._plan_pulls(pending_ring)
        if not state.is_done:
            if not self._check_trees_ready():
                return False
            if await self.puller.step():
                self._log_progress()
                return True
            if self._requirements.waiting and self._pulls_at_plan != state.version:
                # An owner that is down may have been pulled from before, so replan.
                self._plan_inputs = None
                return True
        return await self.hint_transfer.step(pending_ring) or await self._drain_batch(pending_ring)

    def _is_leaving(self) -> bool:
        return self._layout.is_decommissioning(self.puller.context.view.name)

    def _copying_owners(self, pending_ring: Ring) -> list[str]:
        """Return the live pending owners that have not finished pulling."""
        layouts = self.layouts
        version = self._layout.version
        names = (member.name for member in pending_ring.members)
        return [n for n in names if layouts.synced_layout(n) < version and layouts.is_awaited(n)]

    async def _drain_batch(self, pending_ring: Ring) -> bool:
        """Run a drain step if this node is leaving. Return True if there is more to do now."""
        if not self._is_leaving():
            return False
        if copying_owners := self._copying_owners(pending_ring):
            for name in copying_owners:  # An owner may restart without ever counting as down.
                self.owner_restarts.suspect(name)
            return False
        if self._drain is not None and (reason := await self._drain.find_loss()):
            self._discard_drain(reason)
        if self._drain is None:
            self._drain = DrainScan(
                self.puller, self.gate, self.isolated, pending_ring, self.owner_restarts
            )
        drain = self._drain
        has_more = await drain.step()
        if has_more and self._ready_version != self._layout.version:
            self._set_wait_reason(drain.stay_reason())
        return has_more

    def _check_trees_ready(self) -> bool:
        """Return True if the Merkle trees are ready. Otherwise invalidate the planned pulls."""
        if (
            self.puller.context.records.merkle_index.is_complete
            and self.puller.check_trees_current()
        ):
            return True
        self._plan_inputs = None
        return False

    def _plan_pulls(self, pending_ring: Ring) -> None:
        """Replan the pulls if membership or replication factors have changed."""
        state = self.puller.state
        view = self.puller.context.view
        copy_counts = self.puller.context.copy_counts()
        live_members = tuple([m.name for m in view.ring.members if may_be_up(view, m.name)])
        inputs = (copy_counts, live_members, len(self.puller.incomplete_sources))
        if self._plan_inputs == inputs:
            return
        self._plan_inputs = inputs
        self._pulls_at_plan = state.version
        shrinking_partitions = shrunk_partitions(view.ring, pending_ring, copy_counts)
        self._requirements = pull_requirements(
            view.ring,
            pending_ring,
            view.name,
            copy_counts,
            removed=view.layout.removed,
            is_up=lambda name: name in live_members,
            is_pulled=state.is_complete,
            needs_all_owners=shrinking_partitions.union(
                (partition, copies) for partition, _, copies in self.puller.incomplete_sources
            ),
        )
        state.expect(self._requirements.pairs)
        state.sample(self.puller.clock.seconds())
        self._log_progress()

    def _incomplete_reason(self, pending_ring: Ring) -> str:
        """Return what an idle transfer is waiting for, or "" if it is complete."""
        state = self.puller.state
        blocked_partitions = self._requirements.waiting
        if self._plan_inputs is None:
            return "This node is building its Merkle trees. No action is needed."
        if not state.is_done:
            if blocked_partitions:
                names = sorted({name for owners in blocked_partitions.values() for name in owners})
                return (
                    f"{len(blocked_partitions)} partitions wait for {_format_hosts(names)}, "
                    "because too few of their owners are up. Start them, or remove those that are "
                    "permanently lost."
                )
            unready_members = self.puller.members_not_ready()
            if unready_members:
                return (
                    f"{_format_hosts(unready_members)} must first build its Merkle trees, "
                    "recover lost data, or re-replicate a bucket. The transfer then continues."
                )
            if not self.puller.state.has_free_space:
                return self.puller.describe_lack_of_space()
            if blocker := self.puller.blocked_reason():
                return blocker
            peers = sorted({pair[1] for pairs in state.incomplete_pairs() for pair in pairs})
            return f"Not all data of {_format_hosts(peers)} is copied yet. Retrying shortly."
        leavers = self.read_dependencies.leavers_with_unpulled_data()
        if leavers:
            return (
                f"This node must first copy the data of {_format_hosts(leavers)}, which is "
                "leaving. If that node is down, start it, or remove it if it is permanently "
                "lost."
            )
        return self.hint_transfer.wait_reason(pending_ring)

    def _log_progress(self) -> None:
        self.puller.log_progress(START_MESSAGE, "copied")

    def _report_ready(self, receipt: TransferReceipt) -> None:
        self._ready_version = receipt.layout_version
        self._has_reported = True
        progress = self.puller.state.progress(self.puller.clock.seconds())
        emit = log.info if self.puller.check_worth_logging() else log.debug
        emit(
            "This node is ready for the new ring. It copied {done} partitions ({size} bytes), and "
            "sent {passed} hinted writes to their future owners",
            done=progress.partitions_done,
            size=progress.bytes,
            passed=self.hint_transfer.hints_sent,
        )
        self.layouts.report_synced(receipt)

    def _set_wait_reason(self, reason: str) -> None:
        """Record why the transfer is blocked, and log the reason if it persists."""
        now = self.puller.clock.seconds()
        if reason != self._wait_reason:
            self._wait_reason = reason
            self._log_at = now + LOG_DELAY_S
        if reason and now >= self._log_at:
            self._log_at = NEVER
            log.info("The ring change is waiting: {why}", why=reason)


def _format_hosts(members: Iterable[str]) -> str:
    """Return the members' host names, separated by commas."""
    return ", ".join(hosts_of(members))
