"""Brings a node with an outdated data directory back into service.

The other members treat it as down while it replays the missed purges (`journal_replay`),
and asks witnesses about those that no journal has (`record_review`). It then recovers the writes
that it has missed, as an empty node does.
"""

import math
from pathlib import Path
from random import Random

import attrs

from dynamo.common.bounds import backoff
from dynamo.errors import DynamoError, NotReady
from dynamo.kernel.membership.admission import OUTDATED
from dynamo.kernel.membership.journal_replay import (
    JournalReplay,
    find_journals,
    list_journal_keepers,
)
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.model.purge_evidence import JournalCoverage
from dynamo.kernel.rebalance.record_review import RecordReviewer, RecordVerdict
from dynamo.kernel.rebalance.witnesses import WitnessPanel
from dynamo.kernel.storage.directory.decisions import (
    KEEP_RECORDS,
    SET_ASIDE_RECORDS,
    DecisionMarkerFiles,
)
from dynamo.kernel.storage.records import purge
from dynamo.log import make_logger
from dynamo.runtime.repeater import Repeater
from dynamo.text.phrases import format_count, format_names

POLL_S = 1.0
REVIEW_INTERVAL_MAX_S = 600.0
"""The longest wait between two reviews, while no member comes or goes."""

WAITING_MESSAGE = (
    "No other owner that is up can confirm {count} (buckets: {buckets}), so {name} waits. Start "
    "any node that is down. Otherwise decide on its machine: `touch {keep}` serves those files, "
    "even if some were deleted, and `touch {aside}` sets them aside, for `dynamo aside`."
)

AWAITS_LAYOUT = (
    "It waits for a later ring, which a node that is down may have. Start that node. If it is "
    "permanently lost, restart the outdated one."
)

AWAITS_TRANSFERS = (
    "It waits for the end of file transfers that began earlier, because they may carry deleted "
    "files. If that takes too long, restart the outdated node."
)

_DECISIONS = {KEEP_RECORDS: RecordVerdict.UNVERIFIED, SET_ASIDE_RECORDS: RecordVerdict.SET_ASIDE}

log = make_logger()


