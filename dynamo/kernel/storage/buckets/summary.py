"""Derives from a full scan what the index would tell, for a store that has none."""

from collections.abc import Iterable
from typing import NamedTuple

from dynamo.kernel.merkle import MASK
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.buckets.digests import digest_state
from dynamo.kernel.storage.buckets.index import has_records, list_purged_ids
from dynamo.kernel.storage.disk.engine import View


class TableSummary(NamedTuple):
    digest: int
    """The sum of the digests of all states."""

    purged_names: dict[bytes, str]
    """The names of the purged buckets, by bucket id."""

    uncleaned_ids: list[bytes]
    """Those that have records on this node."""


def summarize_table(states: Iterable[Bucket], view: View) -> TableSummary:
    digest = 0
    purged_names = {}
    for state in states:
        digest += digest_state(state)
        for bucket_id in list_purged_ids(Bucket(state.name), state):
            purged_names[bucket_id] = state.name
    uncleaned_ids = [bucket_id for bucket_id in purged_names if has_records(view, bucket_id)]
    return TableSummary(digest & MASK, purged_names, uncleaned_ids)
