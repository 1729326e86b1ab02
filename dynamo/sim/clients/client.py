"""A simulated client: it sends requests, checks the bytes of answers, and records what it saw."""

from __future__ import annotations

import attrs
from twisted.internet.defer import Deferred

from dynamo.sim.clients import requests
from dynamo.sim.clients.http_client import Ending, HttpClient, Response
from dynamo.sim.world.history import History, Memory, Outcomes, Place, ReadRow
from dynamo.sim.world.plan import Operation
from dynamo.sim.world.reactor import Reactor
from dynamo.sim.world.world import API_PORT, S3_PORT, World

PATIENCE_S = 12.0
"""Seconds for which a client waits for an answer. A node always answers a little earlier."""


class SimulatedClient:
    """A client on a machine of its own."""

    def __init__(self, world: World, history: History, number: int) -> None:
        self.number = number
        self.history = history
        self._world = world
        reactor = Reactor(world.client_machine(f"c{number + 1}", number + 1))
        self._caller = HttpClient(reactor)
        self.now = world.schedule.seconds
        self.memory: dict[Place, Memory] = {}

    def ask(
        self,
        node: str,
        request: bytes,
        *,
        head: bool = False,
        seconds: float = PATIENCE_S,
        ending: Ending = "reset",
        port: int = API_PORT,
    ) -> Deferred[Response]:
        """Send a request to a node (`HttpClient.ask`)."""
        place = (self._world.hosts[node].machine.ip, port)
        return self._caller.ask(place, request, head=head, seconds=seconds, ending=ending)

    async def request(
        self, operation: Operation, request: bytes, *, target: str = "", head: bool = False
    ) -> Response:
        """Send a request of an operation and record its outcome.

        If there is no answer, some operations send the same request again to another node.
        """
        answer = await self._request(operation, request, target, head)
        if not operation.again or (answer.status and answer.status < 500):
            return answer
        operation = attrs.evolve(operation, entry=operation.again, patience=0.0)
        second = await self._request(operation, requests.second_try(request), target, head)
        farewell = second.farewell or answer.farewell
        if farewell is not None and farewell is not answer.farewell:
            farewell.earlier = answer.farewell
        return attrs.evolve(
            second, sent=second.sent or answer.sent, again=answer.sent, farewell=farewell
        )

    async def _request(
        self, operation: Operation, request: bytes, target: str, head: bool
    ) -> Response:
        timeout = operation.options.get("timeout")
        patience = operation.patience or (float(timeout) + 2.0 if timeout else PATIENCE_S)
        ending: Ending = "reset"
        if operation.patience > 0.0:
            # Without an `Idempotency-Key`, the same request on two connections counts as two.
            endings: list[Ending] = (
                ["close", "reset", "hold"] if operation.again else ["close", "reset"]
            )
            ending = endings[operation.number % len(endings)]
        begun = self.now()
        port = S3_PORT if operation.kind == "delete_version" else API_PORT
        answer = await self.ask(
            operation.entry, request, head=head, seconds=patience, ending=ending, port=port
        )
        if self.history.watcher is not None:
            self.history.watcher.ended(
                Outcomes(
                    operation.kind,
                    operation.entry,
                    target or f"{operation.bucket}/{operation.key}",
                    begun,
                    self.now(),
                    answer.status,
                    answer.failed,
                    operation.patience or (float(timeout) if timeout else PATIENCE_S),
                    answer.body.decode("utf-8", "replace") if answer.status >= 500 else "",
                    answer.stale,
                )
            )
        return answer

    # Reading.

    def saw(
        self,
        operation: Operation,
        begun: float,
        shown: frozenset[str],
        context: str,
        newest: bool = False,
    ) -> ReadRow:
        """Record which versions a read has shown. Remember their context for later writes."""
        r = operation.options.get("r")
        read = ReadRow(
            operation.bucket,
            operation.key,
            self.number,
            operation.entry,
            begun,
            self.now(),
            shown,
            newest,
            None if r is None else int(r),
            operation.options.get("quorum"),
        )
        if context and not newest:
            place = (operation.bucket, operation.key)
            self.memory[place] = Memory(context, shown, begun)
        self.history.add(read)
        return read

    def named(self, operation: Operation, etag: str) -> str:
        """Return the id of the write whose bytes have this ETag.

        If no write to this key has it, report a violation and return "".
        """
        write = self.history.by_etag.get(etag)
        if write is None or write.place != (operation.bucket, operation.key):
            of = f"{write.id} of {write.place}" if write is not None else "nobody's bytes"
            self.wrong("I2", f"{operation.entry} showed {of} (ETag {etag}) as {where(operation)}")
            return ""
        return write.id

    def whole(
        self, operation: Operation, answer: Response, etag: str, span: tuple[int, int] | None = None
    ) -> frozenset[str]:
        """Check the bytes of an answer. Return the id of their version in a set.

        `span` has the first and the last byte if only a range was requested.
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
        elif self.history.watcher is not None:
            self.history.watcher.held("I13")
        return frozenset((name,))

    def wrong(self, invariant: str, text: str) -> None:
        if self.history.watcher is not None:
            self.history.watcher.wrong(invariant, text)


def where(operation: Operation) -> str:
    return f"{operation.bucket}/{operation.key[:40]}"
