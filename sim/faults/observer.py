"""The interface between the fault injectors and `sim.oracle.oracle.Oracle`."""

from typing import Protocol

from dynamo.kernel.ring.layout.layout import Layout


class FaultOracle(Protocol):
    """The oracle methods that fault injectors use."""

    def check_converged(self) -> bool:
        """Return True if every replica has all the data that it should have."""

    def record_data_loss(self, name: str, is_detectable: bool = False) -> None:
        """Report that a disk lost data. Set `is_detectable` if the node can detect the loss by
        checksum."""

    def has_stale_replica(self, row: bytes) -> bool:
        """Return True if an owner's replica of this record is stale."""

    @property
    def layout(self) -> Layout:
        """The newest ring layout that the cluster has agreed on."""

    def track_node(self, name: str) -> None:
        """Report a node that is about to join."""

    def untrack_node(self, name: str) -> None:
        """Report that a node is permanently out of the ring."""

    def report_removed_serving(self, message: str) -> None:
        """Report the violation that a removed node is still serving requests."""
