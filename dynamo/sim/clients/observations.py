"""Counts the clients' requests and writes them to the trace, before the oracle checks them."""

from __future__ import annotations

from collections import Counter

from dynamo.sim.world.history import (
    BucketChange,
    Listing,
    ObservedRead,
    Outcomes,
    Watcher,
    Write,
    path,
)
from dynamo.sim.world.tally import Tally
from dynamo.sim.world.world import World

KEY_SHOWN = 40


class Observations(Watcher):
    """Traces each history event, forwards it to `next`, and traces any resulting violations."""

    def __init__(self, world: World, tally: Tally, next: Watcher) -> None:
        self.counts: Counter[str] = Counter()
        """Requests by kind and result, such as "put 200" and "get timeout"."""

        self._world = world
        self._tally = tally
        self._told = 0
        self._next = next

    def wrote(self, write: Write) -> None:
        payload = "delete" if write.deletes else f"{len(write.body)} B"
        condition = "" if write.seen is None else f" having seen {_ids(write.seen)}"
        if write.needs is not None:
            condition = f" if it is {write.needs or 'absent'}"
        message = (
            f"{write.id} ({payload}) to {path(write.file)} at {write.entry}{condition}: "
            f"{write.outcome}"
        )
        self._tell(f"c{write.client + 1}", f"{message} {write.status or ''}", write.begun)
        self._next.wrote(write)
        self.trace_violations()

    def read(self, read: ObservedRead) -> None:
        message = f"reads {path(read.file)} at {read.entry}: {_ids(read.shown)}"
        self._tell(
            f"c{read.client + 1}", message + (" (newest)" if read.newest else ""), read.begun
        )
        self._next.read(read)
        self.trace_violations()

    def listed(self, listing: Listing) -> None:
        message = f"lists {listing.bucket} at {listing.entry}: {len(listing.entries)} keys"
        self._tell("client", message, listing.begun)
        self._next.listed(listing)
        self.trace_violations()

    def changed(self, change: BucketChange) -> None:
        action = "deletes" if change.deletes else "makes"
        self._tell("client", f"{action} bucket {change.bucket}: {change.outcome}", change.begun)
        self._next.changed(change)
        self.trace_violations()

    def ended(self, outcome: Outcomes) -> None:
        result = outcome.word or str(outcome.status)
        self.counts[f"{outcome.kind} {result}"] += 1
        if outcome.word or outcome.status >= 400:
            message = f"{outcome.kind} of {outcome.target[:KEY_SHOWN]} at {outcome.entry}: {result}"
            self._tell("client", message, outcome.begun)
        self._next.ended(outcome)
        self.trace_violations()

    def broken(self, invariant: str, message: str) -> None:
        self._next.broken(invariant, message)
        self.trace_violations()

    def held(self, invariant: str) -> None:
        self._next.held(invariant)

    def trace_violations(self) -> None:
        """Trace the violations found since the last call."""
        new_violations = self._tally.violations[self._told :]
        self._told += len(new_violations)
        for violation in new_violations:
            self._world.trace.add("VIOLATED", f"{violation.invariant}: {violation.text}")

    def _tell(self, actor: str, message: str, started_at: float) -> None:
        trace = self._world.trace
        if trace.on:
            trace.add(actor, f"{message}, after {self._world.schedule.now - started_at:.3f} s")


def _ids(ids: frozenset[str]) -> str:
    return ", ".join(sorted(ids)) or "nothing"
