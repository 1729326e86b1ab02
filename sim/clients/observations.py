"""Counts the clients' requests and writes them to the trace, before the oracle checks them."""

from collections import Counter

from sim.world.history import (
    BucketChange,
    HistoryObserver,
    Listing,
    ObservedRead,
    RequestResult,
    Write,
    format_file_id,
)
from sim.world.tally import InvariantTally
from sim.world.world import World

TRACED_KEY_CHARS = 40


class TracingObserver(HistoryObserver):
    """Traces each history event, forwards it to `next`, and traces any resulting violations."""

    def __init__(self, world: World, tally: InvariantTally, next: HistoryObserver) -> None:
        self.counts: Counter[str] = Counter()
        """Requests by kind and result, such as "put 200" and "get timeout"."""

        self._world = world
        self._tally = tally
        self._traced_count = 0
        self._next = next

    def on_write(self, write: Write) -> None:
        payload = "delete" if write.is_delete else f"{len(write.body)} B"
        condition = ""
        if write.precondition is not None:
            condition = f" if it is {write.precondition or 'absent'}"
        elif write.covered_writes is not None:
            condition = f" having seen {_format_ids(write.covered_writes)}"
        message = (
            f"{write.id} ({payload}) to {format_file_id(write.file)} at "
            f"{write.coordinator}{condition}: {write.outcome} {write.status or ''}"
        )
        self._trace_event(f"c{write.client + 1}", message, write.started_at)
        self._next.on_write(write)
        self.trace_violations()

    def on_read(self, read: ObservedRead) -> None:
        message = (
            f"reads {format_file_id(read.file)} at {read.coordinator}: "
            f"{_format_ids(read.visible_writes)}{' (newest)' if read.newest else ''}"
        )
        self._trace_event(f"c{read.client + 1}", message, read.started_at)
        self._next.on_read(read)
        self.trace_violations()

    def on_listing(self, listing: Listing) -> None:
        message = f"lists {listing.bucket} at {listing.coordinator}: {len(listing.entries)} keys"
        self._trace_event("client", message, listing.started_at)
        self._next.on_listing(listing)
        self.trace_violations()

    def on_bucket_change(self, change: BucketChange) -> None:
        action = "deletes" if change.is_delete else "makes"
        self._trace_event(
            "client", f"{action} bucket {change.bucket}: {change.outcome}", change.started_at
        )
        self._next.on_bucket_change(change)
        self.trace_violations()

    def on_result(self, outcome: RequestResult) -> None:
        result = outcome.transport_error or str(outcome.status)
        self.counts[f"{outcome.kind} {result}"] += 1
        if outcome.transport_error or outcome.status >= 400:
            message = (
                f"{outcome.kind} of {outcome.target[:TRACED_KEY_CHARS]} at "
                f"{outcome.coordinator}: {result}"
            )
            self._trace_event("client", message, outcome.started_at)
        self._next.on_result(outcome)
        self.trace_violations()

    def record_violation(self, invariant: str, message: str) -> None:
        self._next.record_violation(invariant, message)
        self.trace_violations()

    def record_pass(self, invariant: str) -> None:
        self._next.record_pass(invariant)

    def trace_violations(self) -> None:
        """Trace the violations found since the last call."""
        new_violations = self._tally.violations[self._traced_count :]
        self._traced_count += len(new_violations)
        for violation in new_violations:
            self._world.trace.add("VIOLATED", f"{violation.invariant}: {violation.message}")

    def _trace_event(self, actor: str, message: str, started_at: float) -> None:
        trace = self._world.trace
        if trace.on:
            trace.add(actor, f"{message}, after {self._world.schedule.now - started_at:.3f} s")


def _format_ids(ids: frozenset[str]) -> str:
    return ", ".join(sorted(ids)) or "nothing"
