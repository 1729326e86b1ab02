"""Finds and describes access keys for the subcommands of `dynamo key`."""

from collections.abc import Iterable, Sequence

import click

from dynamo import api
from dynamo.api.keys import KeyJson
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import escape_control_chars, render_names
from dynamo.text.redaction import redact_key_id

ALL = "*"
"""Wildcard for all buckets, unless a bucket is literally named `*`."""


def fetch_keys(client: NodeClient) -> list[KeyJson]:
    keys: list[KeyJson] = client.call(api.keys.list_keys()).value.keys
    return keys


def find_key(client: NodeClient, name_or_id: str) -> KeyJson:
    """Return the key with this name or id. Raise `Failure` unless there is exactly one."""
    return select_key(fetch_keys(client), name_or_id)


def select_key(keys: Sequence[KeyJson], name_or_id: str) -> KeyJson:
    """Do what `find_key` does, with keys that were already fetched."""
    matches = [key for key in keys if name_or_id == key.id] or [
        key for key in keys if name_or_id == key.name
    ]
    if not matches:
        name = escape_control_chars(redact_key_id(name_or_id))
        raise Failure(t"There is no key {name}.", EXIT_NOT_FOUND)
    if len(matches) > 1:
        ids = render_names([key.id for key in matches])
        raise Failure(t"Several keys have the name {name_or_id}: {ids}. Give the id of one.")
    return matches[0]


def describe_grants(key: KeyJson) -> Iterable[str]:
    """Yield a short description of each grant of a key."""
    for grant in key.in_all_buckets:
        yield f"{grant.right} {ALL}/{grant.prefix or ''}"
    for right in key.rights:
        yield f"{right.right} {right.bucket}/{right.prefix or ''}"
    if key.create_buckets:
        yield "create buckets"
    if key.observe:
        yield "observe"


def warn_if_open(client: NodeClient) -> None:
    if client.call(api.access.get_access()).value.access == "open":
        click.echo("Warning: Policies have no effect until you set `access: keys`.", err=True)
