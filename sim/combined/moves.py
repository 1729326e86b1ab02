"""Moves and copies files, beside other writers and onto names that have a past.

A move ends as a copy and a delete at that time would, and never deletes a later write. The copy is
a write of its own in the ledger, so all invariants apply to it. It is stored once the request is
acknowledged, or once `DurabilityChecker` sees that the source is deleted. The ledger does not know
which version is current, so that is checked here.
"""

from collections.abc import Coroutine
from math import inf
from random import Random
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from dynamo.features.record_transfer.rules.protocol import RecordsToRestore, RecordsWanted, frame
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from sim.clients.http_client import Response, request_bytes
from sim.combined.client import INLINE_BYTES, FileClient, list_served
from sim.combined.cluster import OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import ClientFile, Excuse, Ledger, Write
from sim.world.plan import Plan, PlannedFault

SCENARIOS_PER_S = 0.4
COLLISIONS_PER_S = 0.1
COPY_SHARE = 0.25
STRICT_WEIGHT = 6
ATTEMPTS = 3
RETRY_PAUSES_S = (0.0, 0.5, 2.0)
WRITE_DELAYS_S = (0.01, 0.05, 0.3)

INTERRUPTING_KINDS = ("partition", "kill", "host_down", "pause")
BURST_SIZE = 3
BURST_PAUSE_S = 0.03


@attrs.define(eq=False)
class _Request:
    """A move or a copy, with all its attempts."""

    source: ClientFile
    target: ClientFile
    is_move: bool
    overwrites: bool = True

    copies: dict[Write, Write] = attrs.field(factory=dict)
    """The copy of each write that the request may find at the source."""

    deleted_write: Write | None = None
    """The write that it claims to have deleted."""

    older_write: Write | None = None
    """A write of the target that was on a drive before the request, and must lose to its copy."""

    order_excuse: Excuse | None = None
    """Why the copy may lose to `older_write` nevertheless."""


