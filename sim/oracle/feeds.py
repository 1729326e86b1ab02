"""Final check of the changes that feed readers received (I21)."""

from collections.abc import Sequence
from itertools import pairwise

from sim.clients.feed_readers import ReceivedChange, SimulatedFeedReader
from sim.clients.http_client import Response
from sim.clients.workload import BUCKETS
from sim.oracle.listings import FULL_PAGE_SIZE, ListingChecker
from sim.oracle.quiescent import FinalCheckerBase
from sim.world.history import FileId, Write, format_file_id

PAGES_MAX = 30
"""Maximum number of pages for a reader to catch up with an idle cluster."""


class ChangeFeedChecker(FinalCheckerBase):
    def check(self, readers: Sequence[SimulatedFeedReader]) -> None:
        """Let each reader catch up, and compare its view with a bucket listing."""
        for reader in readers:
            bucket = reader.planned.bucket
            node = self.world.running()[0]
            if not self._catch_up(reader):
                continue
            etags = self.world.schedule.wait(
                ListingChecker(self.idle_checks).list_bucket(node, bucket)
            )
            if any(
                earlier.order >= later.order for earlier, later in pairwise(reader.received_changes)
            ):
                self._record_violation(reader, "got a change with a lower order than one before it")
            for file in sorted(file for file in self.history.writes_by_file if file[0] == bucket):
                changes = [change for change in reader.received_changes if change.key == file[1]]
                if etags is not None:
                    self._check_file(reader, file, changes, etags.get(file[1], ""))

    def _catch_up(self, reader: SimulatedFeedReader) -> bool:
        """Read to the end of the feed, through all nodes in turn. Return False if that fails."""
        schedule = self.world.schedule
        nodes = self.world.running()
        schedule.run_while(lambda: reader.is_busy, schedule.now + 60.0)
        for page_number in range(PAGES_MAX):
            node = nodes[page_number % len(nodes)]
            page_result = schedule.wait(reader.read_page(node, FULL_PAGE_SIZE))
            if page_result is True:
                return True
            if isinstance(page_result, Response) and not page_result.stale:
                error = f"{page_result.failed or page_result.status} {page_result.body.decode()}"
                self._record_violation(reader, f"got from {node} at rest: {error}")
                return False
        self._record_violation(
            reader, f"is not at the end of the feed after {PAGES_MAX} pages at rest"
        )
        return False

    def _check_file(
        self, reader: SimulatedFeedReader, file: FileId, changes: list[ReceivedChange], etag: str
    ) -> None:
        """Check the changes that a reader received for a file against its listed `etag`."""
        live_checks = self.live_checks
        by_etag = self.history.by_etag
        writes = [by_etag.get(change.etag) for change in changes if change.etag]
        file_writes = [write for write in writes if write is not None and write.file == file]
        feed_etag = max(changes, key=lambda change: change.order).etag if changes else ""
        problem = ""
        suspect_writes = list[Write | None]()
        if len(file_writes) < len(writes):
            self._record_violation(
                reader, f"received a version of {format_file_id(file)} that nobody wrote"
            )
        elif feed_etag != etag and (changes or self._must_deliver(reader, by_etag.get(etag))):
            labels = [by_etag[tag].id if tag else "no file" for tag in (feed_etag, etag)]
            problem = (
                f"ends with {labels[0]} of {format_file_id(file)}, but the store has {labels[1]}"
            )
            suspect_writes += [by_etag.get(feed_etag), by_etag.get(etag)]
        for newer, older in pairwise(file_writes):
            if self._has_replaced(newer, older):
                problem = (
                    f"received {older.id} of {format_file_id(file)} after {newer.id}, which "
                    "replaced it"
                )
                suspect_writes += [newer, older]
        losses = self.registry.losses
        if not problem:
            live_checks.tally.record_pass("I21", 1 + len(changes))
        elif any(self._was_lost(file, write) for write in suspect_writes):
            live_checks.exemptions["disk lost"] += 1
        elif losses.restored_writes & {write.id for write in file_writes}:
            live_checks.exemptions["put back"] += 1
        else:
            self._record_violation(reader, f"{problem}; {self.idle_checks.describe_records(file)}")

    def _was_lost(self, file: FileId, write: Write | None) -> bool:
        """Return True if a write, or the write that superseded it, existed only on a lost disk.

        If `write` is None, check the file's deletes instead.
        """
        if write is None:
            return self.idle_checks.has_lost_delete(file)
        return self.idle_checks.was_lost(write)

    def _must_deliver(self, reader: SimulatedFeedReader, write: Write | None) -> bool:
        """Return True if the feed must deliver a write, given the reader's starting position."""
        if reader.planned.wants_all or write is None or reader.started_at is None:
            return True
        return write.started_at > reader.started_at

    def _has_replaced(self, newer: Write, older: Write) -> bool:
        """Return True if `older` can never become the current version after `newer`."""
        properties = BUCKETS.get(newer.bucket)
        if properties is not None and properties.conflicts == "siblings":
            is_covered = older.id in (newer.covered_writes or ())
            return is_covered and not self.live_checks.excuse_reappearance(newer, older)
        registry = self.registry
        if properties is None:
            is_final = older.attempt_count == 1 and newer.file not in self.history.removals
            return newer.precondition == older.id and is_final
        orders = [[registry.versions[d].order for d in registry.dots[w.id]] for w in (newer, older)]
        return max(orders[1]) < min(orders[0])

    def _record_violation(self, reader: SimulatedFeedReader, message: str) -> None:
        subject = f"The reader r{reader.number + 1} of {reader.planned.bucket}"
        self.record_violation("I21", f"{subject} {message}")
