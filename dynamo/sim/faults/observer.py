"""The interface between the fault injectors and `dynamo.sim.oracle.oracle.Oracle`."""

from __future__ import annotations

from typing import Protocol

from dynamo.kernel.ring.layout.layout import Layout


class Watched(Protocol):
    """The oracle methods that fault injectors use."""

    def settled(self) -> bool:
        """Return True if every replica has all the data that it should have."""

    def spoiled(self, name: str, knowing: bool = False) -> None:
        """Report that a disk lost data. Set `knowing` if the node can detect the loss by
        checksum."""

    def lags(self, row: bytes) -> bool:
        """Return True if an owner's replica of this record is stale."""

    @property
    def layout(self) -> Layout:
        """The newest ring layout that the cluster has agreed on."""

    def joins(self, name: str) -> None:
        """Report a node that is about to join."""

    def goes(self, name: str) -> None:
        """Report that a node is permanently out of the ring."""

    def serves(self, message: str) -> None:
        """Report the violation that a removed node is still serving requests."""
