"""The rules for a try that has taken so long that its client may have gone on without it.

The client may have sent the request again through another node, and then written the file anew. The
late try must not undo that. It usually learns of the other try from the file's record
(`dynamo.coordinator.client_retries`). It cannot if a sloppy quorum has stored that try on
fallbacks, or if the record has forgotten it.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.coordinator.requests import WriteOrder
from dynamo.core.versions.record import Record
from dynamo.errors import NotReady

RETRIED_S = 0.5
"""Seconds after which a client may repeat a request that it got no answer to."""


@attrs.define(eq=False)
class LateTries:
    """Checks writes right before they decide what they replace. `observe` advances the clock that
    stamps versions."""

    clock: IReactorTime
    observe: Callable[[int], None]

    def is_late(self, order: WriteOrder) -> bool:
        """Return True if the client may have repeated this request by now."""
        return order.began is not None and self.clock.seconds() > order.began.seconds + RETRIED_S

    def require_not_overtaken(self, order: WriteOrder, highest: int) -> None:
        """Raise `NotReady` if a late try would replace a version that is newer than itself.

        `highest` is the highest stamp that it has met. A context spares such a version by itself,
        unless only the latest one is kept.
        """
        is_blind = order.context is None or order.terms.keeps_latest
        if order.began is None or highest <= order.began.stamp:
            return
        if is_blind and not order.terms.strict and self.is_late(order):
            # The version may only seem newer, by a wrong clock. Then the next try replaces it.
            self.observe(highest)
            raise NotReady(
                "The file was written again while this request waited for its owners, so the "
                "request changed nothing. Try again."
            )

    def require_remembered(self, order: WriteOrder, record: Record) -> None:
        """Raise `NotReady` if `record` remembers only writes that are newer than a late try."""
        if order.began and self.is_late(order) and record.may_have_forgotten(order.began.stamp):
            raise NotReady("The file was written too often since this request began. Try again.")
