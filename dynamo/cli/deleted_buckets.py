"""Shows the deleted buckets that can be restored, for `dynamo bucket` and `dynamo status`."""

from collections.abc import Sequence

from dynamo import api
from dynamo.api.buckets import DeletedBucketJson
from dynamo.cli.support.terminal import print_table, print_text
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import render_local_time, render_number, render_size

ROWS_MAX = 5


def fetch_deleted(client: NodeClient, name: str | None = None) -> list[DeletedBucketJson]:
    """Return the deleted buckets, which only admins can see."""
    listing = client.fetch_or_none(api.buckets.list_deleted_buckets(), accept=(401, 403, 503))
    buckets = listing.buckets if listing else []
    return [bucket for bucket in buckets if name in (None, bucket.name)]


def print_deleted(
    buckets: Sequence[DeletedBucketJson], now: float, *, everything: bool = True
) -> None:
    """Print a table of deleted buckets, if there are any."""
    if not buckets:
        return
    rows = [
        (
            bucket.name,
            str(bucket.id),
            render_number(bucket.objects),
            render_size(bucket.bytes),
            render_local_time(bucket.deleted, now),
            render_local_time(bucket.expires, now),
        )
        for bucket in buckets[: None if everything else ROWS_MAX]
    ]
    header = ("DELETED BUCKET", "ID", "FILES", "SIZE", "DELETED", "KEPT UNTIL")
    print_table(header, rows, right="ID FILES SIZE")
    if len(rows) < len(buckets):
        total = render_size(sum(bucket.bytes or 0 for bucket in buckets))
        print_text(f"`dynamo bucket ls --deleted` lists all {len(buckets)}, which hold {total}.")
    print_text("`dynamo bucket undelete NAME` restores one, `dynamo bucket purge NAME` frees it.")
