"""Classifies the differences between a source file and its copy on the target."""

from typing import NamedTuple

from dynamo.api.mirrors import Difference
from dynamo.errors import DynamoError
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.backlog import SMALL_BYTES
from dynamo.features.deliveries.rules.delete_order import Damage
from dynamo.features.mirrors.rules.last_copies import Risk, Ruling, TargetCopy
from dynamo.features.mirrors.s3_client.errors import StoreRefused
from dynamo.kernel.model.formats.versions import NULL


class Mismatch(NamedTuple):
    """A difference between a source file and its copy on the target."""

    difference: Difference
    is_repaired: bool = False
    reason: str = ""

    is_due: bool = False
    """True if the mirror would repair the difference automatically."""

    is_held: bool = False
    """True if the mirror skips the file because of `risk`, until an operator decides."""

    risk: Risk = ""
    copies_at_risk: tuple[TargetCopy, ...] = ()
    """Target versions unknown to the source, oldest first."""

    refused_bytes: int | None = None
    """Size of the version that the target rejected, or None for other failures."""

    is_hidden: bool = False
    """True if a version that the target retains hides the source's current one there."""

    is_gap: bool = False
    """True if the source may have deleted the copy's original, but has no tombstone."""

    damage: Damage | None = None

    @property
    def is_damaged(self) -> bool:
        """True if the source cannot read the current version."""
        return self.damage is not None and self.damage.is_current


def merge_mismatches(first: Mismatch | None, second: Mismatch) -> Mismatch:
    """Merge the mismatches of two versions of a file. Unresolved ones take precedence."""
    if first is None:
        return second

    def precedence(mismatch: Mismatch) -> tuple[bool, ...]:
        is_unresolved = not mismatch.is_repaired and mismatch.difference != "kept"
        return (
            mismatch.difference == "failed",
            mismatch.is_damaged,
            mismatch.damage is None,
            mismatch.is_held,
            is_unresolved,
            mismatch.is_repaired,
        )

    return max(first, second, key=precedence)._replace(
        is_due=first.is_due or second.is_due,
        is_gap=first.is_gap or second.is_gap,
        risk=max(first.risk, second.risk),
        copies_at_risk=first.copies_at_risk + second.copies_at_risk,
    )


def mismatch_from_ruling(
    ruling: Ruling, risk: Risk, copy: TargetCopy, difference: Difference = "different"
) -> Mismatch:
    """Convert a decision of `OverwriteGuard` to a `Mismatch`."""
    difference = "newer" if risk == "lost" and difference != "extra" else difference
    return Mismatch(
        "kept" if ruling == "kept" else difference,
        is_due=ruling == "go",
        is_held=ruling == "hold",
        is_gap=ruling == "gap",
        risk=risk,
        copies_at_risk=(copy,) if risk else (),
    )


def mark_hidden(mismatch: Mismatch) -> Mismatch:
    """Turn a retained version into a difference, because clients of the target get it."""
    reason = "The target serves a version that the source does not have."
    return mismatch._replace(difference="different", reason=reason, is_hidden=True)


def is_outage(error: DynamoError, size: int) -> bool:
    """Return True if an error affects the whole target rather than one file.

    A target too full for a large file may still accept small files and deletes.
    """
    is_full = isinstance(error, StoreRefused) and (
        error.status == 507 or "QuotaExceeded" in error.store_code
    )
    is_down = isinstance(error, DeliveryFailed) and error.is_down
    return is_down and not (is_full and size > SMALL_BYTES)


def mismatch_from_damage(version_id: str, size: int, *, is_current: bool) -> Mismatch:
    """Describe a version whose content the source cannot read."""
    if is_current:
        version = "" if version_id == NULL else f" (version {version_id})"
        reason = (
            f"The source cannot read this file{version}. If it was renamed, the target may have "
            "the last copy under the old name. Save that copy, and then upload or delete the file."
        )
    else:
        reason = (
            f"The source cannot read the old version {version_id} of this file. If it cannot be "
            f"recovered, erase it with `dynamo rm --version {version_id} BUCKET/FILE`."
        )
    # An old version counts as rejected, so that no delete waits for it.
    refused_bytes = None if is_current else size
    damage = Damage(version_id, is_current)
    return Mismatch("failed", reason=reason, refused_bytes=refused_bytes, damage=damage)


def mismatch_from_error(error: DynamoError, size: int) -> Mismatch:
    is_refusal = isinstance(error, DeliveryFailed)
    return Mismatch("failed", reason=str(error), refused_bytes=size if is_refusal else None)
