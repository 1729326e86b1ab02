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
            etags = self.world.schedule.wait(ListingChecks(self.rest).list_bucket(node, bucket))
            if any(earlier.order >= later.order for earlier, later in pairwise(reader.reports)):
                self._broken(reader, "got a change with a lower order than one before it")
            for file in sorted(file for file in self.history.at if file[0] == bucket):
                changes = [change for change in reader.reports if change.key == file[1]]
                if etags is not None:
                    self._judge(reader, file, changes, etags.get(file[1], ""))

    def _catch_up(self, reader: SimulatedReader) -> bool:
        """Read to the end of the feed, through all nodes in turn. Return False if that fails."""
        schedule = self.world.schedule
        nodes = self.world.running()
        schedule.run_while(lambda: reader.is_busy, schedule.now + 60.0)
        for page_number in range(PAGES_MAX):
            node = nodes[page_number % len(nodes)]
            page_result = schedule.wait(reader.read(node, WHOLE))
            if page_result is True:
                return True
            if isinstance(page_result, Response) and not page_result.stale:
                error = f"{page_result.failed or page_result.status} {page_result.body.decode()}"
                self._broken(reader, f"got from {node} at rest: {error}")
                return False
        self._broken(reader, f"is not at the end of the feed after {PAGES_MAX} pages at rest")
        return False

    def _judge(
        self, reader: SimulatedReader, file: FileId, changes: list[ReceivedChange], etag: str
    ) -> None:
        """Check the changes that a reader received for a file against its listed `etag`."""
        live_checks = self.live
        by_etag = self.history.by_etag
        writes = [by_etag.get(change.etag) for change in changes if change.etag]
        file_writes = [write for write in writes if write is not None and write.file == file]
        feed_etag = max(changes, key=lambda change: change.order).etag if changes else ""
        problem = ""
        suspect_writes = list[Write | None]()
        if len(file_writes) < len(writes):
            self._broken(reader, f"received a version of {path(file)} that nobody wrote")
        elif feed_etag != etag and (changes or self._is_owed(reader, by_etag.get(etag))):
            labels = [by_etag[tag].id if tag else "no file" for tag in (feed_etag, etag)]
            problem = f"ends with {labels[0]} of {path(file)}, but the store has {labels[1]}"
            suspect_writes += [by_etag.get(feed_etag), by_etag.get(etag)]
        for newer, older in pairwise(file_writes):
            if self._has_replaced(newer, older):
                problem = f"received {older.id} of {path(file)} after {newer.id}, which replaced it"
                suspect_writes += [newer, older]
        losses = self.registry.losses
        if not problem:
            live_checks.tally.held("I21", 1 + len(changes))
        elif any(self._was_lost(file, write) for write in suspect_writes):
            live_checks.excused["disk lost"] += 1
        elif losses.put_back & {write.id for write in file_writes}:
            live_checks.excused["put back"] += 1
        else:
            self._broken(reader, f"{problem}; {self.rest.records(file)}")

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

    def _broken(self, reader: SimulatedReader, message: str) -> None:
        subject = f"The reader r{reader.number + 1} of {reader.planned.bucket}"
        self.broken("I21", f"{subject} {message}")
