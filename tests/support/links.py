"""The requests between the nodes of `tests.support.cluster`, without HTTP.

A link can be slow, lossy, cut or silent. All messages are encoded and decoded, so that nodes never
share an object.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import attrs
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.python.failure import Failure

from dynamo.errors import DynamoError, NotReady, PeerProtocolError, PeerUnreachable
from dynamo.errors import StorageFull as Full
from dynamo.kernel.gossip.datagram_codec import BadDatagram
from dynamo.kernel.quorum.latency import PeerLatency
from dynamo.kernel.wire import error_codec, node_info
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.peer_messages import ErrorReply
from tests.support.messages import decode_ops, decode_replies

if TYPE_CHECKING:
    from tests.support.cluster_node import TestNode

SILENCE_S = 10.0


@attrs.define
class Link:
    """The requests from one node to another, and their answers."""

    delay: float = 0.001
    """Seconds that a request or an answer takes."""
    jitter: float = 0.0
    """Seconds that a request or an answer may take longer, at random."""
    chunk_delay: float = 0.0
    """Seconds that a request for a chunk takes longer."""
    down: bool = False
    """True if the connection is refused."""
    hang: bool = False
    """True if requests are lost."""
    deaf: bool = False
    """True if requests arrive, but the answers are lost."""
    drop: float = 0.0
    """Share of the exchanges that lose their request or their answer."""
    refuse: Callable[[object], DynamoError | None] = lambda op: None
    """Returns an error that the far node answers instead of carrying out a request, or None."""
    estimate: PeerLatency = attrs.field(factory=PeerLatency)
    """The sender's latency estimate. Only tests add samples to it."""


class FarPeer:
    """The `Peer` at an address, as the node `here` reaches it."""

    is_batching = False

    def __init__(self, here: TestNode, name: str, address: str) -> None:
        self.name = name
        self._here, self._address = here, address

    @property
    def latency(self) -> PeerLatency:
        return self._here.cluster.link(self._here.name, self.name).estimate

    async def hello(self, timeout: float, *, requester: str = "") -> NodeInfo:
        def do(there: TestNode) -> bytes:
            return node_info.encode_hello(there.with_release(there.view.handle_hello(requester)))

        return node_info.decode_hello(await self._carry("hello", do, timeout))

    async def exchange_state(self, state: bytes, timeout: float) -> bytes:
        def do(there: TestNode) -> Any:
            return there.view.handle_exchange(state)

        try:
            answer: bytes = await self._carry("state", do, timeout)
        except BadDatagram:
            raise PeerUnreachable(self.name, "answered 400 to a state") from None
        return answer

    def fail_pending(self) -> None: ...

    def call(self, op: PeerRequest) -> Deferred[PeerReply]:
        if self._here.view.protocol.is_refused(self.name):
            return fail(PeerUnreachable(self.name, "runs a release that is too old", sent=False))
        data = encode_batch([op])

        def do(there: TestNode) -> Deferred[bytes]:
            done = there.local.call(decode_ops(data)[0])
            return done.addCallbacks(reply, faulty)

        def reply(result: PeerReply) -> bytes:
            return encode_batch([result])

        def faulty(failure: Failure) -> bytes:
            error = failure.value
            if not isinstance(error, DynamoError):
                error = NotReady(f"{type(error).__name__}: {error}")
            return encode_batch([error_codec.encode_error(error)])

        def decoded(answer: bytes) -> PeerReply:
            result = decode_replies(answer)[0]
            if isinstance(result, ErrorReply):
                raise error_codec.decode_error(self.name, result)
            if not isinstance(result, op.reply_type):
                raise PeerProtocolError(self.name, "sent a reply of the wrong type")
            return result

        return self._carry(op, do).addCallback(decoded)

    def read_chunk(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        def do(there: TestNode) -> Deferred[bytes]:
            return there.local.read_chunk(digest, start, stop)

        return self._carry(("read", digest), do)

    def write_chunk(
        self, digest: bytes, data: bytes, upload: bytes = b"", *, is_verified: bool = False
    ) -> Deferred[None]:
        def do(there: TestNode) -> Deferred[None]:
            return there.local.write_chunk(digest, bytes(data), upload)

        return self._chunk(
            ("write", digest), do, PeerProtocolError(self.name, "answered 400 to a chunk")
        )

    def _chunk(
        self, what: object, do: Callable[[TestNode], Deferred[Any]], error: Exception
    ) -> Any:
        def failed(failure: Failure) -> Any:
            if failure.check(Full, PeerUnreachable):
                return failure
            failure.trap(DynamoError)
            raise error

        return self._carry(what, do).addErrback(failed)

    def _carry(
        self, what: object, do: Callable[[TestNode], Any], timeout: float = SILENCE_S
    ) -> Deferred[Any]:
        """Call `do` with the far node, and fire with its result.

        If the exchange fails, the Deferred fails with the same errors as for a real peer.
        """
        here, cluster = self._here, self._here.cluster
        target = cluster.hosts.get(self._address)
        name = self.name if target is None else target.name
        link = cluster.link(here.name, name)
        cluster.sent.append((here.name, name, what))
        answer: Deferred[Any] = Deferred()

        def give(result: Any) -> None:
            if silence.active():
                silence.cancel()
            if not answer.called:
                is_fault = isinstance(result, Exception)
                answer.errback(Failure(result)) if is_fault else answer.callback(result)

        def back(result: Any) -> None:
            result = result.value if isinstance(result, Failure) else result
            if not lost_back and not link.hang and not link.deaf:
                here.reactor.callLater(cluster.draw_delay(link), give, result)

        def arrive() -> None:
            there = cluster.hosts.get(self._address)
            if there is None or there.mute or cluster.are_apart(here, there):
                return
            if link.down or not there.alive:
                give(PeerUnreachable(self.name, "refused the connection", sent=False))
            elif not lost and not link.hang:
                refusal = link.refuse(what)
                back(refusal) if refusal is not None else maybeDeferred(do, there).addBoth(back)

        lost = cluster.rng.random() < link.drop / 2
        lost_back = cluster.rng.random() < link.drop / 2
        silence = here.reactor.callLater(
            timeout, give, PeerUnreachable(self.name, f"did not respond within {timeout:g} s")
        )
        slower = link.chunk_delay if isinstance(what, tuple) else 0.0
        here.reactor.callLater(cluster.draw_delay(link) + slower, arrive)
        return answer
