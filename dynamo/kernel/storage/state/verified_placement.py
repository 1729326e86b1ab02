"""Persists the last inventory scan that found all erasure-coded files stored as planned."""

from collections.abc import Mapping

import msgspec

from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_optional_fact, write_fact

VERIFIED = b"inventory"


class VerifiedPlacement(msgspec.Struct, frozen=True, array_like=True):
    """The cluster state at the last clean inventory scan, which is valid until that changes."""

    placement: bytes = b""
    """A digest of the ring and the bucket settings. Empty if no clean scan is recorded."""

    store_epochs: dict[str, str] = {}
    """The `NodeState.store_epoch` of each member that was inspected."""

    @classmethod
    def read(cls, view: View) -> VerifiedPlacement:
        data = read_optional_fact(view, VERIFIED)
        return msgspec.msgpack.decode(data, type=cls) if data else cls()

    def write(self, txn: Transaction) -> None:
        write_fact(txn, VERIFIED, msgspec.msgpack.encode(self))

    def covers(self, placement: bytes, store_epochs: Mapping[str, str]) -> bool:
        """Return True if scanning these members again could find nothing new."""
        return placement == self.placement and store_epochs.items() <= self.store_epochs.items()
