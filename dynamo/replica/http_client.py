"""The HTTP client that all `RemoteReplica`s of a node share: treq on a `PeerAgent`."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from hyperlink import EncodedURL
from treq.client import HTTPClient
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IOpenSSLContextFactory
from twisted.web.http_headers import Headers
from twisted.web.iweb import IResponse

from dynamo.replica.peer_agent import ANY_MEMBER, PEERS_MAX, SCHEME, PeerAgent


class PeerClient(HTTPClient):
    """treq's client without cookies, redirects and compression.

    Peers use none of these. For a small request, it would take longer to prepare them than to do
    all the rest.
    """

    def __init__(self, agent: PeerAgent) -> None:
        super().__init__(agent)
        self._peer_agent = agent

    def request(  # type: ignore[override]
        self,
        method: str,
        url: bytes,
        *,
        headers: Mapping[Any, Any] | None = None,
        data: bytes | None = None,
    ) -> Deferred[IResponse]:
        """Send a request with the body `data`. treq's other options are not supported."""
        fields = Headers({name: [value] for name, value in headers.items()}) if headers else None
        body: Any = data  # The agent takes it as it is.
        return self._peer_agent.request(method.encode(), url, fields, body)


def secured_address(address: str, certified: str) -> str:
    """Return the address for requests over TLS. `certified` is the name in the certificate of the
    expected member, or "" for any member."""
    return f"{certified or ANY_MEMBER}@{address}"


@lru_cache(maxsize=PEERS_MAX)
def peer_url(address: str, path: str) -> bytes:
    """Return the URL of `path` (with its first slash) on the peer at `address` ("host:port")."""
    text = f"{SCHEME.decode()}{address}{path}"
    if not text.isascii():
        text = EncodedURL.from_text(text).to_uri().to_text()
    return text.encode("ascii")


def peer_client(
    reactor: Any, tls: IOpenSSLContextFactory | None = None
) -> tuple[PeerClient, PeerAgent]:
    """Return the client for all requests to peers, and its agent, which the caller has to close.

    Requests to a `secured_address` use `tls`.
    """
    agent = PeerAgent(reactor, tls)
    return PeerClient(agent), agent
