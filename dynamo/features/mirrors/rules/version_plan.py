"""The plan that brings the versions of a file into a store that gives them ids of its own.

Such a store can only add a version on top, or delete one. Each copy has a *label* in its metadata
that names its original. Delete markers have no metadata, so one is as good as another.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

MARKER = "marker"
"""Stands for the label of a delete marker."""

FOREIGN = ""
"""Stands for the label of a version that has to stay, such as one that no mirror has made."""

EXPIRY_MIN_MS = 86_400_000
"""The age before which no lifecycle rule of the other store can end a version."""


class VersionPlan(NamedTuple):
    """The steps that make the other store's history of a file like this one's."""

    added: list[str]
    """The labels of the versions to add, in this order."""

    removed: list[int]
    """The positions of the versions there to delete afterwards."""


def fit_markers(here: Sequence[str], there: Sequence[str], *, has_tried: bool) -> list[str]:
    """Return `here` without the delete markers that the other store has not kept.

    Some stores keep no marker that hides nothing: one below all versions, or on top of another.
    `has_tried` is True if they have also been sent those that lie on top.
    """
    runs_there, fitted = dict(_runs(there)), list[str]()
    for at, (above, count) in enumerate(_runs(here)):
        kept = runs_there.get(above) if above is not None or has_tried else None
        fitted += [MARKER] * (count if kept is None else min(count, max(kept, at > 0)))
        fitted += [] if above is None else [above]
    return fitted


def _runs(labels: Sequence[str]) -> Iterator[tuple[str | None, int]]:
    """Yield each label and the number of markers directly below it. None stands for the top."""
    count = 0
    for label in (*labels, None):
        if label == MARKER:
            count += 1
        else:
            yield label, count
            count = 0


def plan_versions(
    here: Sequence[str], there: Sequence[str], *, copies_deletes: bool, fills_past: bool = False
) -> VersionPlan:
    """Return the plan for two lists of labels, each with the oldest version first.

    Unless `fills_past`, versions older than all copies are left out, because the other store may
    let old versions expire.
    """
    wanted = [label for label in here if copies_deletes or label != MARKER]
    if not fills_past:
        copied = set(there) - {MARKER}
        oldest = next((at for at, label in enumerate(wanted) if label in copied), 0)
        # Delete markers below the oldest copy stay, as far as they are still there.
        below = there[: there.index(wanted[oldest])].count(MARKER) if oldest else 0
        wanted = [MARKER] * min(below, wanted[:oldest].count(MARKER)) + wanted[oldest:]
    if copies_deletes and not wanted and FOREIGN in there:
        wanted = [MARKER]
    # The current version has to lie above all that stays there.
    stays = [at for at, label in enumerate(there) if label == FOREIGN or not copies_deletes]
    top = stays[-1] - (there[stays[-1]] != FOREIGN) if stays else -1
    kept: list[int] = []
    for at, label in enumerate(there):
        is_next = len(kept) < len(wanted) and label == wanted[len(kept)]
        if is_next and (at > top or len(kept) < len(wanted) - 1):
            kept.append(at)
    others = sorted(set(range(len(there))) - {*kept, *stays})
    return VersionPlan(wanted[len(kept) :], others)
