"""Copies, moves, completes and reads files while a host pauses, and deletes their sources.

The ledger has all these writes, so the checks of durability, redundancy and space apply to them.
It does not know which version is current, so strict reads and listings are checked here.
"""

from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from sim.combined.client import CHUNKS_MAX, FileClient, list_served
from sim.combined.cluster import OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import ClientFile, Ledger, Write
from sim.combined.moves import MoveClient
from sim.combined.pauses import LEAD_MAX_S
from sim.combined.plan import CHUNK_BYTES
from sim.world.plan import Plan, PlannedBucket, PlannedFault

KINDS = ("begin_transfers",)

BUCKETS_MAX = 2


class TransferClient(FileClient):
    def __init__(
        self,
        cluster: OperatedCluster,
        ledger: Ledger,
        checks: DurabilityChecker,
        mover: MoveClient,
        plan: Plan,
    ) -> None:
        super().__init__(cluster, ledger, plan, stream="transferred files")
        self._checks = checks
        self._mover = mover
        self._paused_host = ""
        self._resumes_at = 0.0
        self._waiting: list[Deferred[None]] = []
        self._is_preparing = False

    def run_step(self, step: PlannedFault) -> bool:
        """Store the sources, and then start the requests that the next pause meets."""
        world = self._cluster.world
        buckets = self._ledger.list_open_buckets()
        self._rng.shuffle(buckets)
        buckets.sort(key=lambda bucket: not bucket.is_versioned)
        scenarios = [
            scenario(bucket)
            for bucket in buckets[:BUCKETS_MAX]
            for scenario in (self._copy, self._move, self._complete, self._read_versions)
        ]
        (self._paused_host,) = step.targets
        self._is_preparing = True
        for scenario in scenarios:
            world.schedule.spawn(self._play(scenario))
        world.run_until(lambda: len(self._waiting) >= len(scenarios), 0.02, 1.0)
        self._is_preparing = False
        self._resumes_at = world.elapsed() + step.seconds
        waiting, self._waiting = self._waiting, []
        for start in waiting:
            start.callback(None)
        return bool(waiting)

    async def _play(self, scenario: Coroutine[Any, Any, None]) -> None:
        self.pending_count += 1
        await scenario
        self.pending_count -= 1

    # Scenarios.

    async def _copy(self, bucket: PlannedBucket) -> None:
        """Delete the source of a copy, either as soon as that is acknowledged or meanwhile."""
        source = self._add_large_write(self._ledger.add_file(bucket))
        context = await self._store_source(source)
        await self._await_pause()
        if context is None:
            return
        copying = Deferred.fromCoroutine(self._transfer(source, is_move=False))
        is_racing = self._rng.random() < 0.3
        await (self._sleep(LEAD_MAX_S) if is_racing else copying)
        await self._remove(source, context)
        if is_racing:
            await copying

    async def _move(self, bucket: PlannedBucket) -> None:
        source = self._add_large_write(self._ledger.add_file(bucket))
        context = await self._store_source(source)
        await self._await_pause()
        if context is not None:
            await self._transfer(source, is_move=True)

    async def _complete(self, bucket: PlannedBucket) -> None:
        """Complete an upload, which deletes its parts. Sometimes delete the file too."""
        write = self._add_large_write(self._ledger.add_file(bucket))
        self._record_upload(write, await self._upload_parts(write))
        if write.file.is_changeable and self._rng.random() < 0.3:
            await self.delete(write)

    async def _read_versions(self, bucket: PlannedBucket) -> None:
        """Add a version, and delete both in turn. Without versioning, delete the only one."""
        file = self._ledger.add_file(bucket)
        writes = [self._add_large_write(file)]
        context = await self._store_source(writes[0])
        await self._await_pause()

        async def check() -> None:
            await self.check_reads(file, writes[-1] if writes else None)

        if context is None:
            return
        await check()
        if writes[0].version_id:
            writes.append(self.add_write(file))
            if await self._store_source(writes[-1]) is None or not writes[-1].version_id:
                return
            await check()
        while writes:
            write = writes.pop()
            requests = self._read_during_delete(write), self._remove(write, context)
            await gatherResults(list(map(Deferred.fromCoroutine, requests)))
            if write.state != "removed":
                return
            await check()
        remaining_s = max(self._resumes_at - self._cluster.world.elapsed(), 0)
        await deferLater(self._cluster.reactor, remaining_s + self._rng.uniform(0, LEAD_MAX_S))
        await check()

    # Their steps.

    def _add_large_write(self, file: ClientFile) -> Write:
        size = self._rng.randint(CHUNK_BYTES + 1, CHUNKS_MAX * CHUNK_BYTES)
        return self._ledger.add_write(file, self._rng.randbytes(size))

    async def _store_source(self, write: Write) -> str | None:
        """Store and reserve a file. Return its context, or None after any failure."""
        host = self._pick_coordinator()
        await self.store(host, write, "")
        is_usable = write.file.is_changeable and write.state == "stored"
        write.file.is_changeable = False
        if not is_usable:
            return None
        response = await self.read(host, write)
        return response.context if response.body == write.body else None

    async def _transfer(self, source: Write, *, is_move: bool) -> None:
        await self._mover.transfer(source, is_move=is_move)
        source.file.is_changeable = False

    async def _remove(self, write: Write, context: str) -> None:
        context = "" if write.version_id else context
        if not write.is_held and await self.erase(self._pick_coordinator(), write, context):
            write.state = "removed"

    async def _pause_after_part(self, *, is_last: bool) -> None:
        if is_last:
            await self._await_pause()

    async def _await_pause(self) -> None:
        """Wait until shortly before or after the pause begins."""
        if self._is_preparing:
            self._waiting.append(Deferred())
            await self._waiting[-1]
        await self._sleep(LEAD_MAX_S)

    def _sleep(self, seconds_max: float) -> Deferred[None]:
        return deferLater(self._cluster.reactor, self._rng.uniform(0, seconds_max))

    def _pick_coordinator(self) -> str:
        """Avoid the paused host, whose own requests would only wait."""
        cluster = self._cluster
        hosts = cluster.active_hosts()
        if cluster.world.elapsed() < self._resumes_at:
            hosts = [host for host in hosts if host != self._paused_host]
        return self._rng.choice(hosts or [cluster.pick_host()])

    # Checks.

    async def _read_during_delete(self, write: Write) -> None:
        await self._sleep(LEAD_MAX_S / 10)
        response = await self.read_current(self._pick_coordinator(), write.file)
        if response.status == 200 and not (response.failed or list_served(write.file, response)):
            self._checks.record_check("I13", f"{write.file} has a content that nobody wrote.")

    async def check_reads(self, file: ClientFile, current: Write | None) -> None:
        """Check that a read and a listing either fail, or show exactly the current write."""
        cluster = self._cluster
        host = self._pick_coordinator()
        is_member = host in cluster.active_hosts()
        response = await self.read_current(host, file)
        path = f"/v1/buckets/{file.bucket.name}/objects?prefix={file.key}"
        listing = await cluster.call(host, "GET", path)
        is_open = file.bucket.name not in self._ledger.closed_buckets
        if not (is_member and is_open and file.bucket.is_strict):
            return
        excuse = self._checks.find_replica_excuse(file)
        write = current or file.writes[0]
        judge = self._checks.judge
        if response.status in (200, 404) and not response.failed:
            served = list_served(file, response)
            is_stale = served != ([current] if current else [])
            symptom = f"reads as {', '.join(map(str, served)) or 'missing'} through {host}"
            judge("I1" if current else "I3", is_stale, excuse, write, symptom)
        if listing.status == 200 and not listing.failed:
            is_listed = f'"key":"{file.key}"'.encode() in listing.body.replace(b" ", b"")
            symptom = f"is {'' if is_listed else 'not '}listed by {host}"
            judge("I12", is_listed != bool(current), excuse, write, symptom)
