"""Copies the purge rounds that preceded this directory's journal from a member that has them.

A new disk can then inform a restored peer, also after all older disks are gone. Nothing is freed,
and the rounds are marked, so that this peer only sets their versions aside.
"""

from contextlib import suppress
from functools import partial

import attrs
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import StorageFull
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.journal_replay import PeerJournal, find_journals, list_journal_keepers
from dynamo.kernel.replica.transfer import TransferThrottle
from dynamo.kernel.storage.records import purge_journal
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.standing_store import PurgeStandingStore
from dynamo.runtime.outcomes import gather_results


@attrs.define(eq=False, repr=False)
class JournalInheritance:
    """Compares this member's journal with that of each other member, once."""

    _view: ClusterView
    _records: RecordStore
    _standing: PurgeStandingStore
    _clock: IReactorTime
    _compared_members: set[str] = attrs.field(factory=set, init=False)

    async def run(self, pace: TransferThrottle) -> None:
        """Extend the journal by the longest one that is on offer. Raises `DynamoError`."""
        if not (purged := self._standing.current.purged):
            return
        members = {
            name: member
            for name, member in list_journal_keepers(self._view).items()
            if name not in self._compared_members and self._view.is_healthy(name)
        }
        if not members:
            return
        after = await self._read_gap()
        journals, silent_members = await find_journals(
            self._clock, members if after else {}, max(purged, after)
        )
        with suppress(StorageFull):  # Files need the space more.
            for journal in journals:
                offered_after = journal.coverage.after
                if offered_after < after:
                    await self._copy(journal, after, pace)
                if journal.coverage.after == offered_after:  # No page was corrupt.
                    break
                after = min(after, journal.coverage.after)
        self._compared_members |= members.keys() - silent_members

    async def _read_gap(self) -> int:
        """Return the last incomplete generation. A job sees what a handshake has just stored."""
        header = await self._records.submit(
            lambda txn, _: purge_journal.read_header(txn), frees_space=True
        )
        return header.coverage.after

    async def _copy(self, journal: PeerJournal, after: int, pace: TransferThrottle) -> None:
        submit = partial(self._records.submit, frees_space=False)
        first_round = None
        async for page in journal.read_pages(journal.coverage.after):
            rounds = [replace(r, is_inherited=True) for r in page if r.generation <= after]
            first_round = first_round or next(iter(rounds), None)
            await gather_results(submit(partial(purge_journal.append_round, r)) for r in rounds)
            if len(rounds) < len(page):
                break
            await pace.throttle()
        await submit(partial(purge_journal.extend_coverage, after, journal.coverage, first_round))
