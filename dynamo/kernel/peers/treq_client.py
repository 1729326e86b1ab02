"""The HTTP client that all `RemoteReplica`s of a node share: treq on a `PeerAgent`."""

from collections.abc import Callable, Iterator
from functools import cached_property, lru_cache
from typing import Any

import attrs
from hyperlink import EncodedURL
from treq.client import HTTPClient
from treq.cookies import IndexableCookieJar

from dynamo.kernel.peers.authenticator import PeerAuthenticator
from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.peers.message_table import MessageDecoderTable
from dynamo.kernel.peers.peer_agent import ANY_MEMBER, PEERS_MAX, SCHEME, InMemoryBody, PeerAgent
from dynamo.kernel.wire.request_signing import Signer
from dynamo.runtime.node_reactor import INodeReactor


class EmptyCookieJar(IndexableCookieJar):
    """A cookie jar that stays empty. Peers have no use for cookies."""

    def __iter__(self) -> Iterator[Any]:
        return iter(())

    def add_cookie_header(self, request: object) -> None:
        """Do not add cookies to peer requests."""

    def extract_cookies(self, response: object, request: object) -> None:
        """Ignore cookies in peer responses."""


NO_COOKIES = EmptyCookieJar()


class PeerUrl(EncodedURL):
    """An ASCII URL that treq sends without re-encoding.

    hyperlink would encode it for every request, and reject non-IDNA hosts like `::1` and `node_1`.
    """

    def to_uri(self) -> PeerUrl:
        return self

    def to_text(self, with_password: bool = False) -> str:
        return self._text

    @cached_property
    def _text(self) -> str:
        return super().to_text()


def secured_address(address: str, expected_name: str) -> str:
    """Return an address that selects TLS and expects a certificate name ("" for any)."""
    return f"{expected_name or ANY_MEMBER}@{address}"


@lru_cache(maxsize=PEERS_MAX)
def peer_url(address: str, path: str) -> EncodedURL:
    """Return the URL of the absolute `path` on the peer at "host:port"."""
    text = f"{SCHEME.decode()}{address}{path}"
    if not text.isascii():
        text = EncodedURL.from_text(text).to_uri().to_text()
    return PeerUrl.from_text(text)


def peer_client(
    reactor: INodeReactor, tls: PeerAuthenticator | None = None
) -> tuple[HTTPClient, PeerAgent]:
    """Return the treq client for peer requests and its agent, which the caller must close."""
    agent = PeerAgent(reactor, tls)
    return HTTPClient(agent, NO_COOKIES, _to_body_producer), agent


def _to_body_producer(data: Any) -> InMemoryBody:
    return data if isinstance(data, InMemoryBody) else InMemoryBody(data)


@attrs.frozen(kw_only=True, repr=False)
class PeerClient:
    """The HTTP client, settings and state shared by all of a node's `RemoteReplica`s."""

    http: HTTPClient
    reactor: INodeReactor
    wall_clock: Callable[[], float]
    signer: Signer
    messages: MessageDecoderTable

    timeout: float
    """Default request timeout in seconds."""

    has_tls: bool = False
    """Whether to use TLS with the members that support it."""

    is_slow: Callable[[], bool] = lambda: False
    """Returns True while local disk reads are slow, which suggests that the peers' are too."""

    is_quiet: Callable[[], bool] = lambda: False
    """Returns True while this node is nearly idle, with about one request in progress."""

    nonempty_queues: set[BatchQueue] = attrs.field(factory=set)
    """The batch queues that hold unsent requests."""
