"""Compares a bucket with its mirror file by file, one page at a time, and mends what differs."""

from __future__ import annotations

from typing import Literal, NamedTuple

import attrs

from dynamo.features.mirrors.paired_listing import read_page
from dynamo.features.mirrors.read_copies import ContentCheck
from dynamo.features.mirrors.replicator import Copier
from dynamo.features.mirrors.source_bucket import Mismatch, Originals, Task

Depth = Literal["listing", "headers", "content"]
"""The things that are compared. Each includes those before it."""

_UNNAMABLE = Mismatch("extra", reason="No file here can have this name. Delete it there.")


class Verified(NamedTuple):
    """The result for one page of files."""

    files: int
    mismatches: dict[str, Mismatch]

    unread: int
    """Versions whose contents were to be compared, but are encrypted under keys of clients."""

    next: str | None
    """The name behind which the next page begins, None if this is the last."""


async def verify_page(copier: Copier, after: str, depth: Depth, *, repairs: bool) -> Verified:
    """Compare the next files behind the name `after` that either side has."""
    page = await read_page(copier, after)
    caution = await copier.make_caution(await copier.memory.load_findings())
    caution = attrs.evolve(caution, is_repair=repairs)
    is_quick = depth == "listing" and not repairs
    files = [
        sides.wanted(key, is_missed=True)
        for key, sides in page.files.items()
        if depth != "listing" or sides.is_doubtful(caution, copier.target.wall_ms())
    ]
    contents = ContentCheck(Originals(copier.coordinator, copier.bucket), copier.target)
    task: Task = "repair" if repairs else "audit" if is_quick else "compare"
    found = await copier.copy(files, task, caution, contents if depth == "content" else None)
    found |= dict.fromkeys(page.unnamable, _UNNAMABLE)
    return Verified(len(page.files) + len(page.unnamable), found, contents.unread, page.next)
