"""Tells if a member rests, so that its idle tasks may look for work less often.

Only the members of a host with several processes ask, because each of them pays for its looks.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from dynamo.interfaces import ClusterView
from dynamo.storage.disk.engine import Engine

REST_S = 10.0
"""Seconds without a commit and without news of members after which a member rests."""


@attrs.define(eq=False)
class RestWatch:
    """Watches the store and the cluster of a member. `seconds` is a monotonic clock."""

    view: ClusterView
    engine: Engine
    seconds: Callable[[], float]

    _seen: tuple[int, int] | None = None
    _changed_at: float = 0.0

    def is_resting(self) -> bool:
        """Return True if nothing has changed for a while, and no change of the ring is going on."""
        state, now = (self.engine.number(), self.view.revision), self.seconds()
        if state != self._seen or self.view.second_ring is not None:
            self._seen, self._changed_at = state, now
        return now >= self._changed_at + REST_S
