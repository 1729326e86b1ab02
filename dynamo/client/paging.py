"""Cursor-based pagination, shared by the client and all subcommands."""

from collections.abc import Callable, Iterator
from typing import Any

from dynamo.client.node_client import NodeAnswer, NodeClient


def paginate(
    fetch: Callable[[dict[str, str]], NodeAnswer],
    *,
    parameter: str = "start_after",
    field: str = "next",
) -> Iterator[NodeAnswer]:
    """Lazily yield responses until one has no cursor in `field`. Empty pages may have one.

    `fetch` must add its argument to the request: {} at first, and then `{parameter: cursor}`.
    """
    position: dict[str, str] = {}
    while True:
        response = fetch(position)
        yield response
        if (cursor := response.json().get(field)) is None:
            return
        position = {parameter: cursor}


def list_entries(
    client: NodeClient, url: str, field: str, **query: str
) -> Iterator[dict[str, Any]]:
    """Lazily yield the entries in `field` of each page of a listing."""
    for response in paginate(lambda position: client.request("GET", url, query | position)):
        yield from response.json()[field]
