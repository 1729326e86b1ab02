"""Restores the data of a lost disk by pulling each owned partition from all its other owners.

A node that was down during a ring change does the same, because it may have gained partitions.
Comparison starts over if either side restarts.

An owner that is down may have the only other replica of a write, so recovery waits until it is up
or out of the ring. To avoid a deadlock, a ring change does not wait for data that only a removed
member had (`dynamo.kernel.replica.read_dependencies`).
"""

import itertools

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.background.task import Task
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.rebalance.journal_inheritance import JournalInheritance
from dynamo.kernel.rebalance.loss_recorder import LossRecorder
from dynamo.kernel.rebalance.partition_pull import PartitionPuller
from dynamo.kernel.replica.read_dependencies import is_abandoned, may_be_up
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.standing_store import PurgeStandingStore
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_results

START_MESSAGE = "Recovering lost or missed data: comparing {left} partitions with other replicas"

LOG_DELAY_S = 5.0
"""Seconds for which recovery must be blocked before the reason is logged."""

REMOVED = "{names}, which is down and being removed (this ends when it is out of the ring)"
DOWN = (
    "{names}, which is down and may have the only replica (restart it or, if it is permanently "
    "lost, remove it with `dynamo ring remove NAME`)"
)
RETRYING = "{names}, which will be retried shortly"
"""Describes recovery sources that are up but have not been copied completely."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class DiskRecovery(Task):
    name = "refill"
    busy_s = 0.001
    wakes_on = ("member_up", "ring")

    puller: PartitionPuller
    node_state: NodeState
    standing: PurgeStandingStore
    journal: JournalInheritance
    losses: LossRecorder

    idle_s: float
    _plan_inputs: object = None
    """The ring version and replication factors for which the pulls were planned."""

    _log_at: float = 0.0
    """When to log why recovery is blocked."""

    _has_only_removed_sources: bool = False
    """True if all remaining sources are down and being removed."""

    def __attrs_post_init__(self) -> None:
        self.node_state.refill_watchers.append(self.restart)
        self.puller.state.seconds_left = self.seconds_left
        self.puller.pace = self

    async def step(self) -> bool:
        puller = self.puller
        if self.node_state.has_all_data:
            await self._inherit_journal()  # For a node that has joined.
            return False
        if not puller.context.records.merkle_index.is_complete:
            return False
        if not self.node_state.actor or not self._plan_pulls():
            return False
        if self.node_state.is_emptied and not self.losses.has_begun:
            self.losses.begin()
            await self.losses.record()  # A partition without another owner is lost already.
            return True
        if puller.state.is_done:
            await self.losses.record()
            if reason := await self._inherit_journal():
                self._set_wait_reason(reason)
            elif self._plan_pulls() and puller.state.is_done:  # It may have restarted meanwhile.
                await self._finish_recovery()
            return False
        has_more = await puller.step()
        self._log_progress()
        self._set_wait_reason("" if has_more else self._describe_pending_sources())
        return has_more

    async def _inherit_journal(self) -> str:
        """Return why the purge journal could not be copied, or ""."""
        try:
            await self.journal.run(self)
        except DynamoError as error:
            return f"This node still has to copy the purge journal, and retries shortly: {error}"
        return ""

    def restart(self) -> None:
        """Discard all progress, in preparation for another recovery."""
        self.puller.restart_from_scratch()
        self._plan_inputs = None

    def member_appeared(self, peer: str) -> None:
        self.puller.member_appeared(peer)

    def is_restoring(self) -> bool:
        return not self.node_state.has_all_data

    def granted_share(self) -> float:
        return self.puller.granted_share()

    def progress(self) -> tuple[int, int]:
        """Return the numbers of recovered and remaining partitions."""
        state = self.puller.state
        return (state.complete_partitions, state.partitions_left) if self.is_restoring() else (0, 0)

    def _plan_pulls(self) -> bool:
        """Replan the pulls if necessary. Return False if the Merkle trees must be rebuilt first."""
        puller = self.puller
        ring = self.puller.context.view.ring
        if not puller.check_trees_current():
            self._plan_inputs = None
            return False
        copy_counts = puller.context.copy_counts()
        if self._plan_inputs != (ring.version, copy_counts):
            self._plan_inputs = (ring.version, copy_counts)
            pairs_of = puller.context.co_owner_pairs
            puller.state.expect(
                pair
                for partition in range(ring.partitions)
                for pair in pairs_of(partition, copy_counts)
            )
            puller.state.sample(puller.clock.seconds())
            self._log_progress()
        return True

    def _log_progress(self) -> None:
        self.puller.log_progress(START_MESSAGE, "complete")

    def failure_reason(self) -> str:
        return self.wait_reason() if self.is_restoring() else ""

    def wait_reason(self) -> str:
        """Return why recovery is blocked, or "" if no more data can be recovered."""
        return "" if self._has_only_removed_sources else self.puller.state.waits_for

    def _describe_pending_sources(self) -> str:
        """Return a message that lists the remaining sources and the remedy."""
        state = self.puller.state
        view = self.puller.context.view
        by_template: dict[str, set[str]] = {DOWN: set(), REMOVED: set(), RETRYING: set()}
        for pair in itertools.chain.from_iterable(state.incomplete_pairs()):
            if is_abandoned(view, pair[1]):
                by_template[REMOVED].add(pair[1])
            elif not may_be_up(view, pair[1]):
                by_template[DOWN].add(pair[1])
            else:
                by_template[RETRYING].add(pair[1])
        self._has_only_removed_sources = not (by_template[DOWN] or by_template[RETRYING])
        if not self.puller.state.has_free_space:
            return self.puller.describe_lack_of_space()
        clauses = [
            template.format(names=", ".join(hosts_of(sorted(names))))
            for template, names in by_template.items()
            if names
        ]
        sources = f"This node still has to recover data from {'; and from '.join(clauses)}."
        return f"{sources} {self.puller.blocked_reason()}".strip()

    def _set_wait_reason(self, reason: str) -> None:
        """Record why recovery is blocked, and log the reason if it persists."""
        state = self.puller.state
        now = self.puller.clock.seconds()
        if reason != state.waits_for:
            state.waits_for = reason
            self._log_at = now + LOG_DELAY_S
        if reason and now >= self._log_at:
            self._log_at = float("inf")
            log.info("{why}", why=reason)

    async def _finish_recovery(self) -> None:
        """Persist that recovery is complete."""
        state = self.puller.state
        progress = state.progress(self.puller.clock.seconds())
        self._set_wait_reason("")
        recovery_saved = Deferred.fromCoroutine(self.standing.record_recovery())
        await gather_results([recovery_saved, self.node_state.end_refill()])
        self.losses.end()
        self.restart()
        self.puller.restart_log()
        log.info(
            "This node has finished its recovery: {done} partitions. It copied {size} bytes.",
            done=progress.partitions_done,
            size=progress.bytes,
        )
