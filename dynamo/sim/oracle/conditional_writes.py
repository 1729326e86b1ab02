"""Checks that buckets with conditional writes are linearizable (I19)."""

from __future__ import annotations

from collections.abc import Iterator

import attrs

from dynamo.sim.clients.races import EXACT
from dynamo.sim.oracle.linearizability import ABSENT, ClientCall, find_contradiction
from dynamo.sim.oracle.quiescent import FinalChecks
from dynamo.sim.world.history import FileId, History, Write, path

LAST_WRITES = 1_000_000
"""First operation number for the oracle's own writes; above all planned numbers."""


class LinearizabilityChecks(FinalChecks):
    """Final checks of all files in linearizable buckets."""

    def check(self) -> None:
        """Read each file through every node, write it once more, and check its whole history."""
        history = self.history
        nodes = self.world.running()
        files = sorted(file for file in history.at if file[0] in EXACT)
        self.rest.reads([(node, file, 0) for file in files for node in nodes])
        for number, file in enumerate(files):
            self._write_last(LAST_WRITES + number, nodes[number % len(nodes)], file)
        self.rest.reads([(nodes[0], file, 0) for file in files])
        for file in files:
            if file not in history.removals:  # Deletes by version id are not linearizable.
                self._find_order(file)
            for write in history.at[file]:
                self._count_versions(write)

    def check_idempotency(self) -> None:
        """Check that a resent write does not undo a later one (I24)."""
        nodes = self.world.running()
        first_number = LAST_WRITES - 3
        for number, kind in enumerate(("put", "put", "repeat"), first_number):
            node = nodes[number % len(nodes)]
            self.clients.complete(number, kind, node, ("strict", "f/repeated"), of=first_number)

    def _write_last(self, number: int, node: str, file: FileId) -> None:
        """Check that a file still accepts a conditional write (I15).

        This also completes any pending Paxos proposal, making it visible to the next read.
        """
        reads = self.history.reads.get(file)
        kind = "replace_if" if reads and reads[-1].shown else "create_if"
        self.clients.complete(number, kind, node, file)
        final_write = self.history.at[file][-1]
        if final_write.outcome != "acked" and not final_write.is_denied:
            description = (
                f"{node} answered {final_write.status} to a conditional write of {path(file)} "
                "at rest"
            )
            self.broken("I15", description)

    def _find_order(self, file: FileId) -> None:
        calls = list(calls_of(self.history, file))
        contradiction = find_contradiction(calls)
        if contradiction is None:
            self.held("I19", len(calls))
            return
        call = contradiction.call
        verdict = (
            "no order explains" if contradiction.is_proven else "the search found no order for"
        )
        self.broken(
            "I19",
            f"{verdict} the answers about {path(file)}. The longest leaves "
            f"{contradiction.state or 'no file'}, and ends before {call.name}, from "
            f"{call.begun:.3f} to {call.ended:.3f}",
        )

    def _count_versions(self, write: Write) -> None:
        """Check that a conditional write stored at most one version, and none if rejected.

        Reads may never have returned the extra versions, but a versioned bucket would retain them.
        """
        dots = self.registry.dots.get(write.id, ())
        if write.needs is not None and len(dots) > write.possible:
            description = f"{write.id} of {path(write.file)} got {write.status or 'no answer'}"
            self.broken("I19", f"{description}, but the disks had {len(dots)} versions of it")


def calls_of(history: History, file: FileId) -> Iterator[ClientCall]:
    """Convert a file's history to input for the linearizability checker."""
    for read in history.reads.get(file, ()):
        visible_id = min(read.shown, default=ABSENT)
        description = f"a read of {visible_id or 'no file'} through {read.entry}"
        yield ClientCall(description, read.begun, read.ended, visible_id)
    for write in history.at.get(file, ()):
        description = f"{write.id} with the answer {write.status}"
        new_state = ABSENT if write.deletes else write.id
        call = ClientCall(description, write.begun, write.ended, write.needs, new_state)
        if write.needs is None and write.possible:  # Each unconditional attempt may take effect.
            yield from [attrs.evolve(call, answer="unknown")] * (write.tries - 1)
        if write.outcome == "acked":
            yield call
        elif write.possible:
            yield attrs.evolve(call, answer="unknown")
        elif write.is_denied and write.status == 404:
            yield attrs.evolve(call, needs=ABSENT, leaves=None)
        elif write.is_denied:
            yield attrs.evolve(call, answer="differs")
