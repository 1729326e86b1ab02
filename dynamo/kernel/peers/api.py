"""The HTTP routes that peers call on the cluster port.

    POST /peer/ops           run a batch of requests (`dynamo.kernel.wire.batches`)
    POST /peer/chunks        store a batch of chunks (`dynamo.kernel.wire.chunk_batches`)
    GET /peer/chunks/HEX     read a chunk by digest, or only `?range=START-STOP` (status 206)
    PUT /peer/chunks/HEX     store a chunk, pinned for `?upload=HEX`
    GET /peer/hello?for=NAME this node's `NodeInfo` and its view of NAME; gossip's TCP probe
    POST /peer/state         exchange full member lists

With `cluster.secret`, peers authenticate by mutual TLS. Requests to a member that does not
advertise TLS are signed instead (`dynamo.kernel.wire.request_signing`).
"""

import re
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from operator import attrgetter, methodcaller

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import (
    Corrupt,
    DynamoError,
    MissingChunks,
    NotReady,
    PeerProtocolError,
    StorageFault,
)
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.request_body import SMALL_READ, BufferedBody, read_all
from dynamo.http.site import ApiRoutes
from dynamo.kernel.gossip.datagram_codec import STATE_BYTES_MAX, BadDatagram
from dynamo.kernel.interfaces import LocalMember
from dynamo.kernel.peers.message_table import MessageDecoderTable
from dynamo.kernel.replica.fences import RequestFenceTable
from dynamo.kernel.replica.local import LocalReplica, limit_reply_bytes
from dynamo.kernel.ring.layout.layout import are_compatible
from dynamo.kernel.wire import node_info
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.chunk_batches import (
    CHUNK_BYTES_MAX,
    ListedChunk,
    encode_statuses,
    read_batch_header,
)
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.control_messages import BucketUsageRead, ForeignBucketList, JournalRead
from dynamo.kernel.wire.error_codec import encode_error
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.kernel.wire.request_signing import ANNOUNCED, HEADER, TIME, Signer
from dynamo.runtime.memory_budget import MemoryLease
from dynamo.runtime.outcomes import gather_results

BATCH_BYTES_MAX = 16 * 1024 * 1024
BINARY_HEADERS = [(b"Content-Type", b"application/octet-stream")]
_RANGE = re.compile(rb"(\d{1,9})-(\d{1,9})")
_IS_FOREGROUND = attrgetter("is_foreground")
_HAS_CLIENT = methodcaller("has_client")


