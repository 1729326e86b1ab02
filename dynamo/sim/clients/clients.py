"""The simulated clients, which send the requests of the plan and record the answers.

Each client has a machine of its own. For each key, it remembers the context that it last read, and
the versions that came with it. If a write needs a context and the client has none, it reads the key
first. A client only sends a few requests at once. If it is still waiting for a node, it skips
further requests to that node.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.sim.clients import requests
from dynamo.sim.clients.client import PATIENCE_S, SimulatedClient
from dynamo.sim.clients.feed_readers import SimulatedReader
from dynamo.sim.clients.http_client import Response
from dynamo.sim.clients.operations import OPERATIONS, list_versions, read_key
from dynamo.sim.clients.races import EXACT
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.world.history import History, Place, ReadRow, VersionListing
from dynamo.sim.world.plan import Operation, Plan
from dynamo.sim.world.world import World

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
            PlannedClient(world, history, number, self.counts) for number in range(plan.clients)
        ]
        self.readers = [SimulatedReader(world, each, n) for n, each in enumerate(plan.readers)]

    def prepare(self) -> None:
        """Create the buckets. Raise `DynamoError` if that takes too long. Simulated time passes."""
        end = self._world.schedule.now + SETUP_S
        used = {operation.bucket for operation in self._plan.operations}
        used |= {reader.bucket for reader in self._plan.readers}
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
        for reader in self.readers:
            reader.begin(self._plan.seconds)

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

    async def list_versions(self, node: str, place: Place) -> VersionListing | None:
        """List the versions of a file outside the plan. Return None if that fails twice."""
        operation = Operation(
            number=0, at=0.0, client=0, kind="versions", entry=node, again=node,
            bucket=place[0], key=place[1],
        )  # fmt: skip
        return await list_versions(self._clients[0], operation)


class PlannedClient(SimulatedClient):
    """A client that begins the operations of the plan."""

    def __init__(self, world: World, history: History, number: int, counts: Counter[str]) -> None:
        super().__init__(world, history, number)
        self.busy: Counter[str] = Counter()
        """Operations in progress, by node."""

        self._counts = counts
        self._next: dict[int, list[Operation]] = {}
        """Operations that must wait for another one to end, by the number of that other one."""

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
