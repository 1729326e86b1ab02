"""Checks that buckets with conditional writes are linearizable (I19)."""

from collections.abc import Iterator

import attrs

from sim.clients.races import LINEARIZABLE_BUCKETS
from sim.oracle.linearizability import ABSENT, ClientCall, find_contradiction
from sim.oracle.quiescent import FinalCheckerBase
from sim.world.history import FileId, History, Write, format_file_id

FINAL_WRITE_BASE = 1_000_000
"""First operation number for the oracle's own writes; above all planned numbers."""


class LinearizabilityChecker(FinalCheckerBase):
    """Final checks of all files in linearizable buckets."""

    def check(self) -> None:
        """Read each file through every node, write it once more, and check its whole history."""
        history = self.history
        nodes = self.world.running()
        files = sorted(file for file in history.writes_by_file if file[0] in LINEARIZABLE_BUCKETS)
        self.idle_checks.run_reads([(node, file, 0) for file in files for node in nodes])
        for number, file in enumerate(files):
            self._check_final_write(FINAL_WRITE_BASE + number, nodes[number % len(nodes)], file)
        self.idle_checks.run_reads([(nodes[0], file, 0) for file in files])
        for file in files:
            if file not in history.removals:  # Deletes by version id are not linearizable.
                self._check_linearizable(file)
            for write in history.writes_by_file[file]:
                self._check_version_count(write)

    def check_idempotency(self) -> None:
        """Check that a resent write does not undo a later one (I24)."""
        nodes = self.world.running()
        first_number = FINAL_WRITE_BASE - 3
        for number, kind in enumerate(("put", "put", "repeat"), first_number):
            node = nodes[number % len(nodes)]
            self.clients.run_operation(
                number, kind, node, ("strict", "f/repeated"), repeated_number=first_number
            )

    def _check_final_write(self, number: int, node: str, file: FileId) -> None:
        """Check that a file still accepts a conditional write (I15).

        This also completes any pending Paxos proposal, making it visible to the next read.
        """
        reads = self.history.reads.get(file)
        kind = "replace_if" if reads and reads[-1].visible_writes else "create_if"
        self.clients.run_operation(number, kind, node, file)
        final_write = self.history.writes_by_file[file][-1]
        if final_write.outcome != "acked" and not final_write.has_failed_precondition:
            description = (
                f"{node} answered {final_write.status} to a conditional write of "
                f"{format_file_id(file)} at rest"
            )
            self.record_violation("I15", description)

    def _check_linearizable(self, file: FileId) -> None:
        calls = list(history_to_client_calls(self.history, file))
        contradiction = find_contradiction(calls)
        if contradiction is None:
            self.record_pass("I19", len(calls))
            return
        call = contradiction.call
        verdict = (
            "no order explains" if contradiction.is_proven else "the search found no order for"
        )
        self.record_violation(
            "I19",
            f"{verdict} the answers about {format_file_id(file)}. The longest leaves "
            f"{contradiction.state or 'no file'}, and ends before {call.name}, from "
            f"{call.started_at:.3f} to {call.ended_at:.3f}",
        )

    def _check_version_count(self, write: Write) -> None:
        """Check that a conditional write stored at most one version, and none if rejected.

        Reads may never have returned the extra versions, but a versioned bucket would retain them.
        """
        dots = self.registry.dots.get(write.id, ())
        if write.precondition is not None and len(dots) > write.may_have_executed:
            outcome = f"{write.label} got {write.status or 'no answer'}"
            self.record_violation("I19", f"{outcome}, but the disks had {len(dots)} versions of it")


def history_to_client_calls(history: History, file: FileId) -> Iterator[ClientCall]:
    """Convert a file's history to input for the linearizability checker."""
    for read in history.reads.get(file, ()):
        visible_id = min(read.visible_writes, default=ABSENT)
        description = f"a read of {visible_id or 'no file'} through {read.coordinator}"
        yield ClientCall(description, read.started_at, read.ended_at, visible_id)
    for write in history.writes_by_file.get(file, ()):
        description = f"{write.id} with the answer {write.status}"
        new_state = ABSENT if write.is_delete else write.id
        call = ClientCall(
            description, write.started_at, write.ended_at, write.precondition, new_state
        )
        # Each unconditional attempt may take effect.
        if write.precondition is None and write.may_have_executed:
            yield from [attrs.evolve(call, outcome="unknown")] * (write.attempt_count - 1)
        if write.outcome == "acked":
            yield call
        elif write.may_have_executed:
            yield attrs.evolve(call, outcome="unknown")
        elif write.has_failed_precondition and write.status == 404:
            yield attrs.evolve(call, required_state=ABSENT, new_state=None)
        elif write.has_failed_precondition:
            yield attrs.evolve(call, outcome="differs")
