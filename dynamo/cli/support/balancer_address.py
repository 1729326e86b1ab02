"""Finds the S3 port of the load balancer through which a command is connected."""

from collections.abc import Iterable
from urllib.parse import urlsplit

from dynamo import api
from dynamo.cli.support.session import Session
from dynamo.client.failure import Failure
from dynamo.client.login import Login
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import NodeClient
from dynamo.client.node_list import NodeList

S3_PORTS = {("https", 443): 9443, ("http", 8080): 9080}
"""The S3 port for each API port, in the files of `dynamo connect nginx` and `haproxy`."""


def guess_balancer_s3_url(api_url: str, node_addresses: Iterable[str]) -> str | None:
    """Return the S3 URL that belongs to `api_url`, if that has the port of a balancer.

    `node_addresses` are the nodes' own API addresses.
    """
    url = urlsplit(api_url)
    api_port = url.port or (443 if url.scheme == "https" else 80)
    s3_port = S3_PORTS.get((url.scheme, api_port))
    if s3_port is None or any(address.endswith(f":{api_port}") for address in node_addresses):
        return None
    return f"{url.scheme}://{url.netloc.removesuffix(f':{api_port}')}:{s3_port}"


def find_balancer_s3_url(session: Session, node_addresses: Iterable[str]) -> str | None:
    """Return the guessed S3 URL if it answers as S3 does. That request has no credentials."""
    s3_url = guess_balancer_s3_url(session.nodes.current_url, node_addresses)
    if s3_url is None:
        return None
    client = NodeClient(NodeList(s3_url, None), session.timing, Login(s3_url, ca=session.login.ca))
    try:
        response = client.call_once(api.node.get_front_page())
    except Failure, NetworkError:
        return None
    return s3_url if "X-Amz-Request-Id" in response.headers else None
