"""Questions that a new node asks its seeds before it starts.

A new node does not start a cluster that strangers can use. But it may join one that runs already,
such as one from a release that made no secrets.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException

import attrs

from dynamo.config.schema import Address

PATIENCE_S = 3.0
SEEDS_MAX = 16
ANSWER_BYTES_MAX = 1024 * 1024


@attrs.frozen
class SeedNews:
    """The state of a cluster, as a stranger sees it."""

    is_running: bool = False
    """True if something answers at the address of a seed."""

    has_no_secret: bool = False
    """True if a member answers without a secret."""

    has_no_keys: bool = False
    """True if that member also serves clients without an access key."""


def ask_seeds(seeds: Iterable[Address], cluster_name: str) -> SeedNews:
    """Return what the seeds tell a stranger. This blocks for a few seconds at most."""
    with ThreadPoolExecutor(SEEDS_MAX) as threads:
        told = list(threads.map(lambda seed: _ask(seed, cluster_name), list(seeds)[:SEEDS_MAX]))
    return max(told, key=attrs.astuple, default=SeedNews())


def serves_everybody(api: Address) -> bool:
    """Return True if the node at this address for clients asks for no access key."""
    return _get(api, "/v1/cluster")[0] == 200


def _ask(seed: Address, cluster_name: str) -> SeedNews:
    status, body = _get(seed, "/peer/hello")
    try:
        member = json.loads(body)
        is_open = status == 200 and member["cluster_name"] == cluster_name
        return SeedNews(True, is_open, is_open and serves_everybody(Address.parse(member["api"])))
    except (ValueError, KeyError, TypeError):
        return SeedNews(is_running=status is not None)


def _get(address: Address, path: str) -> tuple[int | None, bytes]:
    """Return the status and the body of an answer. The status is None if nothing listens, and 0 if
    the answer is no HTTP."""
    connection, status = HTTPConnection(*address, timeout=PATIENCE_S), None
    try:
        connection.connect()
        status = 0
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read(ANSWER_BYTES_MAX)
    except (OSError, HTTPException, UnicodeError):
        return status, b""
    finally:
        connection.close()
