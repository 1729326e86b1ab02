"""Decides when a replica that has missed chunks rejoins an upload."""

from collections import Counter
from math import inf

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.interfaces import ClusterView

RETRY_S = 2.0
"""Seconds before a failed replica is tried again. Each further attempt waits this much longer."""

ATTEMPTS_MAX = 16
"""Maximum number of times that one replica rejoins an upload."""


@attrs.define(eq=False, repr=False)
class ReadmissionSchedule:
    """The replicas that one upload has left behind."""

    view: ClusterView
    clock: IReactorTime
    _due_at: dict[str, float] = attrs.field(factory=dict)
    _attempts: Counter[str] = attrs.field(factory=Counter)

    def add_failed(self, name: str) -> None:
        """Note a replica that is down or has failed. It rejoins soon after it is healthy."""
        self._due_at[name] = self.clock.seconds() + RETRY_S * (1 + self._attempts[name])

    def add_slow(self, name: str) -> None:
        """Note a replica that cannot keep up. It rejoins only if the quorum needs it."""
        self._due_at[name] = inf

    def take_due(self, *, is_urgent: bool) -> list[str]:
        """Remove and return the replicas that rejoin now. `is_urgent` means that the upload would
        fail without them."""
        now = self.clock.seconds()
        names = [
            name
            for name, due_at in self._due_at.items()
            if (due_at <= now or (is_urgent and due_at == inf))
            and self._attempts[name] < ATTEMPTS_MAX
            and self.view.is_healthy(name)
        ]
        for name in names:
            del self._due_at[name]
            self._attempts[name] += 1
        return names
