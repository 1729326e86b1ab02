"""Finds the URL at which clients on this machine reach the S3 API.

A node knows only the address that it advertises. Behind a published port, a tunnel or NAT, that may
lead nowhere from here, so the likely addresses are tried.
"""

from collections.abc import Collection
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import NamedTuple
from urllib.parse import urlsplit

from dynamo import api
from dynamo.api.cluster import ClusterJson
from dynamo.cli.support.balancer_address import guess_balancer_s3_url
from dynamo.cli.support.session import Session
from dynamo.cli.support.terminal import print_message
from dynamo.client.calls import NodeAnswer
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.node_list import display_url
from dynamo.kernel.hosts import host_of

PROBE_TIMEOUT_S = 3.0
PROBE_PATH = "/minio/health/live"
"""The S3 port answers this without credentials, and names its node in NODE_HEADER."""

NODE_HEADER = "X-Amz-Id-2"
PORTS = range(1, 65536)


class AdvertisedEndpoint(NamedTuple):
    """The addresses that a node advertises, as HOST:PORT."""

    s3: str
    api: str
    node_names: Collection[str] = ()
    """The names of the cluster's nodes, which only the admin token reveals."""


def discover_endpoint(client: NodeClient) -> tuple[NodeAnswer, AdvertisedEndpoint]:
    """Ask a node for an S3 endpoint. Return its response too. Raise `Failure`."""
    try:
        response = client.fetch_cluster()
        return response, _choose_member(response.value)
    except Failure as failure:
        if failure.exit_code != EXIT_DENIED:
            raise
        # Without the admin token, `/v1/access` still reports this node's endpoint.
        access = client.call(api.access.get_access())
        access_info = access.value
        if access_info.client == "nobody":
            raise
    if not access_info.s3:
        raise Failure(
            t"{display_url(client.nodes.current_url)} does not serve S3. Name another with --node."
        )
    return access, AdvertisedEndpoint(access_info.s3, (access_info.nodes or [""])[0])


def _choose_member(cluster: ClusterJson) -> AdvertisedEndpoint:
    """Return the endpoint of the queried node, or else of another live member."""
    s3_members = [
        member
        for member in cluster.members
        if member.s3 and member.liveness in ("alive", "suspect")
    ]
    if not s3_members:
        raise Failure(
            "No node serves S3. Add `s3: 127.0.0.1:9001` or another address to the section "
            "`listen` of their configurations, and restart them."
        )
    member = min(s3_members, key=lambda member: member.name != cluster.node)
    names = {member.name for member in cluster.members}
    return AdvertisedEndpoint(member.s3 or "", member.api, names)


def choose_url(session: Session, endpoint: AdvertisedEndpoint) -> str:
    """Return the first likely URL at which the cluster answers, or else the advertised one."""
    advertised_url, *forwarded_urls = _list_likely_urls(session.nodes.current_url, endpoint)
    node_names = endpoint.node_names or [
        session.client().call(api.cluster.check_health()).value.node or ""
    ]
    # Behind a load balancer any node may answer, and the certificate vouches for it.
    is_verified = advertised_url.startswith("https:")
    balancer_url = guess_balancer_s3_url(session.nodes.current_url, [endpoint.api])
    for url in filter(None, (balancer_url, advertised_url, *forwarded_urls)):
        node_name = _fetch_node_name(session, url)
        if node_name and (is_verified or node_name in node_names):
            if url != advertised_url:
                print_message(
                    t"These settings use {url}, which works from this machine. For clients in the "
                    t"nodes' own network, add --s3 {advertised_url}"
                )
            return url
    problem = "is unreachable from here, or " + (
        "its certificate does not cover that address" if is_verified else "belongs to another store"
    )
    print_message(
        t"{advertised_url} {problem:lines}. If clients use another address, such as a "
        t"published port or a load balancer's, give it with --s3."
    )
    return advertised_url


def _list_likely_urls(node_url: str, endpoint: AdvertisedEndpoint) -> list[str]:
    """Return the advertised URL, and then URLs with the host of `node_url`.

    If the API's port 8001 is published as 8002, the S3 port 9001 is probably published as 9002.
    """
    node = urlsplit(node_url)
    default_port = 443 if node.scheme == "https" else 80
    host = node.netloc.removesuffix(f":{node.port}")
    s3_port = urlsplit(f"//{endpoint.s3}").port or default_port
    api_port = node.port or default_port
    shift = api_port - (urlsplit(f"//{endpoint.api}").port or api_port)
    addresses = [f"{host}:{port}" for port in (s3_port + shift, s3_port) if port in PORTS]
    return [f"{node.scheme}://{address}" for address in dict.fromkeys((endpoint.s3, *addresses))]


def _fetch_node_name(session: Session, url: str) -> str:
    """Return the name of the node that serves S3 at a URL, or "".

    No credential is sent, because another program may have that port.
    """
    scheme, _, address = url.partition("://")
    try:
        connection = (
            HTTPSConnection(address, timeout=PROBE_TIMEOUT_S, context=session.login.tls_context())
            if scheme == "https"
            else HTTPConnection(address, timeout=PROBE_TIMEOUT_S)
        )
        with closing(connection):
            connection.request("GET", PROBE_PATH)
            return host_of(connection.getresponse().getheader(NODE_HEADER, ""))
    except OSError, HTTPException, UnicodeError:
        return ""
