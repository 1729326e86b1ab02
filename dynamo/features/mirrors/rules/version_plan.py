"""Plans how to replicate a version history to an S3 target that assigns its own version ids.

Such a target can only append or delete versions. A *label* in each copy's metadata identifies its
source version. Delete markers have no metadata, so they are interchangeable.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

MARKER = "marker"
"""Represents a delete marker in a list of source version ids."""

FOREIGN = ""
"""Placeholder id for a target version that must be retained: another client's, or history."""

EXPIRY_MIN_MS = 86_400_000
"""Minimum age at which the target's lifecycle rules can expire a version."""


class VersionSyncPlan(NamedTuple):
    """The changes that make the target's version history match the source's."""

    added: list[str]
    """Ids of the source versions to append to the target, in order."""

    removed: list[int]
    """Indexes of the target versions to delete afterwards."""

    def without_deletes(self) -> VersionSyncPlan:
        """Return the part of the plan that ends with its last upload."""
        ends = [index + 1 for index, label in enumerate(self.added) if label != MARKER]
        return VersionSyncPlan(self.added[: max(ends, default=0)], [])


def omit_dropped_markers(
    source: Sequence[str], target: Sequence[str], *, has_tried: bool
) -> list[str]:
    """Return the source history without the delete markers that the target has dropped.

    Some providers drop markers that precede all versions or follow another marker. `has_tried` is
    True once the trailing markers have been sent.
    """
    target_runs = dict(_marker_runs(target))
    history = list[str]()
    for index, (version_id, count) in enumerate(_marker_runs(source)):
        target_count = target_runs.get(version_id) if version_id is not None or has_tried else None
        history += [MARKER] * (
            count if target_count is None else min(count, max(target_count, index > 0))
        )
        history += [] if version_id is None else [version_id]
    return history


def _marker_runs(labels: Sequence[str]) -> Iterator[tuple[str | None, int]]:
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
) -> VersionSyncPlan:
    """Plan the changes from the `source` and `target` labels, both oldest first.

    Versions older than the target's oldest are skipped unless `fills_past`, because its lifecycle
    rules may have expired them.
    """
    desired_labels = [label for label in source if copies_deletes or label != MARKER]
    if not fills_past:
        copied_labels = set(target) - {MARKER}
        oldest_index = next(
            (index for index, label in enumerate(desired_labels) if label in copied_labels), 0
        )
        # Keep existing delete markers that precede the oldest copy.
        marker_count = (
            target[: target.index(desired_labels[oldest_index])].count(MARKER)
            if oldest_index
            else 0
        )
        desired_labels = [MARKER] * min(
            marker_count, desired_labels[:oldest_index].count(MARKER)
        ) + desired_labels[oldest_index:]
    if copies_deletes and not desired_labels and FOREIGN in target:
        desired_labels = [MARKER]
    # The current version must come after every version that the target keeps.
    fixed_indexes = [
        index for index, label in enumerate(target) if label == FOREIGN or not copies_deletes
    ]
    last_fixed = fixed_indexes[-1] - (target[fixed_indexes[-1]] != FOREIGN) if fixed_indexes else -1
    matches: list[int] = []
    for index, label in enumerate(target):
        is_next = len(matches) < len(desired_labels) and label == desired_labels[len(matches)]
        if is_next and (index > last_fixed or len(matches) < len(desired_labels) - 1):
            matches.append(index)
    surplus_indexes = sorted(set(range(len(target))) - {*matches, *fixed_indexes})
    return VersionSyncPlan(desired_labels[len(matches) :], surplus_indexes)
