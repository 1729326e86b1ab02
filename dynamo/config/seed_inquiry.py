"""Blocking, unauthenticated probes of the seeds, run before a new node starts.

A new node does not bootstrap a cluster with a weak secret, but may join an existing one.
"""

import json
import socket
import ssl
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException

import attrs

from dynamo.kernel.settings import Address
from dynamo.kernel.wire.member_certificates import member_common_name

TIMEOUT_S = 3.0
SEEDS_MAX = 16
RESPONSE_BYTES_MAX = 1024 * 1024


@attrs.frozen
class SeedProbeResult:
    """What an unauthenticated probe reveals about a cluster."""

    is_running: bool = False
    """True if a seed accepts connections."""

    has_no_keys: bool = False
    """True if the running seeds belong to this cluster, and need neither a secret nor a key."""


def probe_seeds(seeds: Iterable[Address], cluster_name: str) -> SeedProbeResult:
    """Probe the seeds. This blocks for a few seconds at most."""
    statuses = _probe_all(seeds, lambda seed: _probe_seed(seed, cluster_name))
    running = [status for status in statuses if status.is_running]
    return min(running, key=attrs.astuple, default=SeedProbeResult())


def probe_cluster_name(seeds: Iterable[Address]) -> str | None:
    """Return the seeds' cluster name, if a seed reveals it without a secret."""
    return next(
        filter(None, _probe_all(seeds, lambda seed: _fetch_hello_field(seed, "cluster_name"))), None
    )


def has_seed_named(seeds: Iterable[Address], name: str) -> bool:
    """Return True if a seed identifies itself by this node name. The identity is not verified."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    subject = member_common_name(name).encode()

    def is_named(seed: Address) -> bool:
        return (
            subject in _fetch_certificate(seed, context) or _fetch_hello_field(seed, "name") == name
        )

    return any(_probe_all(seeds, is_named))


def _fetch_hello_field(seed: Address, field: str) -> str | None:
    """Return a field of a seed's unauthenticated `/peer/hello` response, or None."""
    status, body = _http_get(seed, "/peer/hello")
    try:
        return str(json.loads(body)[field]) if status == 200 else None
    except ValueError, KeyError, TypeError:
        return None


def is_certified_by(seeds: Iterable[Address], authority: bytes) -> bool:
    """Return True if a seed presents a certificate signed by the PEM CA `authority`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # A member's certificate has its name, and no address.
    context.load_verify_locations(cadata=authority.decode())
    return any(_probe_all(seeds, lambda seed: _fetch_certificate(seed, context)))


def _fetch_certificate(seed: Address, context: ssl.SSLContext) -> bytes:
    """Return the certificate of a seed in DER, or b"" if it has none that `context` accepts."""
    try:
        with socket.create_connection(seed, TIMEOUT_S) as tcp, context.wrap_socket(tcp) as tls:
            return tls.getpeercert(binary_form=True) or b""
    except OSError, UnicodeError:
        return b""


def _probe_all[T](seeds: Iterable[Address], probe: Callable[[Address], T]) -> list[T]:
    with ThreadPoolExecutor(SEEDS_MAX) as threads:
        return list(threads.map(probe, list(seeds)[:SEEDS_MAX]))


def _probe_seed(seed: Address, cluster_name: str) -> SeedProbeResult:
    status, body = _http_get(seed, "/peer/hello")
    try:
        member = json.loads(body)
        is_open = status == 200 and member["cluster_name"] == cluster_name
        return SeedProbeResult(
            True, is_open and _http_get(Address.parse(member["api"]), "/v1/cluster")[0] == 200
        )
    except ValueError, KeyError, TypeError:
        return SeedProbeResult(is_running=status is not None)


def _http_get(address: Address, path: str) -> tuple[int | None, bytes]:
    """Return (status, body). The status is None if connecting fails, and 0 for invalid HTTP."""
    connection = HTTPConnection(*address, timeout=TIMEOUT_S)
    status = None
    try:
        connection.connect()
        status = 0
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read(RESPONSE_BYTES_MAX)
    except OSError, HTTPException, UnicodeError:
        return status, b""
    finally:
        connection.close()
