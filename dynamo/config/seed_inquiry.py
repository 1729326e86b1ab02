"""Questions that a new node asks its seeds before it starts.

A new node does not start a cluster that strangers can use. But it may join one that runs already,
such as one from a release that made no secrets.
"""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from typing import TypeVar

import attrs

from dynamo.kernel.settings import Address
from dynamo.kernel.wire.member_certificates import certified_name

PATIENCE_S = 3.0
SEEDS_MAX = 16
ANSWER_BYTES_MAX = 1024 * 1024

T = TypeVar("T")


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
    told = _ask_each(seeds, lambda seed: _ask(seed, cluster_name))
    return max(told, key=attrs.astuple, default=SeedNews())


def open_cluster_name(seeds: Iterable[Address]) -> str | None:
    """Return the name of the seeds' cluster if one of them tells it without a secret."""
    return next(filter(None, _ask_each(seeds, lambda seed: _told(seed, "cluster_name"))), None)


def has_seed_named(seeds: Iterable[Address], name: str) -> bool:
    """Return True if a seed claims to be the node of this name. Nothing proves the claim."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    mark = certified_name(name).encode()

    def ask(seed: Address) -> bool:
        return mark in _certificate(seed, context) or _told(seed, "name") == name

    return any(_ask_each(seeds, ask))


def _told(seed: Address, field: str) -> str | None:
    """Return a field of what a member without a secret says about itself."""
    status, body = _get(seed, "/peer/hello")
    try:
        return str(json.loads(body)[field]) if status == 200 else None
    except (ValueError, KeyError, TypeError):
        return None


def is_certified_by(seeds: Iterable[Address], authority: bytes) -> bool:
    """Return True if a seed shows a certificate of this authority, which is in PEM."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # A member's certificate has its name, and no address.
    context.load_verify_locations(cadata=authority.decode())
    return any(_ask_each(seeds, lambda seed: _certificate(seed, context)))


def _certificate(seed: Address, context: ssl.SSLContext) -> bytes:
    """Return the certificate of a seed in DER, or b"" if it has none that `context` accepts."""
    try:
        with socket.create_connection(seed, PATIENCE_S) as plain, context.wrap_socket(plain) as tls:
            return tls.getpeercert(binary_form=True) or b""
    except (OSError, UnicodeError):
        return b""


def _ask_each(seeds: Iterable[Address], ask: Callable[[Address], T]) -> list[T]:
    with ThreadPoolExecutor(SEEDS_MAX) as threads:
        return list(threads.map(ask, list(seeds)[:SEEDS_MAX]))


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
