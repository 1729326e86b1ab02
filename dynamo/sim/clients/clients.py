"""The simulated clients, which send the requests of the plan and record the answers.

Each client has a machine of its own. For each key, it remembers the context that it last read, and
the versions that came with it. If a write needs a context and the client has none, it reads the key
first. A client only sends a few requests at once. If it is still waiting for a node, it skips
further requests to that node.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

import attrs
from twisted.internet.defer import Deferred

from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.file_versions import VERSIONING
from dynamo.errors import DynamoError
from dynamo.sim.clients import requests
from dynamo.sim.clients.http_client import Ending, HttpClient, Response
from dynamo.sim.clients.operations import OPERATIONS, read_key, where
from dynamo.sim.clients.races import EXACT
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.world.history import History, Memory, Outcomes, Place, ReadRow
from dynamo.sim.world.plan import Operation, Plan
from dynamo.sim.world.reactor import Reactor
from dynamo.sim.world.world import API_PORT, World

PATIENCE_S = 12.0
"""Seconds for which a client waits for an answer. A node always answers a little earlier."""

UNDER_WAY_MAX = 8
TO_ONE_NODE_MAX = 3
SETUP_S = 60.0


class Clients:
    """All clients of a run."""

    def __init__(self, world: World, plan: Plan, history: History) -> None:
        self.counts: Counter[str] = Counter()
        """Operations by kind, and those that were left out as "skipped"."""
        self._world = world
        self._plan = plan
        self._clients = [
            SimulatedClient(world, history, number, self.counts) for number in range(plan.clients)
        ]

    def prepare(self) -> None:
        """Create the buckets. Raise `DynamoError` if that takes too long. Simulated time passes."""
        end = self._world.schedule.now + SETUP_S
        used = {operation.bucket for operation in self._plan.operations}
        exact = {name: bucket for name, bucket in EXACT.items() if name in used}
        for name, properties in (BUCKETS | {n: b.properties for n, b in exact.items()}).items():
            request = requests.put_bucket(name, properties)
            while (answer := self._wait_for(request)).status not in (200, 201):
                if self._world.schedule.now > end:
                    raise DynamoError(f"Bucket {name} could not be made: {answer}.")
                self._world.run_for(0.5)
        for name, bucket in exact.items():
            if bucket.versioning:
                self._set_versioning(name, bucket.versioning)

    def _set_versioning(self, bucket: str, state: str) -> None:
        """Set the versioning of a bucket. Only S3 has a request for that, so ask a coordinator."""
        world, outcomes = self._world, list[object]()
        coordinator = world.node(world.names[0]).coordinator
        change = coordinator.change_documents(bucket, lambda _: {VERSIONING: state})
        Deferred.fromCoroutine(change).addBoth(outcomes.append)
        world.schedule.run_while(lambda: not outcomes, world.schedule.now + SETUP_S)
        if not (outcomes and isinstance(outcomes[0], Bucket)):
            raise DynamoError(f"The versioning of bucket {bucket} could not be set: {outcomes}.")

    def _wait_for(self, request: bytes) -> Response:
        """Send a request to the first node, and run the simulation until there is an answer."""
        got: list[Response] = []
        self.ask(self._world.names[0], request).addCallback(got.append)
        schedule = self._world.schedule
        schedule.run_while(lambda: not got, schedule.now + 2 * PATIENCE_S)
        return got[0]

    def begin(self) -> None:
        """Schedule the operations of the plan, which count their time from now."""
        for operation in self._plan.operations:
            self._world.schedule.callLater(operation.at, self.perform, operation)

    def perform(self, operation: Operation) -> None:
        """Begin an operation now."""
        self._clients[operation.client % len(self._clients)].perform(operation)

    def idle(self) -> bool:
        """Return whether no operation is in progress."""
        return not any(client.busy for client in self._clients)

    def ask(self, node: str, request: bytes) -> Deferred[Response]:
        """Send a request that is not in the plan, from the first client."""
        return self._clients[0].ask(node, request)

    async def look(self, node: str, place: Place, options: dict[str, str]) -> ReadRow | Response:
        """Read a key outside the plan, from the first client. Return the answer if it is no
        read."""
        return await self._clients[0].get(node, place, options, whole=True)


class SimulatedClient:
    """A client on a machine of its own."""

    def __init__(self, world: World, history: History, number: int, counts: Counter[str]) -> None:
        self.number = number
        self.history = history
        self.busy: Counter[str] = Counter()
        """Operations in progress, by node."""

        self._counts = counts
        self._world = world
        reactor = Reactor(world.client_machine(f"c{number + 1}", number + 1))
        self._caller = HttpClient(reactor)
        self.now = world.schedule.seconds
        self.memory: dict[Place, Memory] = {}
        self._next: dict[int, list[Operation]] = {}
        """Operations that must wait for another one to end, by the number of that other one."""

    def ask(
        self,
        node: str,
        request: bytes,
        *,
        head: bool = False,
        seconds: float = PATIENCE_S,
        ending: Ending = "reset",
    ) -> Deferred[Response]:
        """Send a request to a node (`HttpClient.ask`)."""
        place = (self._world.hosts[node].machine.ip, API_PORT)
        return self._caller.ask(place, request, head=head, seconds=seconds, ending=ending)

    def perform(self, operation: Operation) -> None:
        """Begin an operation, or skip it if this client has too many in progress.

        An operation that must follow another one waits for that one.
        """
        self._next.setdefault(operation.number, [])
        if operation.after in self._next:
            self._next[operation.after].append(operation)
            return
        entry = operation.entry
        if self.busy[entry] >= TO_ONE_NODE_MAX or self.busy.total() >= UNDER_WAY_MAX:
            self._counts["skipped"] += 1
            self._go_on(operation)
            return
        self.busy[entry] += 1
        self._counts[operation.kind] += 1
        done = Deferred.fromCoroutine(OPERATIONS[operation.kind](self, operation))
        done.addBoth(self._over, operation)
        # An exception here is an error in the simulator, so it ends the run.
        done.addErrback(lambda f: self._world.schedule.callLater(0.0, f.raiseException))

    def _over(self, result: Any, operation: Operation) -> Any:
        self.busy[operation.entry] -= 1
        if not self.busy[operation.entry]:
            del self.busy[operation.entry]
        self._go_on(operation)
        return result

    def _go_on(self, operation: Operation) -> None:
        """Begin the operations that waited for this one."""
        for following in self._next.pop(operation.number):
            self.perform(following)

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
        answer = await self.ask(
            operation.entry, request, head=head, seconds=patience, ending=ending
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

    async def get(
        self, node: str, place: Place, options: dict[str, str], *, whole: bool
    ) -> ReadRow | Response:
        """Read all versions of a key. Return the answer if it is an error.

        With `whole`, also read the bytes of each sibling.
        """
        operation = Operation(
            number=0, at=0.0, client=self.number, kind="get", entry=node,
            bucket=place[0], key=place[1], options=options,
        )  # fmt: skip
        return await read_key(self, operation, whole)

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
