"""Cursor-based pagination, shared by the client and all subcommands."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from dynamo.client.node_client import NodeAnswer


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
