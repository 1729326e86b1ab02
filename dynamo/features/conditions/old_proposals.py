"""Ends the proposals that stay on this disk, because their node died or their client left.

Each is completed or closed by a round that writes nothing of its own. So a write whose client got
no answer does not take effect hours later, and no proposal keeps chunks or tombstones for ever.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import islice

import attrs

from dynamo.errors import DynamoError
from dynamo.features.conditions.acceptor import Acceptor
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.storage.records import proposal_rows
from dynamo.log import make_logger

ROWS = 1000
"""Proposals that one look finds. The others have their turn when these are gone."""

log = make_logger()


@attrs.define(eq=False)
class OldProposals:
    """The background task that ends a proposal if it finds it twice in a row."""

    acceptor: Acceptor
    close: Callable[[Proposal], Awaitable[int]]
    """Returns a ballot up to which no proposal for the same file is open any more."""

    recover: Callable[[], Awaitable[None]]
    """Makes this node recover its data and its votes as after a lost disk."""

    _seen: set[tuple[bytes, int]] = attrs.field(factory=set)
    """The rows and ballots that the last look found."""

    _due: list[bytes] = attrs.field(factory=list)

    async def step(self) -> bool:
        """End one proposal, or look for old ones. Return True if there is more to do now."""
        if not self._due:
            await self._look()
            return bool(self._due)
        records = self.acceptor.records
        proposal = proposal_rows.read_row(records.engine.view(), self._due.pop())
        try:
            if proposal is not None:
                decided, place = await self.close(proposal), (proposal.bucket_id, proposal.key)
                await records.submit(
                    lambda txn, effects: proposal_rows.close_proposal(
                        txn, effects, *place, decided
                    ),
                    frees_space=True,
                )
        except DynamoError as error:
            log.debug("A proposal stays for now: {why}", why=error)
        if self._due:
            return True
        self._seen.clear()
        return False

    async def _look(self) -> None:
        acceptor = self.acceptor
        rows = islice(proposal_rows.walk(acceptor.records.engine.view()), ROWS)
        found = {(row, 0 if proposal is None else proposal.ballot) for row, proposal in rows}
        if acceptor.has_forgotten or any(not ballot for _, ballot in found):
            log.error(
                "The disk has damaged a vote on a conditional write. This node compares its data "
                "with the other owners, and votes again after that. If this recurs, check the disk."
            )
            await self.recover()
            await acceptor.drop_damage()
            return
        self._due, self._seen = sorted(row for row, _ in found & self._seen), found
