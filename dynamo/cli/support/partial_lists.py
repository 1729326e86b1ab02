"""Tells whether a node has left entries out of a list, because the client may not see them."""

import click

from dynamo.client.node_client import NodeAnswer, NodeClient


def is_partial(client: NodeClient, path: str, response: NodeAnswer) -> bool:
    """Return True unless `response`, the list at `path`, is known to be complete."""
    if (is_marked := response.json().get("partial")) is not None:
        return bool(is_marked)
    # An older node does not say so. It filters the list for any key, unless access is open.
    return client.prefers_key(path) and (
        client.request("GET", "/v1/access").json()["access"] != "open"
    )


def note_partial_buckets() -> None:
    click.echo(
        "This list is partial: it has only the buckets that your key may see. An observer's key "
        "sees all, and so does the admin token without a key.",
        err=True,
    )
