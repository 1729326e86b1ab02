"""Tells whether a node has left entries out of a list, because the client may not see them."""

import click
from msgspec import UNSET

from dynamo import api
from dynamo.api.buckets import BucketsJson
from dynamo.client.calls import Answer
from dynamo.client.node_client import NodeClient
lazy from dynamo.api.mirrors import MirrorsJson


def is_partial(client: NodeClient, answer: Answer[BucketsJson | MirrorsJson]) -> bool:
    """Return True unless a list is known to be complete."""
    if answer.value.partial is not UNSET:
        return answer.value.partial
    # An older node does not say so. It filters the list for any key, unless access is open.
    return client.prefers_key(answer.route.path) and (
        client.call(api.access.get_access()).value.access != "open"
    )


def note_partial_buckets() -> None:
    click.echo(
        "This list is partial: it has only the buckets that your key may see. An observer's key "
        "sees all, and so does the admin token without a key.",
        err=True,
    )
