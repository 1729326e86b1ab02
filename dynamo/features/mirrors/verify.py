"""Compares a bucket with its mirror target page by page, and optionally repairs the target.

A repair makes two passes. The first only copies, so that the target has the new name of a renamed
file before the second deletes the old one. If the source cannot read a file, the second deletes
nothing either.
"""

from typing import NamedTuple

import attrs

from dynamo.api.mirrors import Depth
from dynamo.features.deliveries.rules.delete_order import DeletePermits
from dynamo.features.mirrors.mismatches import Mismatch, merge_mismatches
from dynamo.features.mirrors.paired_listing import PairedListingPage, read_paired_page
from dynamo.features.mirrors.read_copies import ContentComparer
from dynamo.features.mirrors.replicator import Replicator
from dynamo.features.mirrors.rules.last_copies import OverwriteGuard
from dynamo.features.mirrors.source_bucket import SourceBucketReader, SyncTask
from dynamo.kernel.model.names import check_prefix

_COPYING = "\0copying "
"""Marks the cursors of a repair's first pass. No key contains a NUL."""

_DAMAGED = "\0damaged "
"""Begins the cursors of a repair that has found a file that the source cannot read."""

_INVALID_KEY = Mismatch(
    "extra", reason="This name is invalid on the source. Delete it on the target."
)


class VerificationPage(NamedTuple):
    files: int
    mismatches: dict[str, Mismatch]

    unread: int
    """Number of SSE-C versions, whose content could not be compared."""

    next: str | None
    """The cursor of the next page, or None on the last page."""


async def verify_page(
    replicator: Replicator, after: str, depth: Depth, *, repairs: bool
) -> VerificationPage:
    """Compare the next page of source and target files. Raise `BadRequest` for a bad cursor."""
    damage_mark = _DAMAGED if repairs and after.startswith(_DAMAGED) else ""
    after = after.removeprefix(damage_mark)
    is_copying = repairs and (not after or after.startswith(_COPYING))
    after = check_prefix(after.removeprefix(_COPYING) if is_copying else after)
    page = await read_paired_page(replicator, after)
    guard = await replicator.make_overwrite_guard(await replicator.state_store.load_findings())
    guard = attrs.evolve(guard, is_repair=repairs)
    copied: dict[str, Mismatch] = {}
    if is_copying:
        copied = await _copy_files(replicator, page, guard)
        if any(mismatch.is_damaged for mismatch in copied.values()):
            damage_mark = _DAMAGED
        copied = {key: mismatch for key, mismatch in copied.items() if mismatch.is_repaired}
        if page.next is not None:
            return VerificationPage(0, copied, 0, damage_mark + _COPYING + page.next)
        page = await read_paired_page(replicator, "")
    is_quick = depth == "listing" and not repairs
    permits = DeletePermits() if damage_mark else None
    files = [
        attrs.evolve(pair.make_file(key), permits=permits)
        for key, pair in page.files.items()
        if depth != "listing" or pair.may_differ(guard, replicator.target.wall_ms())
    ]
    comparer = ContentComparer(
        SourceBucketReader(replicator.coordinator, replicator.bucket), replicator.target
    )
    task: SyncTask = "repair" if repairs else "audit" if is_quick else "compare"
    mismatches = await replicator.sync_files(
        files, task, guard, comparer if depth == "content" else None
    )
    for key, repair in copied.items():
        mismatches[key] = merge_mismatches(mismatches.get(key), repair)
    mismatches |= dict.fromkeys(page.invalid_keys, _INVALID_KEY)
    cursor = None if page.next is None else damage_mark + page.next
    file_count = len(page.files) + len(page.invalid_keys)
    return VerificationPage(file_count, mismatches, comparer.unread, cursor)


async def _copy_files(
    replicator: Replicator, page: PairedListingPage, guard: OverwriteGuard
) -> dict[str, Mismatch]:
    """Send what the target lacks of a page, and return the differences. Delete nothing."""
    permits = DeletePermits()
    files = [
        attrs.evolve(pair.make_file(key), permits=permits)
        for key, pair in page.files.items()
        if pair.source_versions and pair.may_differ(guard, replicator.target.wall_ms())
    ]
    return await replicator.sync_files(files, "repair", guard)
