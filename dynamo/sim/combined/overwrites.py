"""Overwrites files, and checks the order and the date of their new versions (I34)."""

from __future__ import annotations

import attrs
from twisted.internet.defer import Deferred, gatherResults

from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.rest.conditional_requests import parse_date
from dynamo.sim.combined.client import FileClient, list_served
from dynamo.sim.combined.durability import DurabilityChecker
from dynamo.sim.combined.faults import StepRunner
from dynamo.sim.combined.ledger import Ledger, Write
from dynamo.sim.world.plan import PlannedFault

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
        outcomes = [Deferred.fromCoroutine(self._check_overwrite(host, write)) for write in writes]
        acknowledgments = self.cluster.world.schedule.wait(gatherResults(outcomes))
        return any(acknowledgments)

    async def _check_overwrite(self, host: str, old_write: Write) -> bool:
        """Return False if the overwrite was not acknowledged."""
        file = old_write.file
        times = self._read_clocks(host)
        write = await self.client.overwrite(host, old_write)
        if write is None or write.state != "stored":
            return False
        times += self._read_clocks(host)
        is_changeable = file.is_changeable
        file.is_changeable = False
        response = await self.client.read_current(host, file)
        file.is_changeable = is_changeable
        served = list_served(file, response)
        if file.bucket.is_strict:  # Other reads may be stale, so only I1 and I3 judge them.
            has_lost = served == [old_write]
            self.checks.judge("I34", has_lost, write.loss_excuse, write, f"lost to {old_write}")
        if served == [write] and response.status == 200 and times:
            date_s = parse_date(response.header(b"last-modified")) or 0
            is_right = min(times) - DATE_MARGIN_S <= date_s <= max(times) + DATE_MARGIN_S
            symptom = f"is dated {date_s - times[-1]:+.0f} s from the agreed clock of {host}"
            self.checks.judge("I34", not is_right, None, write, symptom)
        return True

    def _read_clocks(self, host: str) -> list[float]:
        """Return the agreed time of each running process of a host."""
        world = self.cluster.world
        names = [name for name in world.processes_of(host) if name in world.running()]
        return [world.node(name).kernel.cluster.agreed_clock() for name in names]
