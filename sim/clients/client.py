"""A simulated client that sends requests, verifies response bodies and records the results."""

from typing import Any

import attrs
from twisted.internet.defer import Deferred

from sim.clients import requests
from sim.clients.http_client import CloseMode, HttpClient, Response
from sim.world.history import (
    FileId,
    History,
    ObservedRead,
    ReadContext,
    RequestResult,
    format_file_id,
)
from sim.world.plan import Operation
from sim.world.reactor import Reactor
from sim.world.world import API_PORT, S3_PORT, World

CLIENT_TIMEOUT_S = 12.0
"""Default client timeout; longer than a node's own request timeout."""


class SimulatedClient:
    def __init__(self, world: World, history: History, number: int) -> None:
        self.number = number
        self.history = history
        self._world = world
        reactor = Reactor(world.client_machine(f"c{number + 1}", number + 1))
        self._http_client = HttpClient(reactor)
        self.now = world.schedule.seconds
        self.cached_contexts: dict[FileId, ReadContext] = {}

    def send(
        self,
        node: str,
        request: bytes,
        port: int = API_PORT,
        timeout_s: float = CLIENT_TIMEOUT_S,
        **options: Any,
    ) -> Deferred[Response]:
        return self._http_client.send(
            self._world.address(node, port), request, timeout_s=timeout_s, **options
        )

    async def request(self, operation: Operation, request: bytes) -> Response:
        """Send a request and record its outcome. Retry a failure on the node `operation.again`."""
        response = await self._send_attempt(operation, request)
        if not operation.again or (response.status and response.status < 500):
            return response
        operation = attrs.evolve(operation, entry=operation.again, patience=0.0)
        retry_response = await self._send_attempt(
            operation, requests.with_next_attempt_number(request)
        )
        disconnect = retry_response.farewell or response.farewell
        if disconnect is not None and disconnect is not response.farewell:
            disconnect.previous = response.farewell
        return attrs.evolve(
            retry_response,
            sent=retry_response.sent or response.sent,
            again=response.sent,
            farewell=disconnect,
        )

    async def _send_attempt(self, operation: Operation, request: bytes) -> Response:
        timeout = operation.options.get("timeout")
        timeout_s = operation.patience or (float(timeout) + 2.0 if timeout else CLIENT_TIMEOUT_S)
        ending: CloseMode = "reset"
        if operation.patience > 0.0:
            # Only requests with an `Idempotency-Key` may leave the first connection open.
            endings: list[CloseMode] = (
                ["close", "reset", "hold"] if operation.again else ["close", "reset"]
            )
            ending = endings[operation.number % len(endings)]
        started_at = self.now()
        port = S3_PORT if operation.kind == "delete_version" else API_PORT
        is_head = operation.kind == "head"
        response = await self.send(
            operation.entry, request, port, timeout_s, head=is_head, ending=ending
        )
        outcome = RequestResult(
            operation.kind,
            operation.entry,
            f"{operation.bucket}/{operation.key}",
            started_at,
            self.now(),
            response.status,
            response.failed,
            operation.patience or (float(timeout) if timeout else CLIENT_TIMEOUT_S),
            response.body.decode("utf-8", "replace") if response.status >= 500 else "",
            response.stale,
            not operation.patience
            and operation.options.keys().isdisjoint(("n", "r", "w", "timeout")),
        )
        self.history.observer.on_result(outcome)
        return response

    async def request_object(
        self, operation: Operation, method: bytes, *headers: tuple[bytes, bytes], **options: str
    ) -> Response:
        """Send a bodyless request for the operation's file."""
        options = operation.options | options
        request = requests.object_request(method, *operation.file, options, list(headers))
        return await self.request(operation, request)

    # Reading.

    def record_read(
        self,
        operation: Operation,
        started_at: float,
        visible_ids: frozenset[str],
        context: str,
        newest: bool = False,
    ) -> ObservedRead:
        """Record the result of a read, and save its causal context for later writes."""
        read = ObservedRead(
            *operation.file,
            self.number,
            operation.entry,
            started_at,
            self.now(),
            visible_ids,
            newest,
            operation.quorum_option("r"),
            operation.options.get("quorum"),
        )
        if context and not newest:
            self.cached_contexts[operation.file] = ReadContext(context, visible_ids)
        self.history.add_read(read)
        return read

    def identify_write(self, operation: Operation, etag: str) -> str:
        """Return the id of the write with this ETag, or report a violation and return ""."""
        write = self.history.by_etag.get(etag)
        if write is None or write.file != operation.file:
            origin = f"{write.id} of {write.file}" if write is not None else "unknown data"
            self.record_violation(
                "I2",
                f"{operation.entry} showed {origin} (ETag {etag}) as {operation_path(operation)}",
            )
            return ""
        return write.id

    def verify_body(
        self,
        operation: Operation,
        response: Response,
        etag: str,
        span: tuple[int, int] | None = None,
    ) -> frozenset[str]:
        """Verify a response body, and return a set with the id of the write that it came from.

        `span` is the inclusive byte range of a range request.
        """
        write_id = self.identify_write(operation, etag)
        if not write_id:
            return frozenset()
        body = self.history.writes[write_id].body
        if span is not None:
            body = body[span[0] : span[1] + 1]
        if response.body != body:
            self.record_violation(
                "I13",
                f"{operation.entry} gave {len(response.body)} B that are not the {len(body)} B of "
                f"{write_id} for {operation_path(operation)}",
            )
        else:
            self.history.observer.record_pass("I13")
        return frozenset((write_id,))

    def record_violation(self, invariant: str, message: str) -> None:
        self.history.observer.record_violation(invariant, message)


def operation_path(operation: Operation) -> str:
    return format_file_id(operation.file)
