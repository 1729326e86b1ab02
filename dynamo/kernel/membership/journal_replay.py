"""Replays the purges that this directory has missed, from the journal of another member.

Model
-----

`dynamo.kernel.storage.records.purge_journal` explains rounds, generations and coverage. A replay
asks the members for their coverage, and reads the journal that reaches back furthest. Among those
with the most missed rounds, it prefers one that has not inherited them, because inherited rounds
normally only set versions aside.

For each round after the directory's own generation, the replay removes the versions that a merge
with the round's tombstones would have dropped, unless they are newer than the round. It also drops
older proposals for those keys, and copies the round into the local journal. Each removal rests on a
client's delete, so it is safe whichever member supplies the round, and can be repeated after a
crash. The `DirectoryHistory` decides whether a version is freed or set aside, and whether a
tombstone counts against a version that it has not seen.

A node that is late for a merge of clusters replays the other cluster's journal from its beginning,
because the generations of two clusters are unrelated. What to do about a gap is up to the caller.

Example
-------

n1 is evicted at generation 4. It has `d.jpg`, and two siblings of `a.jpg`, of which the second has
reached no other node. A client deletes `a.jpg`, and generation 5 purges the tombstone.

1. n1 returns. The journal of n2 is complete only after generation 5, so n1 reads that of n3.
2. The tombstone has seen the first sibling, so n1 frees it.
3. The second sibling is concurrent with the delete, and stays. So does `d.jpg`, which is in no
   round.

tests/kernel/test_worked_examples.py checks this.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError, NotReady
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.membership.directory_history import DirectoryHistory
from dynamo.kernel.model.purge_evidence import JournalCoverage, JournalRound
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.storage.records import purge, purge_journal
from dynamo.kernel.storage.records.purged_versions import free_purged_versions
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.control_messages import JournalRead
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_results

REPLY_TIMEOUT_S = 5.0
"""Seconds to wait for the members to say how far back their journals reach."""

SETS_ASIDE = (
    "This node has files that another member knows as deleted. A restore may have been meant to "
    "bring them back, and have missed that member, so they are set aside instead of freed. "
    "`dynamo status` shows how to restore or discard them."
)

log = make_logger()


@attrs.define(eq=False, repr=False)
class PeerJournal:
    """The journal of another member."""

    _member: Replica
    coverage: JournalCoverage
    """It shrinks if a page turns out to be corrupt or expired."""

    async def read_pages(self, after: int) -> AsyncIterator[list[JournalRound]]:
        """Yield the rounds with a higher generation than `after`. Raises `DynamoError`."""
        start: bytes | None = purge_journal.position_after(after)
        while start is not None:
            page = await self._member.call(JournalRead(start, takes_inherited=True))
            self.coverage = max(page.coverage, self.coverage, key=lambda coverage: coverage.after)
            yield page.rounds
            start = page.next_start

    async def is_first_hand(self, after: int) -> bool:
        """Return True if the member confirms that the first rounds after `after` are its own."""
        start = purge_journal.position_after(after)
        try:
            page = await self._member.call(JournalRead(start, takes_inherited=True))
        except DynamoError:
            return False
        return not any(journal_round.is_inherited for journal_round in page.rounds)


class JournalSearch(NamedTuple):
    journals: list[PeerJournal]
    """The longest is first."""

    silent_members: list[str]


def list_journal_keepers(view: ClusterView) -> dict[str, Replica]:
    """Return the other members that may be up."""
    return {
        name: view.replica(name)
        for name in view.layout.names()
        if name != view.name and may_be_up(view, name)
    }


async def find_journals(
    clock: IReactorTime, members: Mapping[str, Replica], generation: int
) -> JournalSearch:
    """Ask members for their journals, and return those that reach up to `generation`."""
    calls = {name: member.call(JournalRead()) for name, member in members.items()}
    replies, _ = await gather_replies(clock, calls, REPLY_TIMEOUT_S)
    journals = [
        PeerJournal(members[name], reply.coverage)
        for name, reply in replies.items()
        if reply.coverage.through >= generation
    ]
    journals.sort(key=lambda journal: journal.coverage.after)
    return JournalSearch(journals, [name for name in members if name not in replies])


@attrs.define(eq=False, repr=False)
class JournalReplay:
    """Frees the versions that the missed rounds prove deleted, and copies those rounds.

    It sets them aside instead if a restore may have been meant to undo those deletes. The node must
    begin a new actor epoch, because the records' contexts are gone afterwards.
    """

    records: RecordStore
    history: DirectoryHistory

    lineage: int
    """The cluster of the journals. It differs from the directory's if that is late for a merge."""

    freed_count: int = 0
    aside_count: int = 0
    is_stopped: bool = False

    async def run(self, journals: Sequence[PeerJournal]) -> JournalCoverage | None:
        """Replay the best journal, and return its coverage, or None if there is none.

        Raises `DynamoError` if the store or that member fails, or the node stops.
        """
        coverage = None
        for journal in await self._prefer_first_hand(journals):
            # A second journal helps only if the first has turned out to be corrupt.
            if coverage is None or (self.covers(journal.coverage) and not self.covers(coverage)):
                await self._replay_from(journal)
                coverage = journal.coverage
        return coverage

    def covers(self, coverage: JournalCoverage) -> bool:
        """Return True if a journal reaches back to the first round that this node has missed."""
        return coverage.after <= self._shared_generation

    @property
    def _is_own_cluster(self) -> bool:
        return self.lineage == self.history.standing.lineage

    @property
    def _shared_generation(self) -> int:
        """The last generation in which the directory took part. Those of two clusters differ."""
        return self.history.standing.prepared if self._is_own_cluster else 0

    async def _prefer_first_hand(self, journals: Sequence[PeerJournal]) -> Sequence[PeerJournal]:
        """Put a journal first whose rounds can free space, unless it has fewer missed rounds."""
        for journal in journals:
            after = max(self._shared_generation, journals[0].coverage.after)
            if journal.coverage.after <= after and await journal.is_first_hand(after):
                return sorted(journals, key=lambda other: other is not journal)
        return journals

    async def _replay_from(self, journal: PeerJournal) -> None:
        async for rounds in journal.read_pages(self._shared_generation):
            if self.is_stopped:
                raise NotReady("This node is stopping.")
            await gather_results(map(self._replay_round, rounds))

    async def _replay_round(self, journal_round: JournalRound) -> None:
        history = self.history
        # A delete in another cluster says nothing about a write that it has not seen.
        was_absent = self._is_own_cluster and history.was_absent
        sets_aside = history.may_have_undone(journal_round)
        count = await free_purged_versions(
            self.records, journal_round, was_absent=was_absent, sets_aside=sets_aside
        )
        if sets_aside:
            if count and not self.aside_count:
                log.warn(SETS_ASIDE)
            self.aside_count += count
        else:
            self.freed_count += count
        # A later round would make the journal claim those before it, which the source may lack.
        if self._is_own_cluster or journal_round.generation <= history.standing.prepared:
            await purge.store_round(self.records, journal_round)
