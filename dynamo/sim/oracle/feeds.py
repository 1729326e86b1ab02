"""Final check of the changes that feed readers received (I21)."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from dynamo.sim.clients.feed_readers import ReceivedChange, SimulatedReader
from dynamo.sim.clients.http_client import Response
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.oracle.listings import WHOLE, ListingChecks
from dynamo.sim.oracle.quiescent import FinalChecks
from dynamo.sim.world.history import FileId, Write, path

PAGES_MAX = 30
"""Maximum number of pages for a reader to catch up with an idle cluster."""


class FeedChecks(FinalChecks):
    def check(self, readers: Sequence[SimulatedReader]) -> None:
        """Let each reader catch up, and compare its view with a bucket listing."""
        for reader in readers:
            bucket = reader.planned.bucket
            node = self.world.running()[0]
            if not self._catch_up(reader):
                continue
            listed = self.world.schedule.wait(ListingChecks(self.rest).list_bucket(node, bucket))
            if any(first.order >= second.order for first, second in pairwise(reader.reports)):
                self._broken(reader, "got a change with a lower order than one before it")
            for file in sorted(p for p in self.history.at if p[0] == bucket):
                reports = [report for report in reader.reports if report.key == file[1]]
                if listed is not None:
                    self._judge(reader, file, reports, listed.get(file[1], ""))

    def _catch_up(self, reader: SimulatedReader) -> bool:
        """Read to the end of the feed, through all nodes in turn. Return False if that fails."""
        schedule = self.world.schedule
        nodes = self.world.running()
        schedule.run_while(lambda: reader.is_busy, schedule.now + 60.0)
        for turn in range(PAGES_MAX):
            node = nodes[turn % len(nodes)]
            got = schedule.wait(reader.read(node, WHOLE))
            if got is True:
                return True
            if isinstance(got, Response) and not got.stale:
                told = f"{got.failed or got.status} {got.body.decode()}"
                self._broken(reader, f"got from {node} at rest: {told}")
                return False
        self._broken(reader, f"is not at the end of the feed after {PAGES_MAX} pages at rest")
        return False

    def _judge(
        self, reader: SimulatedReader, file: FileId, reports: list[ReceivedChange], etag: str
    ) -> None:
        """Check the changes that a reader received for a file against its listed `etag`."""
        live = self.live
        by_etag = self.history.by_etag
        writes = [by_etag.get(report.etag) for report in reports if report.etag]
        told = [write for write in writes if write is not None and write.file == file]
        known = max(reports, key=lambda report: report.order).etag if reports else ""
        wrong = ""
        concerned = list[Write | None]()
        if len(told) < len(writes):
            self._broken(reader, f"received a version of {path(file)} that nobody wrote")
        elif known != etag and (reports or self._is_owed(reader, by_etag.get(etag))):
            have = [by_etag[each].id if each else "no file" for each in (known, etag)]
            wrong = f"ends with {have[0]} of {path(file)}, but the store has {have[1]}"
            concerned += [by_etag.get(known), by_etag.get(etag)]
        for newer, older in pairwise(told):
            if self._has_replaced(newer, older):
                wrong = f"received {older.id} of {path(file)} after {newer.id}, which replaced it"
                concerned += [newer, older]
        losses = self.registry.losses
        if not wrong:
            live.tally.held("I21", 1 + len(reports))
        elif any(self._was_lost(file, write) for write in concerned):
            live.excused["disk lost"] += 1
        elif losses.put_back & {write.id for write in told}:
            live.excused["put back"] += 1
        else:
            self._broken(reader, f"{wrong}; {self.rest.records(file)}")

    def _was_lost(self, file: FileId, write: Write | None) -> bool:
        """Return True if a write, or the write that superseded it, existed only on a lost disk.

        If `write` is None, check the file's deletes instead.
        """
        return self.rest.has_lost_delete(file) if write is None else self.rest.forgotten(write)

    def _is_owed(self, reader: SimulatedReader, write: Write | None) -> bool:
        """Return True if the feed must deliver a write, given the reader's starting position."""
        if reader.planned.wants_all or write is None or reader.began is None:
            return True
        return write.begun > reader.began

    def _has_replaced(self, newer: Write, older: Write) -> bool:
        """Return True if `older` can never become the current version after `newer`."""
        properties = BUCKETS.get(newer.bucket)
        if properties is not None and properties.conflicts == "siblings":
            return older.id in (newer.seen or ()) and not self.live.uncovered(newer, older)
        registry = self.registry
        if properties is None:
            is_final = older.tries == 1 and newer.file not in self.history.removals
            return newer.needs == older.id and is_final
        orders = [[registry.versions[d].order for d in registry.dots[w.id]] for w in (newer, older)]
        return max(orders[1]) < min(orders[0])

    def _broken(self, reader: SimulatedReader, text: str) -> None:
        who = f"The reader r{reader.number + 1} of {reader.planned.bucket}"
        self.broken("I21", f"{who} {text}")
