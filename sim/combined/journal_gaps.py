"""Notes which deletes a purge journal has given up, because it or its drive was full.

The drives cannot show this afterwards: a round may expire in the commit that stores it, and a new
disk's journal has a gap without having dropped anything.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import Any
from unittest.mock import patch

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.errors import StorageFull
from dynamo.kernel.model.purge_evidence import JournalRound, unpack_entries
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import purge_journal
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore
from sim.combined.ledger import Write
from sim.combined.truth import walk_rounds

ROW_OVERHEAD_BYTES = 100
"""More than a round takes in the journal besides its entries."""


@attrs.define(eq=False)
class JournalGaps:
    """Observes each attempt to store a round. A gap includes all earlier generations."""

    _seconds: Callable[[], float]
    _rounds: dict[tuple[int, bytes], float] = attrs.field(factory=dict, init=False)
    """When each round began, by its generation and entries."""

    _purged_at: dict[bytes, float] = attrs.field(factory=dict, init=False)
    """For each file, when the last round began that named it and is in a gap."""

    def has_dropped(self, write: Write) -> bool:
        """Return True if a drive has given up a round that may have the write's removal."""
        return write.stored_at < self._purged_at.get(write.file.key.encode(), -inf)

    @contextmanager
    def watching(self) -> Iterator[None]:
        original_submit = RecordStore.submit

        def submit(records: RecordStore, job: Any, **options: Any) -> Deferred[Any]:
            if not (isinstance(job, partial) and job.func is purge_journal.append_round):
                return original_submit(records, job, **options)
            (new_round,) = job.args
            self._rounds.setdefault((new_round.generation, new_round.entries), self._seconds())
            commit = original_submit(records, partial(self._append, new_round), **options)
            return commit.addErrback(self._note_refusal, new_round)

        with patch.object(RecordStore, "submit", submit):
            yield

    def _append(self, new_round: JournalRound, txn: Transaction, effects: CommitEffects) -> None:
        rounds = [*walk_rounds(txn), new_round]
        purge_journal.append_round(new_round, txn, effects)
        size = sum(len(journal_round.entries) + ROW_OVERHEAD_BYTES for journal_round in rounds)
        if size > purge_journal.JOURNAL_BYTES_MAX:
            kept_ids = {(kept.generation, kept.round_id) for kept in walk_rounds(txn)}
            for journal_round in rounds:
                if (journal_round.generation, journal_round.round_id) not in kept_ids:
                    self._note_gap(journal_round.generation)

    def _note_refusal(self, failure: Failure, refused_round: JournalRound) -> Failure:
        if isinstance(failure.value, StorageFull):
            # An inheritance ends at its first refusal.
            self._note_gap(inf if refused_round.is_inherited else refused_round.generation)
        return failure

    def _note_gap(self, last_generation: float) -> None:
        for (generation, entries), began_at in self._rounds.items():
            if generation <= last_generation:
                for _, key, _ in unpack_entries(entries):
                    name = key.partition(b"\0")[0]
                    self._purged_at[name] = max(began_at, self._purged_at.get(name, -inf))
