"""Executes a plan's operations on simulated clients.

Each client has its own machine, and caches the last causal context of each key, reading the key
first if a write needs one. Operations beyond a client's concurrency limits are skipped.
"""

from collections import Counter
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.model.formats.versions import VERSIONING
from sim.clients import requests
from sim.clients.client import SimulatedClient
from sim.clients.feed_readers import SimulatedFeedReader
from sim.clients.http_client import Response
from sim.clients.operations import OPERATIONS, list_versions, read_key
from sim.clients.races import LINEARIZABLE_BUCKETS
from sim.clients.workload import BUCKETS
from sim.world.history import FileId, History, ObservedRead, VersionListing
from sim.world.plan import Operation, Plan
from sim.world.world import World

IN_FLIGHT_MAX = 8
IN_FLIGHT_PER_NODE_MAX = 3
SETUP_TIMEOUT_S = 60.0


class WorkloadRunner:
    def __init__(self, world: World, plan: Plan, history: History) -> None:
        self._world = world
        self._plan = plan
        self._clients = [PlannedClient(world, history, number) for number in range(plan.clients)]
        self.readers = [
            SimulatedFeedReader(world, reader, number) for number, reader in enumerate(plan.readers)
        ]

    def create_buckets(self) -> None:
        """Create the buckets, advancing virtual time. Raise `DynamoError` on timeout."""
        deadline = self._world.schedule.now + SETUP_TIMEOUT_S
        used_buckets = {operation.bucket for operation in self._plan.operations}
        used_buckets |= {reader.bucket for reader in self._plan.readers}
        linearizable_buckets = {
            name: bucket for name, bucket in LINEARIZABLE_BUCKETS.items() if name in used_buckets
        }
        all_buckets = BUCKETS | {n: b.properties for n, b in linearizable_buckets.items()}
        node = self._world.names[0]
        for name, properties in all_buckets.items():
            request = requests.put_bucket(name, properties)
            while (response := self.send_and_wait(node, request)).status not in (200, 201):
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

    def schedule_operations(self) -> None:
        """Schedule the plan's operations relative to the current time."""
        for operation in self._plan.operations:
            self._world.schedule.callLater(operation.at, self.perform, operation)
        for reader in self.readers:
            reader.begin(self._plan.seconds)

    def perform(self, operation: Operation) -> None:
        self._clients[operation.client % len(self._clients)].perform(operation)

    def is_idle(self) -> bool:
        return not any(client.in_flight for client in self._clients)

    def send(self, node: str, request: bytes) -> Deferred[Response]:
        """Send a request that is not in the plan, from the first client."""
        return self._clients[0].send(node, request)

    async def send_reconnecting(self, node: str, request: bytes) -> Response:
        """Send an unplanned request, retrying once on a stale keep-alive connection."""
        response = await self.send(node, request)
        return await self.send(node, request) if response.stale else response

    def send_and_wait(self, node: str, request: bytes) -> Response:
        """Send an unplanned request, and advance virtual time until it completes."""
        return self._world.schedule.wait(self.send_reconnecting(node, request))

    def run_operation(
        self, number: int, kind: str, node: str, file: FileId, repeated_number: int = 0
    ) -> None:
        """Run an unplanned operation to completion, advancing virtual time."""
        self.perform(_unplanned_operation(kind, node, file, number, again=node, of=repeated_number))
        schedule = self._world.schedule
        schedule.run_while(lambda: not self.is_idle(), schedule.now + 60.0)

    async def read_siblings(
        self, node: str, file: FileId, options: dict[str, str]
    ) -> ObservedRead | Response:
        """Read all siblings of a key for the oracle. Return the response if it is an error."""
        operation = _unplanned_operation("get", node, file, options=options)
        return await read_key(self._clients[0], operation, True)

    async def list_versions(self, node: str, file: FileId) -> VersionListing | None:
        """List a file's versions for the oracle. Return None after two failures."""
        operation = _unplanned_operation("versions", node, file, again=node)
        return await list_versions(self._clients[0], operation)


def _unplanned_operation(
    kind: str, node: str, file: FileId, number: int = 0, **fields: Any
) -> Operation:
    bucket, key = file
    return Operation(
        number=number, at=0.0, client=0, kind=kind, entry=node, bucket=bucket, key=key, **fields
    )


class PlannedClient(SimulatedClient):
    """A client that executes planned operations, honoring their dependencies."""

    def __init__(self, world: World, history: History, number: int) -> None:
        super().__init__(world, history, number)
        self.in_flight: Counter[str] = Counter()
        """Operations in progress, by node."""

        self._dependents: dict[int, list[Operation]] = {}
        """Blocked operations, by the number of the operation that they wait for."""

    def perform(self, operation: Operation) -> None:
        """Start an operation once its predecessor is done. Skip it at the concurrency limit."""
        self._dependents.setdefault(operation.number, [])
        if operation.after in self._dependents:
            self._dependents[operation.after].append(operation)
            return
        node = operation.entry
        if (
            self.in_flight[node] >= IN_FLIGHT_PER_NODE_MAX
            or self.in_flight.total() >= IN_FLIGHT_MAX
        ):
            self._start_dependents(operation)
            return
        self.in_flight[node] += 1
        deferred = Deferred.fromCoroutine(OPERATIONS[operation.kind](self, operation))
        self._world.schedule.spawn(deferred.addBoth(self._finish_operation, operation))

    def _finish_operation(self, result: Any, operation: Operation) -> Any:
        self.in_flight[operation.entry] -= 1
        if not self.in_flight[operation.entry]:
            del self.in_flight[operation.entry]
        self._start_dependents(operation)
        return result

    def _start_dependents(self, operation: Operation) -> None:
        """Start the operations that were blocked on the given operation."""
        for dependent in self._dependents.pop(operation.number):
            self.perform(dependent)