@attrs.define(eq=False, repr=False)
class OutdatedNodeRecovery:
    """Reviews this node's records whenever it turns out to be outdated."""

    _view: Membership
    _decisions: DecisionMarkerFiles
    _rng: Random
    _timer: Repeater = attrs.field(init=False)
    _witnesses: WitnessPanel = attrs.field(init=False)
    _work: JournalReplay | RecordReviewer | None = None
    _freed_count: int = 0
    _aside_count: int = 0
    _attempts: int = 0
    _retry_at: float = 0.0
    _conditions: object = None
    """The healthy members and the fallbacks of the last review."""

    def __attrs_post_init__(self) -> None:
        self._timer = Repeater(self._view.identity.clock, self._step)
        members = self._view.identity.node_state.saved_members
        directories = {member.name: member.identity for member in members}
        self._witnesses = WitnessPanel(self._view, directories, self._view.ring)

    def start(self) -> None:
        self._view.admission.watchers.append(self._timer.wake)
        if self._view.admission.is_outdated:
            self._timer.wake()

    def stop(self) -> None:
        self._timer.stop()
        if self._work is not None:
            self._work.is_stopped = True

    async def _step(self) -> float | None:
        view = self._view
        if not view.admission.is_outdated or view.readiness.stop_reason:
            return None
        if not (
            view.gossip.swim.joined and view.readiness.has_started
        ) or not view.peers.all_running(lambda peer: peer.handshake_attempted):
            return POLL_S
        if view.readiness.outdated_detail in (AWAITS_LAYOUT, AWAITS_TRANSFERS):
            view.readiness.outdated_detail = ""
        if self._awaits_layout():
            if self._witnesses.is_member_down():
                view.readiness.outdated_detail = AWAITS_LAYOUT
            return POLL_S
        # A record that a transfer holds in memory would escape the replay. No new transfer starts.
        in_flight = view.identity.records.in_flight
        if not in_flight.has_passed(in_flight.advance_epoch()):
            view.readiness.outdated_detail = AWAITS_TRANSFERS
            return POLL_S
        try:
            await self._review_if_due()
        except DynamoError as error:
            self._report(f"It cannot verify its files yet: {error}")
        return POLL_S if view.admission.is_outdated else None

    def _awaits_layout(self) -> bool:
        """Return True while the layout of a missed purge, which may evict this node, can arrive.

        It cannot if all members are up and none has it, as after a restore of all of them.
        """
        view = self._view
        if view.layout.version >= view.admission.purge_layout:
            return False
        return self._witnesses.is_member_down() or not view.peers.all_running(
            lambda peer: peer.member.layout <= view.layout.version
        )

    async def _review_if_due(self) -> None:
        view = self._view
        clock = view.identity.clock
        fallbacks = await self._choose_fallbacks()
        conditions = (list(filter(view.is_healthy, view.layout.names())), fallbacks)
        if conditions != self._conditions:
            self._attempts = 0
        elif clock.seconds() < self._retry_at:
            return
        self._conditions = conditions
        self._attempts += 1
        try:
            await self._recover(fallbacks)
        finally:
            delay_s = backoff(self._attempts, POLL_S, REVIEW_INTERVAL_MAX_S)
            self._retry_at = clock.seconds() + delay_s

    async def _recover(self, fallbacks: dict[RecordVerdict, RecordVerdict]) -> None:
        view = self._view
        identity = view.identity
        standing = identity.standing.current
        coverage, gap_stamp = await self._replay_journal(is_patient=not fallbacks)
        if gap_stamp:
            await view.refresh()  # Witnesses are judged by their handshakes.
        # A running peer has seen this node take part in a purge that no journal has.
        has_lost_purges = bool(gap_stamp) and any(
            peer.testimony.prepared > standing.prepared for peer in view.peers.by_name.values()
        )
        review = RecordReviewer(
            view,
            identity.records,
            identity.clock,
            self._witnesses,
            gap_stamp,
            standing.has_lost_tombstones or has_lost_purges,
            fallbacks,
        )
        self._work = review
        if not view.admission.has_unknown_past:  # Nothing suggests that it has missed a purge.
            await review.run()
        if count := review.verdicts[RecordVerdict.WAIT] + review.verdicts[RecordVerdict.RETRY]:
            self._report_waiting(count, review)
            return
        if gap_stamp:
            await purge.store_gap(identity.records, coverage.after, coverage.gap_stamp)
        await identity.layout_store.mark_vote_lost()
        await identity.node_state.start_actor_epoch(random_epoch(self._rng), refill=True)
        await self._decisions.clear(*_DECISIONS)
        self._conditions = None
        if identity.standing.current == standing:  # Otherwise it has learned of further deletes.
            await self._resume_service(coverage.through)
            self._log_outcome(review)

    async def _replay_journal(self, *, is_patient: bool) -> tuple[JournalCoverage, float]:
        """Return the coverage of the replayed journal, and `RecordReviewer.gap_stamp`."""
        view = self._view
        identity = view.identity
        history = view.readiness.history
        standing = history.standing
        replay = JournalReplay(identity.records, history, standing.lineage)
        self._work = replay
        generation = max(view.admission.generation, standing.purged)
        search = await find_journals(identity.clock, list_journal_keepers(view), standing.purged)
        coverage = await replay.run(search.journals) or JournalCoverage(generation, generation)
        self._freed_count += replay.freed_count
        self._aside_count += replay.aside_count
        if not view.readiness.predates_numbered_purges:
            if replay.covers(coverage):
                return coverage, 0
            if standing.purged <= standing.prepared:
                return JournalCoverage(standing.prepared, standing.prepared), 0
        if search.silent_members and is_patient:
            raise NotReady(f"{format_names(search.silent_members)} did not send the purge journal.")
        return coverage, coverage.gap_stamp or math.inf

    async def _choose_fallbacks(self) -> dict[RecordVerdict, RecordVerdict]:
        """Return what becomes of the records that cannot be verified."""
        if decision := await self._decisions.find(*_DECISIONS):
            return dict.fromkeys((RecordVerdict.WAIT, RecordVerdict.RETRY), _DECISIONS[decision])
        return {}

    async def _resume_service(self, generation: int) -> None:
        view = self._view
        view.readiness.outdated_detail = ""
        standing_saved = view.identity.standing.mark_current(generation)
        view.handshakes.expect_hints_from_all()
        await standing_saved

    def _log_outcome(self, review: RecordReviewer) -> None:
        log.warn(
            "This node has freed {freed} that clients had deleted, and set aside {aside}. It "
            "serves again, and copies what it has missed from the other members.",
            freed=format_count(self._freed_count, "version"),
            aside=format_count(
                self._aside_count + review.verdicts[RecordVerdict.SET_ASIDE], "record"
            ),
        )
        self._freed_count = 0
        self._aside_count = 0
        if review.verdicts[RecordVerdict.UNVERIFIED]:
            log.warn(
                "Some files could not be verified, and are served (buckets: {buckets}). Files "
                "that were deleted after this data directory was copied may be among them.",
                buckets=format_names(review.unverified_buckets),
            )

    def _report_waiting(self, count: int, review: RecordReviewer) -> None:
        directory: Path = self._view.identity.config.node.data_dir
        self._report(
            WAITING_MESSAGE.format(
                count=format_count(count, "file"),
                buckets=format_names(review.unverified_buckets),
                name=self._view.name,
                keep=directory / KEEP_RECORDS,
                aside=directory / SET_ASIDE_RECORDS,
            )
        )

    def _report(self, detail: str) -> None:
        if detail != self._view.readiness.outdated_detail:
            self._view.readiness.outdated_detail = detail
            log.error(OUTDATED + " {detail}", name=self._view.name, detail=detail)