@attrs.define(eq=False, repr=False)
class PeerApi:
    """The routes under `/peer/`. `fences` identifies requests that their senders have abandoned."""

    _local: LocalReplica
    _local_member: LocalMember
    _signer: Signer
    _wall_clock: Callable[[], float]
    _messages: MessageDecoderTable
    _fences: RequestFenceTable

    app = ApiRoutes()

    @app.route("/peer/ops", methods=["POST"])
    def ops(self, request: Request) -> HttpResponse | Deferred[HttpResponse]:
        # Most batches are already buffered and complete synchronously, so avoid a coroutine.
        if type(request.body) is BufferedBody:
            body = request.body.data
            return self._run_batch(body if self._is_authentic(request, body) else None, request)
        deferred = Deferred.fromCoroutine(self._read_body(request, BATCH_BYTES_MAX, "batch"))
        return deferred.addCallback(self._run_batch, request)

    def _run_batch(
        self, body: bytes | None, request: Request
    ) -> HttpResponse | Deferred[HttpResponse]:
        """Execute a batch of requests. `body` is None if authentication failed."""
        if body is None:
            return self._unauthorized_response()
        try:
            origin, ops = self._messages.requests.decode(body)
        except PeerProtocolError as error:
            return json_response({"error": error.code, "detail": error.detail}, 400)
        if origin is not None:
            self._local_member.record_origin(origin)
        op_types = set(map(type, ops))
        request.foreground = all(map(_IS_FOREGROUND, op_types)) and any(map(_HAS_CLIENT, ops))
        if reason := self.rejection_reason(origin, op_types):
            return self._batch_response([encode_error(NotReady(reason))] * len(ops))
        replies = self._local.handle_batch(ops)
        if isinstance(replies, Deferred):
            return replies.addCallback(self._batch_response)
        return self._batch_response(replies)

    def _batch_response(self, replies: Sequence[PeerReply]) -> HttpResponse:
        return HttpResponse(
            200, [], encode_batch(limit_reply_bytes(replies), self._local_member.origin())
        )

    @app.route("/peer/chunks/<name>", methods=["GET"])
    async def read_chunk(self, request: Request, name: str) -> HttpResponse:
        if not self._is_authentic(request, b""):
            return self._unauthorized_response()
        range_match = _RANGE.fullmatch(request.args.get(b"range", [b""])[0])
        start, stop = (int(range_match[1]), int(range_match[2])) if range_match else (0, None)
        size = CHUNK_BYTES_MAX if stop is None else min(stop - start, CHUNK_BYTES_MAX)
        # After the read, the connection accounts for the response's memory until it is sent.
        lease = await request.site.budget.take(size) if size > SMALL_READ else nullcontext()
        try:
            with lease:
                data = await self._local.read_chunk(_decode_hex(name), start, stop)
            return HttpResponse(206 if range_match else 200, BINARY_HEADERS, data)
        except StorageFault as error:
            return _error_response(
                404 if isinstance(error, MissingChunks | Corrupt) else 500, error
            )

    @app.route("/peer/chunks/<name>", methods=["PUT"])
    async def write_chunk(self, request: Request, name: str) -> HttpResponse:
        body = await self._read_body(request, CHUNK_BYTES_MAX, "chunk")
        if body is None:
            return self._unauthorized_response()
        try:
            upload = request.args.get(b"upload", [b""])[0].decode("latin-1")
            with request.site.budget.hold(len(body)):  # Backpressure from a slow disk.
                await self._local.write_chunk(_decode_hex(name), body, _decode_hex(upload))
        except StorageFault as error:
            return _error_response(_status_of(error), error)
        return json_response({})

    @app.route("/peer/chunks", methods=["POST"])
    async def write_chunks(self, request: Request) -> HttpResponse:
        if not self._needs_no_signature(request):
            return self._unauthorized_response()
        writes: list[Deferred[int]] = []
        for chunk in await read_batch_header(request.body):
            data = await request.body.read(chunk.size)
            lease = request.site.budget.hold(len(data))
            writes.append(Deferred.fromCoroutine(self._store_chunk(chunk, data, lease)))
            del data  # Reading the next chunk may have to wait for this memory.
        return HttpResponse(200, BINARY_HEADERS, encode_statuses(await gather_results(writes)))

    async def _store_chunk(self, chunk: ListedChunk, data: bytes, lease: MemoryLease) -> int:
        """Store one chunk of a batch, release its memory, and return its HTTP status."""
        with lease:
            try:
                await self._local.write_chunk(chunk.digest, data, chunk.upload)
            except DynamoError as error:
                return _status_of(error)
        return 200

    @app.route("/peer/state", methods=["POST"])
    async def state(self, request: Request) -> HttpResponse:
        body = await self._read_body(request, STATE_BYTES_MAX, "state")
        if body is None:
            return self._unauthorized_response()
        try:
            return HttpResponse(200, BINARY_HEADERS, self._local_member.handle_exchange(body))
        except BadDatagram as error:
            return json_response({"error": "bad_state", "detail": error.reason}, 400)

    @app.route("/peer/hello", methods=["GET"])
    async def hello(self, request: Request) -> HttpResponse:
        if not self._is_authentic(request, b""):
            return self._unauthorized_response()
        info = self._local_member.handle_hello(
            request.args.get(b"for", [b""])[0].decode("utf-8", "replace")
        )
        return HttpResponse(
            200, [(b"Content-Type", b"application/json")], node_info.encode_hello(info)
        )

    def rejection_reason(
        self, origin: MessageOrigin | None, op_types: set[type[AnyRequest]]
    ) -> str:
        """Return the reason to reject a whole batch, or "" to accept it."""
        if origin is not None and self._local_member.protocol.is_refused(origin.name):
            return f"{origin.name} runs a release that is too old for this cluster. Upgrade it."
        has_records = any(op_type.is_fenced for op_type in op_types)
        reaches_outdated = all(op_type.reaches_outdated for op_type in op_types)
        if reason := self._local_member.refusal_reason(
            origin, has_records=has_records, reaches_outdated=reaches_outdated
        ):
            return reason
        is_merging = op_types in ({BucketUsageRead}, {ForeignBucketList}, {JournalRead})
        if not is_merging and (reason := self._local_member.merge_blocker(origin)):
            return reason
        if has_records and not self._fences.admit(origin):
            return "The request is stale: its sender has already abandoned it."
        local_layout = self._local_member.layout.version
        min_layout = self._local_member.min_layout
        sender_layout = origin.layout if origin is not None else 0
        if not are_compatible(local_layout, sender_layout, min_layout) and any(
            k.needs_same_ring for k in op_types
        ):
            return (
                f"This node uses layout {local_layout} of the ring, and the sender uses layout "
                f"{sender_layout}."
            )
        return ""

    def _unauthorized_response(self) -> HttpResponse:
        """Return a 401 response with this node's time, so a peer with clock skew can sign again."""
        detail = "This node accepts only requests signed with its cluster's secret."
        now = b"%.3f" % self._wall_clock()
        challenge = (b"WWW-Authenticate", HEADER)
        content = {"error": "unauthorized", "detail": detail}
        return json_response(content, 401, [(TIME, now), challenge])

    async def _read_body(self, request: Request, limit: int, description: str) -> bytes | None:
        """Return the request body, or None if its signature is missing or invalid.

        To avoid buffering large unauthenticated bodies, the signature of the length (`ANNOUNCED`)
        is checked first.
        """
        if type(request.body) is not BufferedBody and not request.isSecure():
            signature = (request.header(ANNOUNCED.lower()) or "").encode("latin-1")
            signed_fields = request.method, request.uri, request.body.length
            if not self._signer.verify_length(self._wall_clock(), signature, *signed_fields):
                return None
        body = await read_all(request.body, limit, description)
        return body if self._is_authentic(request, body) else None

    def _needs_no_signature(self, request: Request) -> bool:
        """Return True if the request uses mutual TLS, or the cluster accepts unsigned requests."""
        is_unsigned = HEADER.lower() not in request.head.fields
        return request.isSecure() or (is_unsigned and self._is_authentic(request, b""))

    def _is_authentic(self, request: Request, body: bytes) -> bool:
        """Return True if the request's signature is valid, or none is needed."""
        if request.isSecure():
            return True  # Authenticated by `PeerAuthenticator`.
        if not self._signer.has_keys:
            # A sender with a secret rejects this node's unsigned requests. Reject the sender's too,
            # so that the misconfiguration is visible on both nodes.
            return HEADER.lower() not in request.head.fields
        signature = (request.header(HEADER.lower()) or "").encode("latin-1")
        now = self._wall_clock()
        return self._signer.verify(now, signature, request.method, request.uri, body)


def _status_of(error: DynamoError) -> int:
    """Return the HTTP status for a failed chunk write."""
    return 400 if isinstance(error, MissingChunks | Corrupt) else error.http_status or 500


def _error_response(status: int, error: DynamoError) -> HttpResponse:
    return json_response({"error": error.code, "detail": str(error)}, status)


def _decode_hex(hex_text: str) -> bytes:
    try:
        return bytes.fromhex(hex_text)
    except ValueError:
        raise Corrupt("Chunk digests and upload ids must be hexadecimal.") from None