class MoveClient:
    def __init__(
        self, cluster: OperatedCluster, ledger: Ledger, checks: DurabilityChecker, plan: Plan
    ) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._ledger = ledger
        self._checks = checks
        self._client = FileClient(cluster, ledger, plan, stream="moved files")
        self._rng = Random(f"{plan.seed}:moves")
        self._collision_client = FileClient(cluster, ledger, plan, stream="colliding files")
        self._collision_rng = Random(f"{plan.seed}:colliding moves")
        self._requests: list[_Request] = []
        self._has_wrong_clocks = False
        self.is_active = "moves" in plan.features
        self.pending_count = 0
        self.response_counts = self._client.response_counts

    def start(self) -> None:
        """Play random scenarios as long as `is_active`."""
        self._play_scenarios()
        self._play_collisions()

    def _play_scenarios(self) -> None:
        if self.is_active:
            delay_s = self._rng.expovariate(SCENARIOS_PER_S)
            self._world.schedule.callLater(delay_s, self._play_scenarios)
            scenarios = (self._rename, self._race, self._replace, self._replace_backed_up)
            self._spawn(self._rng.choice(scenarios)())

    def _play_collisions(self) -> None:
        if self.is_active:
            delay_s = self._collision_rng.expovariate(COLLISIONS_PER_S)
            self._world.schedule.callLater(delay_s, self._play_collisions)
            self._spawn(self._collide())

    def prepare_for(self, step: PlannedFault) -> None:
        """Begin moves and uploads, so that a fault meets them in different phases."""
        if step.kind.startswith("clock"):
            self._has_wrong_clocks = True
            for request in self._requests:
                self._excuse_order(request)
        hosts = [host for host in step.targets if host in self._cluster.running_hosts()]
        if not (self.is_active and hosts and step.kind in INTERRUPTING_KINDS):
            return
        for _ in range(BURST_SIZE):
            self._spawn(self._rng.choice((self._rename, self._race))())
            self._world.run_for(self._rng.uniform(0, BURST_PAUSE_S))
        writes = [self._add_small_write() for _ in range(BURST_SIZE)]
        for write in writes:
            self._spawn(self._replace_upload(hosts[0], write))
        self._await_first_commit(hosts[0], writes)

    async def transfer(self, write: Write, *, is_move: bool) -> None:
        """Move or copy a reserved file to a new name in its bucket."""
        request = _Request(write.file, self._ledger.add_file(write.file.bucket), is_move)
        self._requests.append(request)
        self._expect_copy(request, write)
        await self._send(request)

    def check(self) -> None:
        """Check which versions are current, once the cluster is healthy."""
        for request in self._requests:
            self._check_target(request)
            self._check_source(request)

    # Scenarios.

    async def _rename(self) -> None:
        """Move or copy a file to a new name, or rarely to its own."""
        if (write := await self._take_source()) is None:
            return
        if self._rng.random() < 0.1:
            await self._send_attempt(_Request(write.file, write.file, is_move=True))
        else:
            await self._send(self._plan_request(write, self._add_file()))

    async def _race(self) -> None:
        """Store a file, then move and write it at the same time."""
        client = self._client
        pick_host = self._cluster.pick_host
        file = self._add_file()
        first = client.add_write(file)
        empty_context = (await client.read_current(pick_host(), file)).context
        await self._upload(pick_host(), first)
        response = await client.read_current(pick_host(), file)
        if first.state != "stored" or response.body != first.body:
            return
        is_sibling = file.bucket.has_siblings and bool(empty_context) and self._rng.random() < 0.5
        if not (is_sibling or first.version_id):
            first.state = "uncertain"
        second = client.add_write(file)
        second.body = self._rng.randbytes(len(first.body) - 1)  # A move responds with the size.
        request = self._plan_request(first, self._add_file())
        request.copies[first].successor = self._expect_copy(request, second)  # As a retry may do.

        async def write() -> None:
            await self._sleep(self._rng.uniform(0, self._rng.choice(WRITE_DELAYS_S)))
            context = empty_context if is_sibling else response.context
            await self._upload(pick_host(), second, context)

        await gatherResults(map(Deferred.fromCoroutine, (self._send(request), write())))

    async def _collide(self) -> None:
        """Move two files to one new name at the same time. Neither move may overwrite."""
        client = self._collision_client
        bucket = self._collision_rng.choice(self._ledger.list_open_buckets())
        host = self._cluster.pick_host()
        writes = [client.add_write(self._ledger.add_file(bucket)) for _ in range(2)]
        for write in writes:
            await self._upload(host, write)
        if any(write.state != "stored" for write in writes):
            return
        target = self._ledger.add_file(bucket)
        requests = [_Request(write.file, target, True, overwrites=False) for write in writes]
        self._requests += requests
        for request, write in zip(requests, writes, strict=True):
            self._expect_copy(request, write)
        await gatherResults([Deferred.fromCoroutine(self._send(move, 1)) for move in requests])

    async def _replace(self) -> None:
        await self._replace_upload(self._cluster.pick_host(), self._add_small_write())

    async def _replace_upload(self, host: str, old_write: Write) -> None:
        """Upload a file, and give its name to another one, even if the upload has failed."""
        await self._upload(host, old_write)
        await self.take_name(old_write)

    async def _replace_backed_up(self) -> None:
        """Back a file up, erase it, and give its name to another one. Then restore the backup."""
        old_write = self._add_small_write()
        file = old_write.file
        host = self._cluster.pick_host()
        await self._upload(host, old_write)
        node = self._world.hosts[host].node
        buckets = node.buckets.live.values() if node else ()
        bucket = next((bucket for bucket in buckets if bucket.name == file.bucket.name), None)
        if bucket is None or old_write.state != "stored" or old_write.is_held:
            return
        names = [(file.key, old_write.version_id or "null")]
        wanted = RecordsWanted(bucket.name, bucket.bucket_id, names)
        response = await self._post("backup", "/v1/backup/records", frame(wanted))
        if response.status != 200:
            return
        records = msgspec.msgpack.decode(response.body, type=list[SavedRecord])
        # A wrong clock could order the tombstone after the copy.
        is_erasable = bool(old_write.version_id) or not self._checks.has_wrong_clocks
        if is_erasable and await self._client.erase(host, old_write):
            await self.take_name(old_write)
            restore = RecordsToRestore(bucket.name, bucket.bucket_id, records)
            await self._post("restore", "/v1/backup/files", frame(restore))

    # Their steps.

    async def take_name(self, old_write: Write) -> None:
        """Move or copy a file onto a write that is older by more than healthy clocks differ."""
        is_older = self._was_on_drive(old_write)
        await self._sleep(CLOCK_SKEW_MS / 1000)
        if old_write in self._ledger.trial_writes or (write := await self._take_source()) is None:
            return
        request = self._plan_request(write, old_write.file)
        if not old_write.version_id:
            old_write.state = "uncertain"
        if is_older:
            request.older_write = old_write
            self._excuse_order(request)
        else:
            request.copies[write].successor = old_write
        await self._send(request)

    def _excuse_order(self, request: _Request) -> None:
        """Let a copy lose to the older write if a clock was wrong before its acknowledgment."""
        for copy in request.copies.values():
            if self._has_wrong_clocks and request.older_write and copy.stored_at == inf:
                copy.successor = request.older_write
                request.order_excuse = Excuse.WRONG_CLOCK

    async def _take_source(self) -> Write | None:
        """Reserve a file of any client that has one write, or else try to upload one."""
        writes = [
            write
            for write in self._ledger.list_changeable()
            if write.file.writes == [write] and not (write.file.has_marker or write.loss_excuse)
        ]
        if writes:
            write = self._rng.choice(writes)
            write.file.is_changeable = False
        else:
            write = self._client.add_write(self._add_file())
            await self._upload(self._cluster.pick_host(), write)
        return write if write.state == "stored" else None

    def _plan_request(self, write: Write, target: ClientFile) -> _Request:
        request = _Request(write.file, target, is_move=self._rng.random() >= COPY_SHARE)
        self._requests.append(request)
        self._expect_copy(request, write)
        return request

    def _expect_copy(self, request: _Request, write: Write) -> Write:
        copy = request.copies[write] = self._ledger.add_write(request.target, write.body)
        self._checks.inspector.expect_copy(write, copy)
        if request.is_move:
            write.moved_to = copy
            write.file.has_marker |= write.file.bucket.is_versioned
        return copy

    async def _send(self, request: _Request, attempts: int = ATTEMPTS) -> None:
        for attempt in range(attempts):
            response = await self._send_attempt(request)
            if response.status == 200 and not response.failed:
                self._record_result(request, msgspec.json.decode(response.body), attempt > 0)
            if not response.failed and response.status < 500:
                return
            await self._sleep(self._rng.choice(RETRY_PAUSES_S))

    def _record_result(self, request: _Request, result: dict[str, Any], is_retry: bool) -> None:
        (write,) = (write for write in request.copies if len(write.body) == result["size"])
        copy = request.copies[write]
        copy.state = "stored"
        copy.stored_at = self._world.elapsed()
        public_id = result["id"]
        copy.record_version_id(public_id.removeprefix("null") if is_version_id(public_id) else "")
        if is_retry or len(request.copies) > 1:
            return  # Another attempt or write may still take effect.
        if request.target.writes == [copy]:
            request.target.is_changeable = bool(copy.version_id) == copy.file.bucket.is_versioned
        if not request.is_move:
            request.source.is_changeable = bool(write.version_id) == write.file.bucket.is_versioned
        elif result["source_deleted"]:
            request.deleted_write = write
            if not write.file.bucket.is_versioned:
                write.state = "removed"

    async def _send_attempt(self, request: _Request) -> Response:
        route = "move" if request.is_move else "copy"
        source, target = request.source, request.target
        fields = {} if request.overwrites else {"overwrite": False}
        body = msgspec.json.encode({"bucket": source.bucket.name, "key": source.key, **fields})
        self._world.trace.add("mover", f"begins to {route} {source} to {target}")
        path = f"/v1/buckets/{target.bucket.name}/{route}/{target.key}"
        return await self._post(route, path, body, idempotency_key=f"{source.key}-{target.key}")

    async def _post(
        self, label: str, path: str, body: bytes, idempotency_key: str = ""
    ) -> Response:
        host = self._cluster.pick_host()
        headers = [(b"Idempotency-Key", idempotency_key.encode())] if idempotency_key else []
        request = request_bytes(b"POST", path.encode(), headers, body)
        response = await self._cluster.send(host, request)
        outcome = response.failed or response.status
        self.response_counts[f"{label} {outcome}"] += 1
        self._world.trace.add("mover", f"{host} POST {path}: {outcome} {response.body[:200]!r}")
        return response

    async def _upload(self, host: str, write: Write, context: str = "") -> None:
        await self._client.store(host, write, context)
        write.file.is_changeable = False

    def _add_file(self) -> ClientFile:
        return self._ledger.add_file(self._rng.choice(self._ledger.list_open_buckets()))

    def _add_small_write(self) -> Write:
        """Prefer the buckets in which a move is a conditional write."""
        buckets = self._ledger.list_open_buckets()
        weights = [STRICT_WEIGHT if bucket.is_strict else 1 for bucket in buckets]
        (bucket,) = self._rng.choices(buckets, weights)
        file = self._ledger.add_file(bucket)
        return self._ledger.add_write(file, self._rng.randbytes(INLINE_BYTES))

    def _await_first_commit(self, host: str, writes: list[Write]) -> None:
        """Stop the time when a host has stored one of these writes, which others may still lack."""
        drives = {host: self._cluster.drives[host]}

        def has_none() -> bool:
            (drive,) = self._checks.inspector.intact_contents(drives)
            return not any(write.number in drive.writes for write in writes)

        self._world.schedule.run_while(has_none, self._world.schedule.now + BURST_PAUSE_S)

    def _was_on_drive(self, write: Write) -> bool:
        self._checks.read_drives()
        return write.number in self._checks.inspector.contents_by_write

    def _sleep(self, seconds: float) -> Deferred[None]:
        return deferLater(self._cluster.reactor, seconds)

    def _spawn(self, scenario: Coroutine[Any, Any, None]) -> None:
        async def play() -> None:
            self.pending_count += 1
            await scenario
            self.pending_count -= 1

        self._world.schedule.spawn(play())

    # Checks.

    def _check_target(self, request: _Request) -> None:
        for copy in request.copies.values():
            if request.older_write and copy.state == "stored":
                served = list_served(request.target, self._read_current(request.target))
                symptom = f"is a copy, and has lost to the older {request.older_write}"
                has_lost = served == [request.older_write]
                excuse = copy.loss_excuse or request.order_excuse
                self._checks.judge("I1", has_lost, excuse, copy, symptom)

    def _check_source(self, request: _Request) -> None:
        """Check that a delete marker hides the version that was moved, and no later one."""
        write, copy = list(request.copies.items())[-1]
        if not (request.is_move and write.version_id and write.state == "stored"):
            return
        checks = self._checks
        response = self._read_current(request.source)
        if b"NoSuchKey" in response.body:
            is_lost = copy.state == "uncertain" and not self._was_on_drive(copy)
            symptom = "is hidden by a move that has not copied it"
            checks.judge("I1", is_lost, write.loss_excuse, write, symptom)
        elif write is request.deleted_write:
            is_current = response.body == write.body
            excuse = checks.find_replica_excuse(write.file)
            checks.judge("I3", is_current, excuse, write, "is current after a move")

    def _read_current(self, file: ClientFile) -> Response:
        return self._world.schedule.wait(self._client.read_current(self._cluster.pick_host(), file))
