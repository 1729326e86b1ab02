"""Finds the addresses of a cluster's nodes, and whether a balancer must use TLS with them."""

import re
import socket
import ssl
from collections.abc import Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from cryptography import x509

from dynamo.api.cluster import MemberJson
from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from dynamo.client.node_list import display_url, is_loopback, node_url

UNKNOWN_NAME = "NAME-IN-CERTIFICATE"
"""A placeholder for the TLS name, if the certificates have none in common or cannot be read."""

HANDSHAKE_TIMEOUT_S = 3.0
HANDSHAKES_MAX = 32


def find_upstreams(members: Iterable[MemberJson], *, is_https: bool) -> Upstreams:
    """Return the upstreams for the members in `GET /v1/cluster`, including those that are down.

    `is_https` is True if that request used TLS. This does not settle what the balancer needs: a
    node accepts plain HTTP from its own machine, and the request may have gone through a proxy.
    """
    nodes = _list_nodes(members)
    addresses = [node.api for node in nodes]
    if not is_https and all(is_loopback(_split_address(address)[0]) for address in addresses):
        return Upstreams(nodes)
    with ThreadPoolExecutor(HANDSHAKES_MAX) as threads:
        certificates = [
            pem for pem in threads.map(_fetch_certificate, addresses) if pem is not None
        ]
    if not certificates:
        return Upstreams(nodes, UNKNOWN_NAME)
    if not any(certificates):
        return Upstreams(nodes)
    shared_names = set.intersection(*(_read_host_names(pem) for pem in certificates if pem))
    # Generated certificates always cover localhost, so those of future nodes will too.
    name = "localhost" if "localhost" in shared_names else max(shared_names, default=UNKNOWN_NAME)
    return Upstreams(nodes, name.replace("*", "node"))


def resolve_names(names: Collection[str]) -> dict[str, str]:
    """Return an IP address, preferably IPv4, for each host name that resolves."""
    with ThreadPoolExecutor(HANDSHAKES_MAX) as threads:
        addresses = zip(names, threads.map(_resolve_name, names), strict=True)
        return {name: address for name, address in addresses if address}


def _resolve_name(name: str) -> str:
    try:
        family, *_, address = min(socket.getaddrinfo(name, None), key=lambda entry: entry[0])
    except OSError, UnicodeError:
        return ""
    return f"[{address[0]}]" if family == socket.AF_INET6 else str(address[0])


def _list_nodes(members: Iterable[MemberJson]) -> list[Upstream]:
    nodes: dict[str, Upstream] = {}
    for member in sorted(members, key=lambda member: member.name):
        if not member.api:
            continue
        name = re.sub(r"[^A-Za-z0-9._-]", "_", member.name)
        while name in nodes:
            name += "_"
        s3 = display_url(node_url(member.s3)) if member.s3 else ""
        nodes[name] = Upstream(name, display_url(node_url(member.api)), s3)
    return list(nodes.values())


def _split_address(address: str) -> tuple[str, int]:
    parts = urlsplit(f"//{address}")
    return parts.hostname or "", parts.port or 0


def _fetch_certificate(address: str) -> str | None:
    """Return a node's certificate in PEM, "" if it has no TLS, or None if it is unreachable.

    The certificate is not verified. It only suggests the name that the balancer will verify.
    """
    try:
        return ssl.get_server_certificate(_split_address(address), timeout=HANDSHAKE_TIMEOUT_S)
    except ssl.SSLEOFError:
        return None
    except ssl.SSLError:
        return ""
    except OSError:
        return None


def _read_host_names(pem: str) -> set[str]:
    return {
        name
        for extension in x509.load_pem_x509_certificate(pem.encode()).extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value.get_values_for_type(x509.DNSName)
        if re.fullmatch(r"(\*\.)?[A-Za-z0-9._-]+", name)
    }
