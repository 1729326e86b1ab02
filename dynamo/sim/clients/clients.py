"""Executes a plan's operations on simulated clients.

Each client has its own machine, and caches the last causal context of each key, reading the key
first if a write needs one. Operations beyond a client's concurrency limits are skipped.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.sim.clients import requests
from dynamo.sim.clients.client import SimulatedClient
from dynamo.sim.clients.feed_readers import SimulatedReader
from dynamo.sim.clients.http_client import Response
from dynamo.sim.clients.operations import OPERATIONS, list_versions, read_key
from dynamo.sim.clients.races import EXACT
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.world.history import FileId, History, ObservedRead, VersionListing
from dynamo.sim.world.plan import Operation, Plan
from dynamo.sim.world.world import World

UNDER_WAY_MAX = 8
TO_ONE_NODE_MAX = 3
SETUP_S = 60.0


class Clients:
    def __init__(self, world: World, plan: Plan, history: History) -> None:
        self._world = world
        self._plan = plan
        self._clients = [PlannedClient(world, history, number) for number in range(plan.clients)]
        self.readers = [
            SimulatedReader(world, reader, number) for number, reader in enumerate(plan.readers)
        ]

    def prepare(self) -> None:
        """Create the buckets, advancing virtual time. Raise `DynamoError` on timeout."""
        deadline = self._world.schedule.now + SETUP_S
        used_buckets = {operation.bucket for operation in self._plan.operations}
        used_buckets |= {reader.bucket for reader in self._plan.readers}
        linearizable_buckets = {
            name: bucket for name, bucket in EXACT.items() if name in used_buckets
        }
        for name, properties in (
            BUCKETS | {n: b.properties for n, b in linearizable_buckets.items()}
        ).items():
            request = requests.put_bucket(name, properties)
            while (response := self.answer(self._world.names[0], request)).status not in (200, 201):
                if self._world.schedule.now > deadline:
                    raise DynamoError(f"Bucket {name} could not be created: {response}.")
                self._world.run_for(0.5)
        for name, bucket in linearizable_buckets.items():
            if bucket.versioning:
                self._set_versioning(name, bucket.versioning)

    def _set_versioning(self, bucket: str, state: str) -> None:
        """Set a bucket's versioning state directly through a coordinator."""
        coordinator = self._world.node(self._world.names[0]).coordinator
        change = coordinator.change_documents(bucket, lambda _: {VERSIONING: state})
        self._world.schedule.wait(change)

    def begin(self) -> None:
        """Schedule the plan's operations relative to the current time."""
        for operation in self._plan.operations:
            self._world.schedule.callLater(operation.at, self.perform, operation)
        for reader in self.readers:
            reader.begin(self._plan.seconds)

    def perform(self, operation: Operation) -> None:
        self._clients[operation.client % len(self._clients)].perform(operation)

    def idle(self) -> bool:
        return not any(client.busy for client in self._clients)

    def ask(self, node: str, request: bytes) -> Deferred[Response]:
        """Send a request that is not in the plan, from the first client."""
        return self._clients[0].ask(node, request)

    async def ask_reconnecting(self, node: str, request: bytes) -> Response:
        """Send an unplanned request, retrying once on a stale keep-alive connection."""
        response = await self.ask(node, request)
        return await self.ask(node, request) if response.stale else response

    def answer(self, node: str, request: bytes) -> Response:
        """Send an unplanned request, and advance virtual time until it completes."""
        return self._world.schedule.wait(self.ask_reconnecting(node, request))

    def complete(self, number: int, kind: str, node: str, file: FileId, of: int = 0) -> None:
        """Run an unplanned operation to completion, advancing virtual time."""
        self.perform(_unplanned(kind, node, file, number, again=node, of=of))
        schedule = self._world.schedule
        schedule.run_while(lambda: not self.idle(), schedule.now + 60.0)

    async def look(
        self, node: str, file: FileId, options: dict[str, str]
    ) -> ObservedRead | Response:
        """Read all siblings of a key for the oracle. Return the response if it is an error."""
        operation = _unplanned("get", node, file, options=options)
        return await read_key(self._clients[0], operation, True)

    async def list_versions(self, node: str, file: FileId) -> VersionListing | None:
        """List a file's versions for the oracle. Return None after two failures."""
        operation = _unplanned("versions", node, file, again=node)
        return await list_versions(self._clients[0], operation)


def _unplanned(kind: str, node: str, file: FileId, number: int = 0, **fields: Any) -> Operation:
    bucket, key = file
    return Operation(
        number=number, at=0.0, client=0, kind=kind, entry=node, bucket=bucket, key=key, **fields
    )


class PlannedClient(SimulatedClient):
    """A client that executes planned operations, honoring their dependencies."""

    def __init__(self, world: World, history: History, number: int) -> None:
        super().__init__(world, history, number)
        self.busy: Counter[str] = Counter()
        """Operations in progress, by node."""

        self._next: dict[int, list[Operation]] = {}
        """Blocked operations, by the number of the operation that they wait for."""

    def perform(self, operation: Operation) -> None:
        """Start an operation once its predecessor is done. Skip it at the concurrency limit."""
        self._next.setdefault(operation.number, [])
        if operation.after in self._next:
            self._next[operation.after].append(operation)
            return
        node = operation.entry
        if self.busy[node] >= TO_ONE_NODE_MAX or self.busy.total() >= UNDER_WAY_MAX:
            self._start_dependents(operation)
            return
        self.busy[node] += 1
        deferred = Deferred.fromCoroutine(OPERATIONS[operation.kind](self, operation))
        self._world.schedule.spawn(deferred.addBoth(self._over, operation))

    def _over(self, result: Any, operation: Operation) -> Any:
        self.busy[operation.entry] -= 1
        if not self.busy[operation.entry]:
            del self.busy[operation.entry]
        self._start_dependents(operation)
        return result

    def _start_dependents(self, operation: Operation) -> None:
        """Start the operations that were blocked on the given operation."""
        for dependent in self._next.pop(operation.number):
            self.perform(dependent)
