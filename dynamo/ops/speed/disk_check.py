"""Runs the periodic disk check, and tells a hung disk from a check that waits behind other work."""

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.storage.disk.disk import Disk
from dynamo.kernel.storage.disk.health import HANG_TIMEOUT_S


@attrs.define(eq=False, repr=False)
class DiskCheck:
    _disk: Disk
    _clock: IReactorTime
    _started_at: float | None = None
    """The start time of the check in progress, or None."""

    def poll(self) -> None:
        """Start a check, unless one is still running."""
        self._disk.health.check_blocked()  # The verdict needs an earlier sample.
        if self._started_at is None:
            self._started_at = self._clock.seconds()
            self._disk.check().addCallback(self._finish)

    def silence_s(self) -> float:
        """Return how long the check has been waiting for a hung disk, or 0 if it is not."""
        overdue_s = self._overdue_s()
        return overdue_s if overdue_s and self._disk.health.check_blocked() else 0.0

    def backlog_s(self) -> float:
        """Return how long an overdue check has been waiting although the disk responds, or 0."""
        return 0.0 if self.silence_s() else self._overdue_s()

    def _overdue_s(self) -> float:
        waited_s = 0.0 if self._started_at is None else self._clock.seconds() - self._started_at
        return waited_s if waited_s >= HANG_TIMEOUT_S else 0.0

    def _finish(self, _: None) -> None:
        self._started_at = None
