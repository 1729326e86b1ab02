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
        **how: Any,
    ) -> Deferred[Response]:
        return self._caller.ask(self._world.address(node, port), request, seconds=seconds, **how)

    async def request(self, operation: Operation, request: bytes) -> Response:
        """Send a request and record its outcome. Retry a failure on the node `operation.again`."""
        answer = await self._request(operation, request)
        if not operation.again or (answer.status and answer.status < 500):
            return answer
        operation = attrs.evolve(operation, entry=operation.again, patience=0.0)
        second = await self._request(operation, requests.second_attempt(request))
        farewell = second.farewell or answer.farewell
        if farewell is not None and farewell is not answer.farewell:
            farewell.earlier = answer.farewell
        return attrs.evolve(
            second, sent=second.sent or answer.sent, again=answer.sent, farewell=farewell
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
        begun = self.now()
        port = S3_PORT if operation.kind == "delete_version" else API_PORT
        head = operation.kind == "head"
        answer = await self.ask(operation.entry, request, port, timeout_s, head=head, ending=ending)
        outcome = Outcomes(
            operation.kind,
            operation.entry,
            f"{operation.bucket}/{operation.key}",
            begun,
            self.now(),
            answer.status,
            answer.failed,
            operation.patience or (float(timeout) if timeout else PATIENCE_S),
            answer.body.decode("utf-8", "replace") if answer.status >= 500 else "",
            answer.stale,
            not operation.patience
            and operation.options.keys().isdisjoint(("n", "r", "w", "timeout")),
        )
        self.history.watcher.ended(outcome)
        return answer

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
        begun: float,
        shown: frozenset[str],
        context: str,
        newest: bool = False,
    ) -> ObservedRead:
        """Record the result of a read, and save its causal context for later writes."""
        read = ObservedRead(
            *operation.file,
            self.number,
            operation.entry,
            begun,
            self.now(),
            shown,
            newest,
            operation.count("r"),
            operation.options.get("quorum"),
        )
        if context and not newest:
            self.memory[operation.file] = Memory(context, shown)
        self.history.add(read)
        return read

    def named(self, operation: Operation, etag: str) -> str:
        """Return the id of the write with this ETag, or report a violation and return ""."""
        write = self.history.by_etag.get(etag)
        if write is None or write.file != operation.file:
            of = f"{write.id} of {write.file}" if write is not None else "unknown data"
            self.wrong("I2", f"{operation.entry} showed {of} (ETag {etag}) as {where(operation)}")
            return ""
        return write.id

    def whole(
        self, operation: Operation, answer: Response, etag: str, span: tuple[int, int] | None = None
    ) -> frozenset[str]:
        """Verify a response body, and return a set with the id of the write that it came from.

        `span` is the inclusive byte range of a range request.
        """
        name = self.named(operation, etag)
        if not name:
            return frozenset()
        body = self.history.writes[name].body
        if span is not None:
            body = body[span[0] : span[1] + 1]
        if answer.body != body:
            self.wrong(
                "I13",
                f"{operation.entry} gave {len(answer.body)} B that are not the {len(body)} B of "
                f"{name} for {where(operation)}",
            )
        else:
            self.history.watcher.held("I13")
        return frozenset((name,))

    def wrong(self, invariant: str, text: str) -> None:
        self.history.watcher.broken(invariant, text)


def where(operation: Operation) -> str:
    return path(operation.file)
