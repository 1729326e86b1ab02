"""Finds and describes access keys for the subcommands of `dynamo key`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import click

from dynamo.client.failure import NOT_THERE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import names, printable

Json = Mapping[str, Any]

ALL = "*"
"""Wildcard for all buckets, unless a bucket is literally named `*`."""


def fetch_keys(client: NodeClient) -> list[Json]:
    keys: list[Json] = client.ask("GET", "/v1/keys").json()["keys"]
    return keys


def find_key(client: NodeClient, text: str) -> Json:
    """Return the key with this name or id. Raise `Failure` unless there is exactly one."""
    keys = fetch_keys(client)
    found = [key for key in keys if text == key["id"]] or [k for k in keys if text == k["name"]]
    if not found:
        raise Failure(f"There is no key {printable(text)}.", NOT_THERE)
    if len(found) > 1:
        ids = names([key["id"] for key in found])
        raise Failure(f"Several keys have the name {printable(text)}: {ids}. Give the id of one.")
    return found[0]


def describe_grants(key: Json) -> Iterable[str]:
    """Yield a short description of each grant of a key."""
    for right in key.get("in_all_buckets", ()):
        yield f"{right['right']} {ALL}/{right['prefix'] or ''}"
    for right in key["rights"]:
        yield f"{right['right']} {right['bucket']}/{right['prefix'] or ''}"
    if key["create_buckets"]:
        yield "create buckets"


def warn_if_open(client: NodeClient) -> None:
    if client.ask("GET", "/v1/access").json()["access"] == "open":
        click.echo("Warning: Policies have no effect until you set `access: keys`.", err=True)
