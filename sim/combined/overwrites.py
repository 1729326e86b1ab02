"""Overwrites and creates files, and checks the order and the dates of their versions (I34)."""

import attrs
from twisted.internet.defer import Deferred, gatherResults

from dynamo.kernel.model.hybrid_clock import DRIFT_MS_MAX
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.rest.conditional_requests import parse_date
from sim.combined.client import FileClient, list_served
from sim.combined.durability import DurabilityChecker
from sim.combined.faults import StepRunner
from sim.combined.ledger import ClientFile, Ledger, Write
from sim.world.plan import PlannedFault

KINDS = ("overwrite",)

FILES_PER_BUCKET = 3
DATE_MARGIN_S = 1 + CLOCK_SKEW_MS / 1000


@attrs.define(eq=False)
class OverwriteRunner(StepRunner):
    ledger: Ledger
    client: FileClient
    checks: DurabilityChecker

    def _overwrite(self, host: str, step: PlannedFault) -> bool:
        """Overwrite the oldest files, so that successive steps mostly meet the same ones."""
        newest_writes = {write.file: write for write in self.ledger.list_changeable()}
        writes: list[Write] = []
        for bucket in self.ledger.buckets:
            files = [file for file in newest_writes if file.bucket is bucket]
            writes += (newest_writes[file] for file in files[:FILES_PER_BUCKET])
        outcomes = [Deferred.fromCoroutine(self.check_overwrite(host, write)) for write in writes]
        acknowledgments = self.cluster.world.schedule.wait(gatherResults(outcomes))
        if writes:
            new_file = self.ledger.add_file(writes[0].file.bucket)
            self.cluster.world.schedule.wait(self._check_new_file(host, new_file))
        return any(acknowledgments)

    async def _check_new_file(self, host: str, file: ClientFile) -> None:
        times = self._read_clocks(host)
        await self.client.upload(host, file)
        times += self._read_clocks(host)
        (write,) = file.writes
        if write.state != "stored" or not times:
            return
        served, date_s = await self._read_current(host, file)
        if served == [write] and date_s:
            self._judge_date(write, date_s, min(times), max(times))

    async def check_overwrite(self, host: str, old_write: Write) -> bool:
        """Return False if the overwrite was not acknowledged."""
        file = old_write.file
        served, old_date_s = await self._read_current(host, file)
        # Other writes may not meet the version that they replace.
        meets_old = file.bucket.is_strict and not file.bucket.has_siblings and served == [old_write]
        times = self._read_clocks(host)
        write = await self.client.overwrite(host, old_write)
        if write is None or write.state != "stored":
            return False
        times += self._read_clocks(host)
        served, date_s = await self._read_current(host, file)
        if file.bucket.is_strict:  # Other reads may be stale, so only I1 and I3 judge them.
            has_lost = served == [old_write]
            self.checks.judge("I34", has_lost, write.loss_excuse, write, f"lost to {old_write}")
        if served != [write] or not date_s or not times:
            return True
        if meets_old and old_date_s:
            is_backdated = date_s < old_date_s
            symptom = f"is dated before {old_write}"
            self.checks.judge("I34", is_backdated, write.loss_excuse, write, symptom)
            latest_s = max(max(times) + DRIFT_MS_MAX / 1000, old_date_s)
        else:
            # Each overwrite may have advanced a future date by a second.
            latest_s = max(self.cluster.latest_clock_s, *times) + len(file.writes)
        self._judge_date(write, date_s, min(times), latest_s)
        return True

    async def _read_current(self, host: str, file: ClientFile) -> tuple[list[Write], int]:
        """Return the writes that a host serves, and the date of a single one, or else 0."""
        is_changeable = file.is_changeable
        file.is_changeable = False
        response = await self.client.read_current(host, file)
        file.is_changeable = is_changeable
        date_s = parse_date(response.header(b"last-modified")) if response.status == 200 else 0
        return list_served(file, response), date_s or 0

    def _judge_date(self, write: Write, date_s: int, earliest_s: float, latest_s: float) -> None:
        is_right = earliest_s - DATE_MARGIN_S <= date_s <= latest_s + DATE_MARGIN_S
        symptom = f"is dated {date_s - earliest_s:+.0f} s from the agreed clock"
        self.checks.judge("I34", not is_right, None, write, symptom)

    def _read_clocks(self, host: str) -> list[float]:
        """Return the agreed time of each running process of a host."""
        world = self.cluster.world
        names = [name for name in world.processes_of(host) if name in world.running()]
        return [world.node(name).kernel.cluster.agreed_clock() for name in names]
