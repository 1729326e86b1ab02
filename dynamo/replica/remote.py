"""The stored data of another node, reached over peer HTTP.

Requests wait in several queues, one for each kind of work (`QUEUES`). So a read never waits behind
a write that has to reach the disk. Chunks are not queued. Each of them is a request of its own.

Every request ends. A peer that is silent for `timeout` seconds counts as unreachable.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, TypeVar
from urllib.parse import quote

import treq
from OpenSSL import SSL
from treq.client import HTTPClient
from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.error import ConnectError, ConnectingCancelledError
from twisted.python.failure import Failure

from dynamo.asking.timeout_queue import TimeoutQueue
from dynamo.core.commit_watermarks import MessageOrigin
from dynamo.errors import MissingChunks, PeerBroke, PeerRefused, PeerUnreachable, StorageFull
from dynamo.interfaces import SpokenVersions
from dynamo.replica.batch_queue import BatchQueue
from dynamo.replica.http_client import peer_url, secured_address
from dynamo.replica.older_peers import SINCE, call_older
from dynamo.wire import control_messages, first_release, node_info, peer_messages, proposal_messages
from dynamo.wire.member_certificates import certified_name
from dynamo.wire.node_info import NodeInfo
from dynamo.wire.peer_messages import PeerReply, PeerRequest
from dynamo.wire.request_signing import ANNOUNCED, ANNOUNCED_FROM, HEADER, TIME, Signer

QUEUES: dict[type[PeerRequest], str] = {
    peer_messages.Read: "read",
    peer_messages.Reserve: "read",
    peer_messages.Inspect: "read",
    peer_messages.BucketRead: "read",
    peer_messages.BucketList: "read",
    peer_messages.BucketClaim: "read",
    peer_messages.BucketSizes: "read",
    peer_messages.ChunksMissing: "chunks",
    peer_messages.ChunksKeep: "chunks",
    peer_messages.Scan: "scan",
    peer_messages.TreeRoots: "tree",
    peer_messages.TreeLevel: "tree",
    peer_messages.TreeKeys: "tree",
    peer_messages.Pull: "pull",
    control_messages.TombstoneCheck: "reap",
    control_messages.TombstoneDrain: "reap",
    control_messages.TombstoneFence: "reap",
    control_messages.TombstonePurge: "reap",
    control_messages.LayoutRead: "agree",
    control_messages.LayoutPrepare: "agree",
    control_messages.LayoutAccept: "agree",
    control_messages.LayoutLearn: "agree",
    peer_messages.Merge: "write",
    peer_messages.StampRead: "read",
    peer_messages.BucketMerge: "write",
    peer_messages.BucketForward: "pass",
    peer_messages.ChunksDiscard: "write",
    first_release.Coordinate: "forward",
    proposal_messages.Prepare: "promise",
    proposal_messages.Accept: "write",
    proposal_messages.TakeOver: "agree",
}
"""The queue that each kind of request waits in."""
IN_FLIGHT = {
    "read": 1,
    "chunks": 2,
    "scan": 2,
    "tree": 1,
    "pull": 2,
    "reap": 1,
    "agree": 4,
    "promise": 2,
    "write": 1,
    "pass": 4,
    "forward": 4,
}
"""The number of batches of one queue that may be on their way to a peer at the same time."""
OTHER_SECRET = "has another cluster.secret, cluster.tls or cluster.name"
OPS = b"/peer/ops"
REFUSALS = (400, 413)
"""The HTTP statuses of a peer that cannot read a batch, or finds it too large."""

SILENT_S = 1.0
"""If a request is cancelled after this many seconds of silence, that counts against the peer."""
T = TypeVar("T")


class RemoteReplica:
    """The stored data of the member `name`, which listens at `address` ("host:port").

    `clock` is the reactor, and `wall_clock` returns seconds since the epoch. `timeout` is the
    longest silence of the peer, in seconds.

    `evidence(name, ok)` is called after each request, for failure detection. `origin()` returns
    what each message says about this node's disk, and `heard` receives what a peer's reply says.

    `filled` is shared by all replicas of this node. It contains every queue that is not empty.
    `is_secured()` returns True if requests to the peer go over TLS. Without it, none do.
    `is_slow()` returns True while this node's disk is slow, because the peer's disk is then likely
    to be slow too. `protocol` knows the peer's version. Without it, the peer has the newest.
    """

    def __init__(
        self,
        name: str,
        address: str,
        *,
        http: HTTPClient,
        clock: Any,
        wall_clock: Callable[[], float],
        signer: Signer,
        timeout: float,
        evidence: Callable[[str, bool], None],
        origin: Callable[[], MessageOrigin | None] = lambda: None,
        heard: Callable[[MessageOrigin], None] = lambda origin: None,
        filled: set[BatchQueue] | None = None,
        is_secured: Callable[[], bool] | None = None,
        is_slow: Callable[[], bool] = lambda: False,
        protocol: SpokenVersions | None = None,
    ) -> None:
        self.name = name
        self.address = address
        self._is_secured = is_secured
        self._secured_address = secured_address(address, certified_name(name) if name else "")
        self._ahead = 0.0
        """Seconds by which the peer's clock is ahead of this node's."""
        self._http = http
        self._clock = clock
        self._wall_clock = wall_clock
        self._signer = signer
        self._timeout = timeout
        self._patience: TimeoutQueue | None = None
        self._evidence = evidence
        self._origin = origin
        self._heard = heard
        self._queues: dict[str, BatchQueue] = {}
        self._filled = filled
        self._is_slow = is_slow
        self._protocol = protocol

    def call(self, op: PeerRequest) -> Deferred[PeerReply]:
        kind = type(op)
        if kind in SINCE and self._is_before(SINCE[kind]):
            return call_older(self.name, op, self.call)
        name = QUEUES[kind]
        return (self._queues.get(name) or self._add_queue(name)).call(op)

    def call_when_sent(
        self, kind: type[PeerRequest], make: Callable[[], PeerRequest]
    ) -> Deferred[PeerReply]:
        if kind in SINCE and self._is_before(SINCE[kind]):
            return self.call(make())
        name = QUEUES[kind]
        return (self._queues.get(name) or self._add_queue(name)).call(make)

    def _is_before(self, version: int) -> bool:
        """Return True if the peer is known to speak only versions before this one."""
        return self._protocol is not None and 0 < self._protocol.version_of(self.name) < version

    def give_up(self) -> None:
        error = PeerUnreachable(self.name, "went away", sent=False)
        for queue in list(self._queues.values()):
            queue.fail_waiting(error)
        if self._patience is not None:
            self._patience.expire()

    def _add_queue(self, name: str) -> BatchQueue:
        # Queues are made on demand: in a large cluster most members never talk to each other.
        queue = self._queues[name] = BatchQueue(
            self.name,
            self._clock,
            self._send,
            IN_FLIGHT[name],
            self._filled,
            is_slow=self._is_slow if name == "read" else lambda: False,
        )
        return queue

    @property
    def is_batching(self) -> bool:
        return "read" in self._queues and self._queues["read"].is_batching

    def read_chunk(self, digest: bytes) -> Deferred[bytes]:
        return Deferred.fromCoroutine(self._read_chunk(digest))

    def write_chunk(self, digest: bytes, data: bytes, upload: bytes = b"") -> Deferred[None]:
        return Deferred.fromCoroutine(self._write_chunk(digest, data, upload))

    async def hello(self, timeout: float, *, asker: str = "") -> NodeInfo:
        """Return the peer's name, its state, and what it has seen of `asker` (or of all members).

        `timeout` is in seconds. Raises `PeerUnreachable` or `PeerBroke`.
        """
        path = b"/peer/hello" + (b"?for=" + quote(asker).encode() if asker else b"")
        _, data = await self._exchange(b"GET", path, b"", timeout)
        try:
            return node_info.decode_hello(data)
        except PeerBroke as error:
            raise PeerBroke(self.name or self.address, error.detail) from None

    async def exchange_state(self, state: bytes, timeout: float) -> bytes:
        """Send this node's list of members, and return the peer's. `timeout` is in seconds."""
        code, data = await self._exchange(b"POST", b"/peer/state", state, timeout)
        if code == 400 and b"other_cluster" in data:
            raise PeerBroke(self.name or self.address, "belongs to another cluster.name")
        if code != 200:
            raise PeerBroke(self.name or self.address, f"answered {code} to a list of members")
        return data

    def _send(self, ops: Sequence[PeerRequest]) -> Deferred[Sequence[PeerReply]]:
        return Deferred.fromCoroutine(self._post(ops))

    async def _post(self, ops: Sequence[PeerRequest]) -> Sequence[PeerReply]:
        """Send a batch and return its replies.

        If the peer refuses the batch, send each half by itself. In the end only the operation
        that the peer cannot take fails, and not the others of its batch.
        """
        if self._protocol is not None and self._protocol.is_refused(self.name):
            raise PeerUnreachable(self.name, "runs a release that is too old", sent=False)
        body = peer_messages.encode(ops, self._origin())
        code, data = await self._exchange(b"POST", OPS, body, self._timeout)
        if code in REFUSALS and len(ops) > 1:
            half = len(ops) // 2
            return [*await self._post(ops[:half]), *await self._post(ops[half:])]
        if code in REFUSALS:
            why = f"answered {code} to an operation of {len(body)} bytes"
            return [peer_messages.ErrorReply(PeerRefused.code, why)]
        if code != 200:
            raise PeerBroke(self.name, f"answered {code} to a batch")
        origin, replies = peer_messages.open_replies(data)
        if origin is not None:
            self._heard(origin)
        return replies

    async def _read_chunk(self, digest: bytes) -> bytes:
        path = b"/peer/chunks/" + digest.hex().encode()
        code, data = await self._exchange(b"GET", path, b"", self._timeout)
        if code == 404:
            raise MissingChunks((digest,))
        if code != 200:
            raise PeerBroke(self.name, f"answered {code} to a request for a chunk")
        return data

    async def _write_chunk(self, digest: bytes, data: bytes, upload: bytes) -> None:
        path = b"/peer/chunks/" + digest.hex().encode()
        if upload:
            path += b"?upload=" + upload.hex().encode()
        code, _ = await self._exchange(b"PUT", path, data, self._timeout)
        if code == 507:
            raise StorageFull(f"The disk of {self.name} is full.")
        if code != 200:
            raise PeerBroke(self.name, f"answered {code} to a chunk")

    async def _exchange(
        self, method: bytes, path: bytes, body: bytes, timeout: float
    ) -> tuple[int, bytes]:
        """Send one request, and return the status and the body of the answer.

        A signature contains the time and expires soon. If the peer refuses it, it tells its own
        time, and the request is signed again with that. So a wrong clock costs one more request.
        """
        code, told, data = await self._signed(method, path, body, timeout)
        if code == 401 and told is not None:
            self._ahead = told - self._wall_clock()
            code, told, data = await self._signed(method, path, body, timeout)
        if code == 401:
            raise PeerBroke(self.name or self.address, OTHER_SECRET)
        return code, data

    async def _signed(
        self, method: bytes, path: bytes, body: bytes, timeout: float
    ) -> tuple[int, float | None, bytes]:
        """Sign and send one request, and turn every failure into a `PeerFault`.

        Return the status, the peer's time if it refused the signature, and the body.
        """
        headers: dict[bytes | str, bytes | str] = {}
        where = self.address
        if self._is_secured is not None and self._is_secured():
            where = self._secured_address
        elif self._signer.signs:
            now = self._wall_clock() + self._ahead
            headers[HEADER] = self._signer.sign(now, method, path, body)
            if len(body) > ANNOUNCED_FROM:
                headers[ANNOUNCED] = self._signer.announce(now, method, path, len(body))
        began = self._clock.seconds()
        try:
            return await self._ask(method, where, path, body, headers, timeout)
        except (ConnectError, ConnectingCancelledError) as error:
            self._evidence(self.name, False)
            raise PeerUnreachable(self.name, "refused the connection", sent=False) from error
        except CancelledError as error:
            self._given_up(began)
            raise PeerUnreachable(
                self.name, "did not answer before the request was cancelled"
            ) from error
        except TimeoutError as error:
            self._evidence(self.name, False)
            raise PeerUnreachable(self.name, f"said nothing for {timeout:g} s") from error
        except PeerBroke:
            raise
        except SSL.Error as error:
            # One of the two does not know the other's secret, or this is another node.
            self._evidence(self.name, False)
            raise PeerBroke(self.name or self.address, OTHER_SECRET) from error
        except Exception as error:
            self._evidence(self.name, False)
            why = Failure(error).getErrorMessage()
            raise PeerUnreachable(self.name, f"the request failed ({why})") from error

    def _within(self, timeout: float, asked: Deferred[T]) -> Deferred[T]:
        """Fail with `TimeoutError` if `asked` takes longer than `timeout` seconds."""
        # Nearly all requests have the same timeout, so that one timer can serve them.
        if timeout == self._timeout:
            if self._patience is None:
                self._patience = TimeoutQueue(self._clock, timeout)
            return self._patience.with_timeout(asked, _too_late)
        return asked.addTimeout(timeout, self._clock, _too_late)

    def _given_up(self, began: float) -> None:
        """Report a cancelled request as a failure, but only if the peer was silent for long.

        A read is often cancelled because other replicas were faster. That is no fault of the peer.
        """
        if self._clock.seconds() - began >= SILENT_S:
            self._evidence(self.name, False)

    async def _ask(
        self,
        method: bytes,
        where: str,
        path: bytes,
        body: bytes,
        headers: dict[bytes | str, bytes | str],
        timeout: float,
    ) -> tuple[int, float | None, bytes]:
        """Send one request. Return the status, the peer's time (with a 401 only), and the body."""
        asked = self._http.request(
            method.decode(),
            peer_url(where, path.decode()),
            headers=headers,
            data=body or None,
        )
        response = await self._within(timeout, asked)
        data = await treq.content(response)
        self._evidence(self.name, True)
        told = None
        if response.code == 401:
            told = _seconds(response.headers.getRawHeaders(TIME, [b""])[0])
        return response.code, told, data


def _too_late(result: Any = None, seconds: float = 0.0) -> Any:
    """Raise `TimeoutError`. Without this the HTTP client would report a cancelled request."""
    raise TimeoutError(seconds, "peer")


def _seconds(text: bytes) -> float | None:
    """Return the number in a header, or None if there is no finite number."""
    try:
        told = float(text)
    except ValueError:
        return None
    return told if math.isfinite(told) else None
