"""Plans how to replicate a version history to an S3 target that assigns its own version ids.

Such a target can only append or delete versions. A *label* in each copy's metadata identifies its
source version. Delete markers have no metadata, so they are interchangeable.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

MARKER = "marker"
"""Represents a delete marker in a list of source version ids."""

FOREIGN = ""
"""Placeholder source id for a target version that must be retained, such as another client's."""

EXPIRY_MIN_MS = 86_400_000
"""Minimum age at which the target's lifecycle rules can expire a version."""


class VersionPlan(NamedTuple):
    """The changes that make the target's version history match the source's."""

    added: list[str]
    """Ids of the source versions to append to the target, in order."""

    removed: list[int]
    """Indexes of the target versions to delete afterwards."""


def fit_markers(source: Sequence[str], target: Sequence[str], *, has_tried: bool) -> list[str]:
    """Return the source history without the delete markers that the target has dropped.

    Some providers drop markers that precede all versions or follow another marker. `has_tried` is
    True once the trailing markers have been sent.
    """
    target_runs = dict(_runs(target))
    fitted = list[str]()
    for at, (above, count) in enumerate(_runs(source)):
        kept = target_runs.get(above) if above is not None or has_tried else None
        fitted += [MARKER] * (count if kept is None else min(count, max(kept, at > 0)))
        fitted += [] if above is None else [above]
    return fitted


def _runs(labels: Sequence[str]) -> Iterator[tuple[str | None, int]]:
    """Yield (version id, number of delete markers just before it). Trailing markers get None."""
    count = 0
    for label in (*labels, None):
        if label == MARKER:
            count += 1
        else:
            yield label, count
            count = 0


def plan_versions(
    source: Sequence[str], target: Sequence[str], *, copies_deletes: bool, fills_past: bool = False
) -> VersionPlan:
    """Plan the changes from the source (`source`) and target (`target`) labels, both oldest first.

    Versions older than the target's oldest are skipped unless `fills_past`, because its lifecycle
    rules may have expired them.
    """
    wanted = [label for label in source if copies_deletes or label != MARKER]
    if not fills_past:
        copied = set(target) - {MARKER}
        oldest = next((at for at, label in enumerate(wanted) if label in copied), 0)
        # Keep existing delete markers that precede the oldest copy.
        below = target[: target.index(wanted[oldest])].count(MARKER) if oldest else 0
        wanted = [MARKER] * min(below, wanted[:oldest].count(MARKER)) + wanted[oldest:]
    if copies_deletes and not wanted and FOREIGN in target:
        wanted = [MARKER]
    # The current version must come after every version that the target keeps.
    stays = [at for at, label in enumerate(target) if label == FOREIGN or not copies_deletes]
    top = stays[-1] - (target[stays[-1]] != FOREIGN) if stays else -1
    kept: list[int] = []
    for at, label in enumerate(target):
        is_next = len(kept) < len(wanted) and label == wanted[len(kept)]
        if is_next and (at > top or len(kept) < len(wanted) - 1):
            kept.append(at)
    others = sorted(set(range(len(target))) - {*kept, *stays})
    return VersionPlan(wanted[len(kept) :], others)
