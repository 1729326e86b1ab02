"""A simulated client that sends requests, verifies response bodies and records the results."""

from __future__ import annotations

from typing import Any

import attrs
from twisted.internet.defer import Deferred

from dynamo.sim.clients import requests
from dynamo.sim.clients.http_client import Ending, HttpClient, Response
from dynamo.sim.world.history import FileId, History, Memory, ObservedRead, Outcomes, path
from dynamo.sim.world.plan import Operation
from dynamo.sim.world.reactor import Reactor
from dynamo.sim.world.world import API_PORT, S3_PORT, World

PATIENCE_S = 12.0
"""Default client timeout; longer than a node's own request timeout."""


class SimulatedClient:
    def __init__(self, world: World, history: History, number: int) -> None:
        self.number = number
        self.history = history
        self._world = world
        reactor = Reactor(world.client_machine(f"c{number + 1}", number + 1))
        self._caller = HttpClient(reactor)
        self.now = world.schedule.seconds
        self.memory: dict[FileId, Memory] = {}

    def ask(
        self,
        node: str,
        request: bytes,
        port: int = API_PORT,
        seconds: float = PATIENCE_S,
        **options: Any,
    ) -> Deferred[Response]:
        return self._caller.ask(
            self._world.address(node, port), request, seconds=seconds, **options
        )

    async def request(self, operation: Operation, request: bytes) -> Response:
        """Send a request and record its outcome. Retry a failure on the node `operation.again`."""
        response = await self._request(operation, request)
        if not operation.again or (response.status and response.status < 500):
            return response
        operation = attrs.evolve(operation, entry=operation.again, patience=0.0)
        retry_response = await self._request(operation, requests.second_attempt(request))
        disconnect = retry_response.farewell or response.farewell
        if disconnect is not None and disconnect is not response.farewell:
            disconnect.earlier = response.farewell
        return attrs.evolve(
            retry_response,
            sent=retry_response.sent or response.sent,
            again=response.sent,
            farewell=disconnect,
        )

    async def _request(self, operation: Operation, request: bytes) -> Response:
        timeout = operation.options.get("timeout")
        timeout_s = operation.patience or (float(timeout) + 2.0 if timeout else PATIENCE_S)
        ending: Ending = "reset"
        if operation.patience > 0.0:
            # Only requests with an `Idempotency-Key` may leave the first connection open.
            endings: list[Ending] = (
                ["close", "reset", "hold"] if operation.again else ["close", "reset"]
            )
            ending = endings[operation.number % len(endings)]
        started_at = self.now()
        port = S3_PORT if operation.kind == "delete_version" else API_PORT
        is_head = operation.kind == "head"
        response = await self.ask(
            operation.entry, request, port, timeout_s, head=is_head, ending=ending
        )
        outcome = Outcomes(
            operation.kind,
            operation.entry,
            f"{operation.bucket}/{operation.key}",
            started_at,
            self.now(),
            response.status,
            response.failed,
            operation.patience or (float(timeout) if timeout else PATIENCE_S),
            response.body.decode("utf-8", "replace") if response.status >= 500 else "",
            response.stale,
            not operation.patience
            and operation.options.keys().isdisjoint(("n", "r", "w", "timeout")),
        )
        self.history.watcher.ended(outcome)
        return response

    async def on_object(
        self, operation: Operation, method: bytes, *headers: tuple[bytes, bytes], **options: str
    ) -> Response:
        """Send a bodyless request for the operation's file."""
        options = operation.options | options
        request = requests.on_object(method, *operation.file, options, list(headers))
        return await self.request(operation, request)

    # Reading.

    def saw(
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
            operation.count("r"),
            operation.options.get("quorum"),
        )
        if context and not newest:
            self.memory[operation.file] = Memory(context, visible_ids)
        self.history.add(read)
        return read

    def named(self, operation: Operation, etag: str) -> str:
        """Return the id of the write with this ETag, or report a violation and return ""."""
        write = self.history.by_etag.get(etag)
        if write is None or write.file != operation.file:
            origin = f"{write.id} of {write.file}" if write is not None else "unknown data"
            self.wrong(
                "I2", f"{operation.entry} showed {origin} (ETag {etag}) as {where(operation)}"
            )
            return ""
        return write.id

    def whole(
        self,
        operation: Operation,
        response: Response,
        etag: str,
        span: tuple[int, int] | None = None,
    ) -> frozenset[str]:
        """Verify a response body, and return a set with the id of the write that it came from.

        `span` is the inclusive byte range of a range request.
        """
        write_id = self.named(operation, etag)
        if not write_id:
            return frozenset()
        body = self.history.writes[write_id].body
        if span is not None:
            body = body[span[0] : span[1] + 1]
        if response.body != body:
            self.wrong(
                "I13",
                f"{operation.entry} gave {len(response.body)} B that are not the {len(body)} B of "
                f"{write_id} for {where(operation)}",
            )
        else:
            self.history.watcher.held("I13")
        return frozenset((write_id,))

    def wrong(self, invariant: str, message: str) -> None:
        self.history.watcher.broken(invariant, message)


def where(operation: Operation) -> str:
    return path(operation.file)
