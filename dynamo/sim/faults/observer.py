"""The seam between the faults and `dynamo.sim.oracle.oracle.Oracle`."""

from __future__ import annotations

from typing import Protocol

from dynamo.kernel.ring.layout.layout import Layout


class Watched(Protocol):
    """The oracle, which knows the true state of the cluster, as far as faults use it."""

    def settled(self) -> bool:
        """Return True if every replica has all the data that it should have."""

    def spoiled(self, name: str, knowing: bool = False) -> None:
        """Report a disk that lost data. `knowing`: the node can tell this by checksums."""

    def lags(self, row: bytes) -> bool:
        """Return True if some owner has missed a part of this record."""

    @property
    def layout(self) -> Layout:
        """Return the newest layout that was decided."""

    def joins(self, name: str) -> None:
        """Report a node that is about to join."""

    def goes(self, name: str) -> None:
        """Report a node that is in no ring, and will not join any more."""

    def serves(self, text: str) -> None:
        """Report a node that serves although it must not, in a sentence."""
