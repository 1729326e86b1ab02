"""Compares a bucket with its mirror file by file, one page at a time, and mends what differs."""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from dynamo.coordinator.coordinator import STRICT
from dynamo.core.versions.file_versions import NULL, versioning_of
from dynamo.core.versions.names import check_key
from dynamo.delivery.copying.copier import Copier
from dynamo.delivery.copying.originals import Mismatch, Wanted
from dynamo.delivery.copying.remote_bucket import PAGE
from dynamo.errors import BadRequest


class Verified(NamedTuple):
    """The result for one page of files."""

    files: int
    mismatches: dict[str, Mismatch]
    next: str | None
    """The name behind which the next page begins, None if this is the last."""


async def verify_page(copier: Copier, after: str, *, repairs: bool) -> Verified:
    """Compare the next files behind the name `after` that either side has."""
    abilities, prefix = await copier.find_abilities(), copier.mirror.prefix
    with_versions = abilities.has_versions and bool(versioning_of(copier.bucket.properties))
    there, has_more = await copier.target.list_page(
        prefix, (after, ""), with_versions=with_versions
    )
    here = await copier.coordinator.list_versions(
        copier.bucket.name,
        prefix=prefix,
        delimiter="",
        start_after=(after, ""),
        limit=PAGE,
        options=STRICT,
    )
    ids: dict[str, set[str]] = defaultdict(set, {each.key: set() for each in here.versions})
    for copy in there:
        if copy.key > after and copy.key.startswith(prefix) and _is_name(copy.key):
            ids[copy.key].add(copy.id or NULL)
    # Both listings are complete only up to the lower of their ends.
    ends = [here.next[0]] if here.next else []
    ends += [there[-1].key] if has_more and there[-1].key > after else []
    last = min(ends, default=None)
    keys = sorted(key for key in ids if last is None or key <= last)
    files = [Wanted(key, ids_there=frozenset(ids[key])) for key in keys]
    return Verified(len(files), await copier.copy(files, "repair" if repairs else "compare"), last)


def _is_name(key: str) -> bool:
    """Return True if a file of this store can have this name."""
    try:
        return bool(check_key(key))
    except BadRequest:
        return False
