"""Proofs that data has moved to other members, without which no local copy of it is dropped.

Only `dynamo.kernel.handover` creates them, which `tests/test_architecture.py` enforces. A receipt
is valid when it is issued, so use it before awaiting anything.
"""

from collections.abc import Mapping, Set

import attrs

from dynamo.kernel.model.record import Record, RecordId


@attrs.frozen
class Receipt:
    """The states of records that other members have, with their content."""

    records: Mapping[RecordId, Record]

    def includes(self, record_id: RecordId, record: Record) -> bool:
        """Return True if the verified state has seen every write that `record` has."""
        verified = self.records.get(record_id)
        return verified is not None and all(
            counter <= verified.context.get(actor, 0) for actor, counter in record.context.items()
        )


NO_RECEIPT = Receipt({})


@attrs.frozen
class FragmentReceipt:
    """The contents of which each planned holder has verified its fragment."""

    contents: Set[tuple[bytes, bytes, bytes]]
    """Each is a bucket id, a key and a content id."""


@attrs.frozen
class BucketReceipt:
    """A purged bucket whose records no successor and no snapshot needs."""

    bucket_id: bytes


@attrs.frozen
class AsideReceipt:
    """A set-aside file that its owners have again."""

    file_id: bytes


@attrs.frozen
class TransferReceipt:
    """A layout whose pending ring needs nothing more from this member."""

    layout_version: int
