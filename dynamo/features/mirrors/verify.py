"""Compares a bucket with its mirror target page by page, and optionally repairs the target."""

from __future__ import annotations

from typing import Literal, NamedTuple

import attrs

from dynamo.features.mirrors.mismatches import Mismatch
from dynamo.features.mirrors.paired_listing import read_paired_page
from dynamo.features.mirrors.read_copies import ContentComparer
from dynamo.features.mirrors.replicator import Replicator
from dynamo.features.mirrors.source_bucket import SourceBucketReader, SyncTask

Depth = Literal["listing", "headers", "content"]
"""Verification depth. Each level includes the previous ones."""

_INVALID_KEY = Mismatch(
    "extra", reason="This name is invalid on the source. Delete it on the target."
)


class VerificationPage(NamedTuple):
    files: int
    mismatches: dict[str, Mismatch]

    unread: int
    """Number of SSE-C versions, whose content could not be compared."""

    next: str | None
    """The key after which the next page starts, or None on the last page."""


async def verify_page(
    replicator: Replicator, after: str, depth: Depth, *, repairs: bool
) -> VerificationPage:
    """Compare the next page of source and target files after the key `after`."""
    page = await read_paired_page(replicator, after)
    guard = await replicator.make_overwrite_guard(await replicator.state_store.load_findings())
    guard = attrs.evolve(guard, is_repair=repairs)
    is_quick = depth == "listing" and not repairs
    files = [
        pair.make_file(key, is_missed=True)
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
    mismatches |= dict.fromkeys(page.invalid_keys, _INVALID_KEY)
    return VerificationPage(
        len(page.files) + len(page.invalid_keys), mismatches, comparer.unread, page.next
    )
