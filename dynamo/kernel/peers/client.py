"""The client by which a node reaches its peers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs
from treq.client import HTTPClient

from dynamo.kernel.interfaces import LocalMember, Peer
from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.peers.message_table import MessageTable
from dynamo.kernel.peers.peer_link import PeerLink
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.wire.request_signing import Signer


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

    filled: set[BatchQueue] = attrs.field(factory=set)
    """The queues in which requests are waiting."""

    def dial(self, name: str, address: str, me: LocalMember) -> Peer:
        """Return the peer at `address` ("host:port"). It connects at the first request."""
        link = PeerLink(
            name,
            address,
            me,
            http=self.http,
            clock=self.reactor,
            wall_clock=self.wall_clock,
            signer=self.signer,
            timeout=self.timeout,
            has_tls=self.has_tls,
        )
        return RemoteReplica(link, me, self.messages, self.filled, self.is_slow)
