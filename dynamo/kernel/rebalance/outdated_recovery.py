"""Brings a node with an outdated data directory back into service.

The other members treat it as down while it reviews its records (`record_review`). It then recovers
what it has missed, as an empty node does. If some records cannot be verified, it waits for their
owners or for the operator, unless the whole cluster was restored.
"""

from __future__ import annotations

from pathlib import Path
from random import Random

import attrs

from dynamo.bounds import backoff
from dynamo.errors import DynamoError
from dynamo.kernel.membership.admission import OUTDATED
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.rebalance.record_review import RecordReviewer, RecordVerdict
from dynamo.kernel.storage.directory.decisions import (
    KEEP_RECORDS,
    SET_ASIDE_RECORDS,
    DecisionMarkerFiles,
)
from dynamo.log import make_logger
from dynamo.runtime.repeater import Repeater
from dynamo.text.phrases import format_count, format_names

POLL_S = 1.0
REVIEW_INTERVAL_MAX_S = 600.0
"""The longest wait between two reviews, while no member comes or goes."""

WAITING_MESSAGE = (
    "No other owner that is up can confirm {count} (buckets: {buckets}), so {name} waits. Start "
    "any node that is down. Otherwise decide on its machine: `touch {keep}` serves those files, "
    "even if some were deleted, and `touch {aside}` sets them aside, so that you can export them."
)

_DECISIONS = {KEEP_RECORDS: RecordVerdict.KEEP, SET_ASIDE_RECORDS: RecordVerdict.SET_ASIDE}

log = make_logger()


@attrs.define(eq=False)
class OutdatedNodeRecovery:
    """Reviews this node's records whenever it turns out to be outdated."""

    _view: Membership
    _decisions: DecisionMarkerFiles
    _rng: Random
    _timer: Repeater = attrs.field(init=False)
    _review: RecordReviewer | None = None
    _attempts: int = 0
    _retry_at: float = 0.0
    _conditions: object = None
    """The healthy members and the fallbacks of the last review."""

    def __attrs_post_init__(self) -> None:
        self._timer = Repeater(self._view.identity.clock, self._step)

    def start(self) -> None:
        self._view.admission.watchers.append(self._timer.wake)
        if self._view.admission.is_outdated:
            self._timer.wake()

    def stop(self) -> None:
        self._timer.stop()
        if self._review is not None:
            self._review.is_stopped = True

    async def _step(self) -> float | None:
        view = self._view
        if not view.admission.is_outdated or view.readiness.stop_reason:
            return None
        if not view.gossip.swim.joined or not view.peers.all_running(
            lambda peer: peer.handshake_attempted
        ):
            return POLL_S
        if view.layout.version < view.admission.purge_layout:
            return POLL_S  # That layout may have evicted this node.
        try:
            await self._review_if_due()
        except DynamoError as error:
            self._report(f"It cannot verify its files yet: {error}")
        return POLL_S if view.admission.is_outdated else None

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
        review = RecordReviewer(
            view,
            view.identity.records,
            clock,
            self._is_new_actor,
            self._is_recovering,
            fallbacks,
        )
        self._review = review
        purged_generation = view.identity.standing.current.purged
        generation = view.admission.generation
        await review.run()
        if view.identity.standing.current.purged != purged_generation:
            return  # The owners that confirmed records may have missed this purge.
        self._attempts += 1
        self._retry_at = clock.seconds() + backoff(self._attempts, POLL_S, REVIEW_INTERVAL_MAX_S)
        if count := review.verdicts[RecordVerdict.WAIT] + review.verdicts[RecordVerdict.RETRY]:
            self._report_waiting(count, review)
        else:
            await self._finish(review, generation)

    def _is_new_actor(self, actor: str) -> bool:
        """Return False after an eviction, since purges have then followed this process's writes."""
        view = self._view
        return not view.layouts.was_evicted and view.identity.node_state.is_new_actor(actor)

    def _is_recovering(self, name: str) -> bool:
        peer = self._view.peers.by_name.get(name)
        return peer is not None and peer.info is not None and peer.info.refill is not None

    async def _choose_fallbacks(self) -> dict[RecordVerdict, RecordVerdict]:
        """Return what becomes of the records that cannot be verified."""
        if decision := await self._decisions.find(*_DECISIONS):
            return dict.fromkeys((RecordVerdict.WAIT, RecordVerdict.RETRY), _DECISIONS[decision])
        return {RecordVerdict.WAIT: RecordVerdict.KEEP} if self._is_cluster_restored() else {}

    def _is_cluster_restored(self) -> bool:
        """Return True if all members are up, and all have started since this node's later state.

        Their snapshots are then just newer than this one, and no better.
        """
        view = self._view
        if view.layouts.was_evicted:
            return False
        standing = view.identity.standing.current
        for name in set(view.layout.names()) - {view.name}:
            peer = view.peers.by_name.get(name)
            if peer is None or not (view.is_healthy(name) or peer.is_outdated):
                return False
            if peer.testimony.has_later_state(view.identity.boot, standing):
                return False
        return True

    async def _finish(self, review: RecordReviewer, generation: int) -> None:
        identity = self._view.identity
        await identity.layout_store.mark_vote_lost()
        await identity.node_state.start_actor_epoch(random_epoch(self._rng), refill=True)
        await self._decisions.clear(*_DECISIONS)
        self._conditions = None
        self._view.readiness.outdated_detail = ""
        standing_saved = identity.standing.mark_current(generation)
        self._view.handshakes.expect_hints_from_all()
        await standing_saved
        log.warn(
            "This node has set aside {count} that no other owner has. It serves again, and copies "
            "what it has missed from the other members.",
            count=format_count(review.verdicts[RecordVerdict.SET_ASIDE], "record"),
        )
        if review.unverified_buckets and RecordVerdict.KEEP in review.fallbacks.values():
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
