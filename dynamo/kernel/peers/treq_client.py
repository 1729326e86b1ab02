"""The HTTP client that all `RemoteReplica`s of a node share: treq on a `PeerAgent`."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, lru_cache
from typing import Any

import attrs
from hyperlink import EncodedURL
from treq.client import HTTPClient
from treq.cookies import IndexableCookieJar
from twisted.internet.interfaces import IOpenSSLContextFactory

from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.peers.message_table import MessageTable
from dynamo.kernel.peers.peer_agent import ANY_MEMBER, PEERS_MAX, SCHEME, PeerAgent, WholeBody
from dynamo.kernel.wire.request_signing import Signer


class ClosedJar(IndexableCookieJar):
    """A cookie jar that stays empty. Peers have no use for cookies."""

    def add_cookie_header(self, request: object) -> None:
        """Send no cookie."""

    def extract_cookies(self, response: object, request: object) -> None:
        """Take no cookie."""


NO_COOKIES = ClosedJar()


class PeerUrl(EncodedURL):
    """A URL that is ASCII already, so that treq sends it as it is.

    hyperlink would encode it again for each request, and would refuse hosts that are no names of
    IDNA, such as `::1` and `node_1`.
    """

    def to_uri(self) -> PeerUrl:
        return self

    def to_text(self, with_password: bool = False) -> str:
        return self._text

    @cached_property
    def _text(self) -> str:
        return super().to_text()


def secured_address(address: str, certified: str) -> str:
    """Return the address for requests over TLS. `certified` is the name in the certificate of the
    expected member, or "" for any member."""
    return f"{certified or ANY_MEMBER}@{address}"


@lru_cache(maxsize=PEERS_MAX)
def peer_url(address: str, path: str) -> EncodedURL:
    """Return the URL of `path` (with its first slash) on the peer at `address` ("host:port")."""
    text = f"{SCHEME.decode()}{address}{path}"
    if not text.isascii():
        text = EncodedURL.from_text(text).to_uri().to_text()
    return PeerUrl.from_text(text)


def peer_client(
    reactor: Any, tls: IOpenSSLContextFactory | None = None
) -> tuple[HTTPClient, PeerAgent]:
    """Return the client for all requests to peers, and its agent, which the caller has to close.

    Requests to a `secured_address` use `tls`.
    """
    agent = PeerAgent(reactor, tls)
    return HTTPClient(agent, NO_COOKIES, _whole_body), agent


def _whole_body(data: Any) -> WholeBody:
    return data if isinstance(data, WholeBody) else WholeBody(data)


@attrs.frozen(kw_only=True)
class PeerClient:
    """All that the connections of one node to its peers share."""

    http: HTTPClient
    reactor: Any
    wall_clock: Callable[[], float]
    signer: Signer
    messages: MessageTable

    timeout: float
    """The usual limit of a request, in seconds."""

    has_tls: bool = False
    """True if requests go over TLS to the members that speak it."""

    is_slow: Callable[[], bool] = lambda: False
    """Returns True while this node's disk is slow. Those of the peers are then likely to be too."""

    is_quiet: Callable[[], bool] = lambda: False
    """Returns True while this node has hardly more than one read or write in progress."""

    filled: set[BatchQueue] = attrs.field(factory=set)
    """The queues in which requests are waiting."""
