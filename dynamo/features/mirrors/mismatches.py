"""The ways in which a copy differs from its original, or fails."""

from __future__ import annotations

from typing import Literal, NamedTuple

from dynamo.errors import DynamoError
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.backlog import SMALL_BYTES
from dynamo.features.mirrors.rules.last_copies import Copy, Risk, Ruling
from dynamo.features.mirrors.s3_client.errors import StoreRefused

Difference = Literal["missing", "different", "partial", "extra", "kept", "newer", "failed"]
"""The ways in which a copy can differ.

`partial`: it has the content, but not all else. `kept`: its original is gone, and such deletes are
not copied. `failed`: it could not be made or compared.
"""


class Mismatch(NamedTuple):
    """A file whose copy was not like the original."""

    difference: Difference
    is_mended: bool = False
    reason: str = ""

    is_due: bool = False
    """True if the mirror would mend it by itself."""

    is_held: bool = False
    """True if the mirror leaves it because of `risk`, until somebody decides."""

    risk: Risk = ""
    at_risk: tuple[Copy, ...] = ()
    """The copies that this side does not know, the oldest first."""

    refused_bytes: int | None = None
    """The size of what the other store has not taken. None if it failed for another reason."""


def join_mismatches(one: Mismatch | None, other: Mismatch) -> Mismatch:
    """Return what two versions say about their file. What is still wrong with it counts most."""
    if one is None:
        return other

    def weight(each: Mismatch) -> tuple[bool, ...]:
        is_left = not each.is_mended and each.difference != "kept"
        return each.difference == "failed", each.is_held, is_left, each.is_mended

    return max(one, other, key=weight)._replace(
        is_due=one.is_due or other.is_due,
        risk=max(one.risk, other.risk),
        at_risk=one.at_risk + other.at_risk,
    )


def explain_ruling(
    ruling: Ruling, risk: Risk, copy: Copy, difference: Difference = "different"
) -> Mismatch:
    """Return the mismatch of a file whose copy has got a ruling."""
    difference = "newer" if risk == "lost" and difference != "extra" else difference
    return Mismatch(
        "kept" if ruling == "kept" else difference,
        is_due=ruling == "go",
        is_held=ruling == "hold",
        risk=risk,
        at_risk=(copy,) if risk else (),
    )


def is_outage(error: DynamoError, size: int) -> bool:
    """Return True if the failure of a file of this size is one of the whole store.

    A store that has no room for a large file may still take small ones, and deletes.
    """
    is_full = isinstance(error, StoreRefused) and (
        error.status == 507 or "QuotaExceeded" in error.store_code
    )
    is_down = isinstance(error, DeliveryFailed) and error.is_down
    return is_down and not (is_full and size > SMALL_BYTES)


def explain_failure(error: DynamoError, size: int) -> Mismatch:
    """Return the mismatch of a file of this size that has failed."""
    is_refusal = isinstance(error, DeliveryFailed)
    return Mismatch("failed", reason=str(error), refused_bytes=size if is_refusal else None)
