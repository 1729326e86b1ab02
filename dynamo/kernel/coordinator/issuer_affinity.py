"""Keeps the overlapping writes of a key on one issuer.

A write without a context supersedes only the writes that its issuer knows. If the issuer changed
with the peers' latencies while earlier writes were in flight, those would remain as siblings.
"""

import attrs

from dynamo.kernel.model.record import RecordId


@attrs.define
class KeyInFlight:
    writes: int = 0
    issuer: str = ""


@attrs.define
class IssuerAffinity:
    """The keys with writes that this node coordinates, until all replicas have responded."""

    _keys: dict[RecordId, KeyInFlight] = attrs.field(factory=dict)

    def enter(self, record_id: RecordId) -> KeyInFlight:
        key = self._keys.get(record_id)
        if key is None:
            key = self._keys[record_id] = KeyInFlight()
        key.writes += 1
        return key

    def leave(self, record_id: RecordId) -> None:
        key = self._keys[record_id]
        key.writes -= 1
        if not key.writes:
            del self._keys[record_id]
