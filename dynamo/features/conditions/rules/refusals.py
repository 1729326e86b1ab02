"""How a record remembers that the condition of a request did not hold."""

from __future__ import annotations

from dynamo.kernel.model.conditions import Refusal
from dynamo.kernel.model.record import REFUSAL_BYTES, Record

_MARKS: dict[Refusal, bytes] = {"differs": b"d", "missing": b"m"}


def refusal_id(write: bytes, refusal: Refusal) -> bytes:
    """Return the id under which `Record.replaced` remembers that a request was refused."""
    return _MARKS[refusal] + write[: REFUSAL_BYTES - 1]


def earlier_refusal(record: Record, write: bytes) -> Refusal | None:
    """Return why another try of a request was refused, or None if the record knows of none."""
    return next((each for each in _MARKS if refusal_id(write, each) in record.replaced), None)
