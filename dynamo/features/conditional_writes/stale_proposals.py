"""Resolves Paxos proposals abandoned by a crashed coordinator or a disconnected client.

An empty round completes or supersedes each one, so that it cannot take effect hours later or pin
chunks and tombstones forever.
"""

from itertools import islice
from random import Random

import attrs

from dynamo.errors import DynamoError
from dynamo.features.conditional_writes.acceptor import Acceptor
from dynamo.features.conditional_writes.writer import ConditionalWriter
from dynamo.kernel.background.task import Task
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.storage.records import proposal_rows
from dynamo.kernel.storage.row_codec import PROPOSAL
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.log import make_logger

SCAN_ROWS_MAX = 1000
"""Maximum proposals per scan."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class StaleProposalResolver(Task):
    """A background task that resolves proposals found in two consecutive scans."""

    name = "proposals"
    idle_s = 10.0

    acceptor: Acceptor
    writer: ConditionalWriter
    node_state: NodeState
    rng: Random
    _previous_scan: set[tuple[bytes, int]] = attrs.field(factory=set)
    """The rows and ballots found by the previous scan."""

    _stale_rows: list[bytes] = attrs.field(factory=list)

    _failures: dict[bytes, str] = attrs.field(factory=dict)
    """Why a proposal could not be resolved, by row. Each scan drops the rows that are gone."""

    def failure_reason(self) -> str:
        return next(iter(self._failures.values()), "")

    async def step(self) -> bool:
        """Resolve one proposal, or scan for stale ones. Return True if more work is pending."""
        if not self._stale_rows:
            await self._scan()
            return bool(self._stale_rows)
        records = self.acceptor.records
        row = self._stale_rows.pop()
        proposal = PROPOSAL.read(records.engine.view(), row)
        try:
            if proposal is not None:
                closing_ballot = await self.writer.close(proposal)
                record_id = proposal.bucket_id, proposal.key
                await records.submit(
                    lambda txn, effects: proposal_rows.close_proposal(
                        txn, effects, *record_id, closing_ballot
                    ),
                    frees_space=True,
                )
        except DynamoError as error:
            log.debug("A stale Paxos proposal cannot be resolved yet: {why}", why=error)
            self._failures[row] = f"An abandoned conditional write cannot be resolved: {error}"
        else:
            self._failures.pop(row, None)
        if self._stale_rows:
            return True
        self._previous_scan.clear()
        return False

    async def _scan(self) -> None:
        acceptor = self.acceptor
        rows = islice(proposal_rows.walk_proposals(acceptor.records.engine.view()), SCAN_ROWS_MAX)
        row_ballots = {(row, 0 if proposal is None else proposal.ballot) for row, proposal in rows}
        self._failures = {
            r: self._failures[r] for r, _ in sorted(row_ballots) if r in self._failures
        }
        if acceptor.has_lost_promises or any(not ballot for _, ballot in row_ballots):
            log.error(
                "The Paxos state for conditional writes is corrupt on disk. This node will vote "
                "again after it has synchronized with the other owners. If this recurs, check "
                "the disk."
            )
            await self.node_state.start_actor_epoch(random_epoch(self.rng), refill=True)
            await acceptor.drop_corrupt_state()
            return
        self._stale_rows = sorted(row for row, _ in row_ballots & self._previous_scan)
        self._previous_scan = row_ballots
