"""Shows the deleted buckets that can be restored, for `dynamo bucket` and `dynamo status`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dynamo.client.node_client import NodeClient
from dynamo.client.terminal import print_table, print_text
from dynamo.text.phrases import moment, number, size

PATH = "/v1/deleted-buckets"
ROWS_MAX = 5


def ask_deleted(client: NodeClient, name: str | None = None) -> list[Any]:
    """Return the deleted buckets. An older release has none, and only admins can see them."""
    answer = client.ask("GET", PATH, accept=(401, 403, 404, 503))
    found = answer.json()["buckets"] if answer.status == 200 else []
    return [each for each in found if name in (None, each["name"])]


def print_deleted(buckets: Sequence[Any], now: float, *, everything: bool = True) -> None:
    """Print a table of deleted buckets, if there are any."""
    if not buckets:
        return
    rows = [
        (
            each["name"],
            str(each["id"]),
            number(each["objects"]),
            size(each["bytes"]),
            moment(each["deleted"], now),
            moment(each["expires"], now),
        )
        for each in buckets[: None if everything else ROWS_MAX]
    ]
    head = ("DELETED BUCKET", "ID", "FILES", "SIZE", "DELETED", "KEPT UNTIL")
    print_table(head, rows, right="ID FILES SIZE")
    if len(rows) < len(buckets):
        total = size(sum(each["bytes"] or 0 for each in buckets))
        print_text(f"`dynamo bucket ls --deleted` lists all {len(buckets)}, which hold {total}.")
    print_text("`dynamo bucket undelete NAME` restores one, `dynamo bucket purge NAME` frees it.")
