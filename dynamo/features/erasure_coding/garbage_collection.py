"""Garbage-collects the fragments of deleted and overwritten files.

A version that the owners have dropped can still return through a hint, a late metadata update or a
lost disk. The primary owner therefore runs the tombstone purge protocol with all members
(`dynamo.kernel.repair.purge_rounds`). Candidates come from its own commits and from holders'
reports. This continues during ring changes, which may need the space.

A candidate enters a round only on `evidence` of its delete, or with the operator's consent. Until
then it is one of the `orphans`.

A deleted bucket's fragments stay until no member has any of its records, because a file may still
move to a new bucket of the same name (`dynamo.kernel.repair.isolated_files`).

The fragments of a set-aside file stay until it is restored or discarded, even in a deleted bucket.
"""

from collections.abc import MutableMapping
from functools import partial
from itertools import islice

import attrs
from twisted.internet.defer import Deferred, succeed

from dynamo.errors import DynamoError, NotReady, Overloaded
from dynamo.features.erasure_coding.chunk_lookup import find_fragment_rows
from dynamo.features.erasure_coding.evidence import (
    ContentSurvey,
    adopt_evidence,
    has_version,
    is_unneeded,
    list_dropped_contents,
)
from dynamo.features.erasure_coding.holder_client import BATCH_CHUNKS_MAX
from dynamo.features.erasure_coding.messages import (
    BucketsFreed,
    Content,
    DiscardOrphans,
    FragmentCheck,
    FragmentPurge,
    NameFragments,
    YesReply,
)
from dynamo.features.erasure_coding.orphans import OrphanList
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.evidence import ContentState
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.scanner import IDLE_POLL_S, QUEUE_MAX
from dynamo.features.erasure_coding.set_aside_fragments import SetAsideFragmentTracker
from dynamo.kernel.background.task import Task
from dynamo.kernel.model.record import Record
from dynamo.kernel.repair.purge_rounds import PurgeRounds
from dynamo.kernel.replica.tombstone_responder import TombstonePurgeResponder
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import (
    fragment_rows,
    record_rows,
    row_keys,
)
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.wire.control_messages import TombstoneCheckReply
from dynamo.runtime.outcomes import gather_results

BATCH = 128
"""Candidates per purge round."""

POLL_S = 2.0

REVIEW_INTERVAL_S = 5.0
"""The pause between checks whether a batch of orphans has gained a record or evidence."""

SWEEP_INTERVAL_S = 30.0
"""The pause between passes over a deleted bucket whose remaining fragments are set aside."""


@attrs.define
class BucketSweep:
    """The progress in freeing the fragments of a deleted bucket."""

    start: bytes = b""
    due_at: float = 0.0


@attrs.define(eq=False, repr=False, slots=False)
class FragmentCollector(Task):
    """The fragment garbage collection task and its request handlers."""

    name = "freeing"
    wakes_on = ("ring",)

    plans: CodePlanRegistry
    rounds: PurgeRounds
    responder: TombstonePurgeResponder
    reminders: MutableMapping[Content, None]
    """Files of recent purge rounds, which this member reports again in case the leader crashes."""

    candidates: dict[Content, int] = attrs.field(factory=dict, init=False)
    """Files whose fragments may be garbage, because no local version references them. The value is
    a sequence number, which reveals whether a file was added again during a purge round."""

    set_aside: SetAsideFragmentTracker = attrs.field(init=False)
    survey: ContentSurvey = attrs.field(init=False)
    orphans: OrphanList = attrs.field(init=False)
    freed_count: int = attrs.field(default=0, init=False)
    _failure: str = attrs.field(default="", init=False)
    _awaits_removal: bool = attrs.field(default=False, init=False)
    _review_at: float = attrs.field(default=0.0, init=False)
    _sequence: int = attrs.field(default=0, init=False)
    drained_buckets: dict[bytes, BucketSweep] = attrs.field(factory=dict, init=False)
    """Deleted buckets of which no member has a record."""

    def __attrs_post_init__(self) -> None:
        self.idle_s = POLL_S  # Poll until the first step has seen the buckets.
        self.set_aside = SetAsideFragmentTracker(self.plans)
        self.survey = ContentSurvey(self.plans, self.rounds)
        self.orphans = OrphanList(self.plans)
        self.plans.watchers.append(self._resume_polling)

    def _resume_polling(self) -> None:
        self.idle_s = POLL_S
        self.wake()

    def progress(self) -> tuple[int, int]:
        return self.freed_count, len(self.candidates)

    def failure_reason(self) -> str:
        return self._failure

    def wait_reason(self) -> str:
        """Return why fragments of deleted files or buckets cannot be freed, as a clause, or ""."""
        records = self.plans.records
        deleted_buckets = filter(
            records.buckets.purged.includes,
            self.plans.watched_buckets.keys() - self.drained_buckets.keys(),
        )
        if any(
            any(fragment_rows.scan_row_keys(records.engine.view(), bucket_id))
            for bucket_id in deleted_buckets
        ) and (reason := self._round_blocker(self.plans.all_members())):
            return reason
        if not self.candidates:
            return ""
        members = self.rounds.participants()
        if self._awaits_removal and self._skips_member(members):
            return "the removal must end first, because the removed node may still need them"
        return self._round_blocker(members)

    def _round_blocker(self, members: list[str]) -> str:
        return self.rounds.wait_reason(members, needs_steady_ring=False)

    def _skips_member(self, members: list[str]) -> bool:
        return not set(members).issuperset(self.plans.view.layout.removed)

    # The leader's side.

    def record_changed(self, plan: CodePlan, key: bytes, old: Record, new: Record) -> None:
        """Queue the fragments of deleted or overwritten versions for purging."""
        for content, is_superseded in list_dropped_contents(plan.bucket_id, key, old, new).items():
            if is_superseded:
                self.reminders[content] = None
            if self._is_purge_leader(plan.bucket_id, key):
                self._add_candidate(content)

    async def receive_report(self, op: NameFragments) -> YesReply:
        """Queue the fragments that a holder reports for purging, unless a local version uses
        them."""
        if not all(self._is_purge_leader(bucket_id, key) for bucket_id, key, _ in op.contents):
            raise NotReady(f"{self.plans.view.name} has a different ring or bucket list.")
        for content in await self._find_unreferenced(list(op.contents)):
            if not self._add_candidate(content):
                raise Overloaded("list of fragments to free")
        rows = await self.plans.records.read_in_thread(
            lambda view: [find_fragment_rows(view, content) for content in op.contents]
        )
        return YesReply(tuple(map(bool, rows)))

    def handle_discard(self, op: DiscardOrphans) -> YesReply:
        """Queue the orphans that the operator has given up for purging."""
        contents = self.orphans.accept_consent(frozenset(op.ids))
        for content in contents:
            self._add_candidate(content)
        self.wake()
        return YesReply((True,) * len(contents))

    async def step(self) -> bool:
        self.idle_s = POLL_S if self.plans.watched_buckets else IDLE_POLL_S
        has_reported = await self.set_aside.report_released()
        try:
            has_reported |= await self._review_orphans()
            has_freed = await self.purge_deleted_buckets() or await self._run_purge_round()
            if not self.candidates:
                await self.orphans.store_shards()
        except DynamoError as error:
            self._failure = str(error)
            return False
        self._failure = ""
        return has_freed or has_reported

    def _is_purge_leader(self, bucket_id: bytes, key: bytes) -> bool:
        plan = self.plans.plan_for(bucket_id)
        return plan is not None and self.plans.purge_leader(plan, key) == self.plans.view.name

    def _add_candidate(self, content: Content) -> bool:
        """Add a purge candidate. Return False if the list is full; holders report it again."""
        if len(self.candidates) >= QUEUE_MAX and content not in self.candidates:
            return False
        self._sequence += 1
        self.candidates[content] = self._sequence
        if content[0] not in self.plans.watched_buckets:
            self.plans.watch(content[0])
        return True

    def _find_unreferenced(self, contents: list[Content]) -> Deferred[list[Content]]:
        return self.plans.records.read_in_thread(
            lambda view: [c for c in contents if not has_version(view, record_rows.RECORDS, c)]
        )

    async def _run_purge_round(self) -> bool:
        """Run one purge round. Return True if any candidate was purged or dismissed."""
        if not self.candidates:
            return False
        members = self.rounds.participants()
        if reason := self._round_blocker(members):
            raise NotReady(reason)
        sequences = dict(islice(self.candidates.items(), BATCH))
        for content in sequences:  # Rotate, so that failing candidates block no others.
            self.candidates[content] = self.candidates.pop(content)
        states = await self._survey_contents(list(sequences))
        await self.release_leavers(members, states)
        batch = [
            content
            for content, state in states.items()
            if not state.is_set_aside and (state.is_deleted or self.orphans.has_consent(content))
        ]
        # A set-aside file's member reports it again after the restore or discard.
        pending_contents = {
            content
            for content, state in states.items()
            if not state.is_set_aside and (state.is_needed or self._skips_member(members))
        }.union(batch)
        self._awaits_removal = not batch
        settled_contents = [content for content in sequences if content not in pending_contents]
        purge_result = batch and await self.rounds.run(members, batch, FragmentCheck, FragmentPurge)
        if purge_result and all(
            len(votes) == len(purge_result.agreed) for votes in purge_result.votes
        ):
            outcomes = zip(purge_result.agreed, *purge_result.votes, strict=True)
            freed_contents = [batch[index] for index, *votes in outcomes if all(votes)]
            settled_contents = settled_contents + freed_contents
            self.freed_count = self.freed_count + len(freed_contents)
            for content in freed_contents:
                self.orphans.remove(content)
        for content in settled_contents:
            if self.candidates[content] == sequences[content]:
                del self.candidates[content]
        return bool(settled_contents)

    async def release_leavers(
        self, members: list[str], states: dict[Content, ContentState]
    ) -> None:
        """Let decommissioned members drop their fragments of unreadable orphans.

        Nobody can take those over. All other holders keep theirs.
        """
        layout = self.plans.view.layout
        contents = [c for c, state in states.items() if c in self.orphans and not state.is_readable]
        has_leaver = any(map(layout.is_decommissioning, layout.names()))
        includes_everyone = set(members).issuperset([*layout.removed, *layout.list_fully_evicted()])
        if contents and has_leaver and includes_everyone:
            purge = partial(FragmentPurge, is_for_leavers=True)
            await self.rounds.run(members, contents, FragmentCheck, purge)

    async def _survey_contents(self, contents: list[Content]) -> dict[Content, ContentState]:
        """Return the states of those that this member may have to purge, and update the orphans."""
        led_contents = [content for content in contents if self._is_purge_leader(*content[:2])]
        skips_member = self._skips_member(self.rounds.participants())
        states = await self.survey.collect(await self._find_unreferenced(led_contents))
        for content in contents:
            if content not in states:
                self.orphans.remove(content)
            elif content in self.orphans or not skips_member:
                self.orphans.update(content, states[content])
        return states

    async def _review_orphans(self) -> bool:
        """Ask the members about some orphans again. Return True if any has ceased to be one."""
        now = self.rounds.clock.seconds()
        contents = self.orphans.list_stalest(BATCH)
        if (
            not contents
            or now < self._review_at
            or self.plans.down_members(self.rounds.participants())
        ):
            return False
        self._review_at = now + REVIEW_INTERVAL_S
        for content in await self._survey_contents(contents):
            if content not in self.orphans or self.orphans.has_consent(content):
                self._add_candidate(content)
        if all(content in self.orphans for content in contents):
            return False
        self._review_at = now
        return True

    # The participants' side.

    def handle_check(self, op: FragmentCheck) -> Deferred[TombstoneCheckReply]:
        """Report which purge candidates no local version references, and watch their keys for
        writes."""
        self.reminders.update(dict.fromkeys(op.contents))
        self.responder.begin_purge_round(
            op.sender, op.ring, op.number, [c[:2] for c in op.contents]
        )

        def job(txn: Transaction, effects: CommitEffects) -> TombstoneCheckReply:
            return TombstoneCheckReply(
                tuple([is_unneeded(txn, content) for content in op.contents])
            )

        return self.plans.records.submit(job, frees_space=True)

    def handle_purge(self, op: FragmentPurge) -> Deferred[TombstoneCheckReply]:
        """Delete fragments whose keys are unchanged since the check, and report which."""
        records = self.plans.records
        layout = self.plans.view.layout
        if op.is_for_leavers and not layout.is_decommissioning(self.plans.view.name):
            return succeed(TombstoneCheckReply((False,) * len(op.contents)))
        are_untouched = [
            records.watches.is_untouched(op.sender, op.number, c[:2]) for c in op.contents
        ]

        def job(txn: Transaction, effects: CommitEffects) -> TombstoneCheckReply:
            are_purged = []
            chunk_count = 0
            for content, is_untouched in zip(op.contents, are_untouched, strict=True):
                rows = find_fragment_rows(txn, content)
                # Another holder may miss this round.
                if is_untouched and not op.is_for_leavers and rows:
                    adopt_evidence(txn, [content])
                are_purged.append(is_untouched and chunk_count <= BATCH_CHUNKS_MAX)
                if are_purged[-1]:
                    chunk_count += fragment_rows.delete_fragments(rows, txn, effects)
            return TombstoneCheckReply(tuple(are_purged))

        return records.submit(job, frees_space=True)

    def handle_buckets_freed(self, op: BucketsFreed) -> Deferred[YesReply]:
        """Report for each bucket whether it is deleted and has no records on this member."""
        records = self.plans.records
        are_deleted = [bucket_id in records.buckets.purged for bucket_id in op.bucket_ids]

        def job(txn: Transaction, effects: CommitEffects) -> YesReply:
            are_empty = [_is_empty(txn, bucket_id) for bucket_id in op.bucket_ids]
            return YesReply(tuple(map(all, zip(are_deleted, are_empty, strict=True))))

        return records.submit(job, frees_space=True)

    async def purge_deleted_buckets(self) -> bool:
        """Delete some fragments of a deleted bucket. Return True if there may be more."""
        plans = self.plans
        records = self.plans.records
        pending_buckets = []
        for bucket_id in [
            bucket_id for bucket_id in plans.watched_buckets if bucket_id in records.buckets.purged
        ]:
            if not any(fragment_rows.scan_row_keys(records.engine.view(), bucket_id)):
                plans.forget(bucket_id)
                self.drained_buckets.pop(bucket_id, None)
            elif bucket_id not in self.drained_buckets:
                pending_buckets.append(bucket_id)
            elif await self.sweep_bucket(bucket_id, self.drained_buckets[bucket_id]):
                return True
        if not pending_buckets or plans.down_members(members := plans.all_members()):
            return False
        op = BucketsFreed(tuple(pending_buckets[:BATCH]))
        layout = plans.view.layout
        replies = await gather_results(plans.view.replica(name).call(op) for name in members)
        member_votes = [reply.yes for reply in replies]
        drained_buckets = {
            bucket_id: BucketSweep()
            for bucket_id, *votes in zip(op.bucket_ids, *member_votes, strict=False)
            if all(votes)
        }
        if plans.view.layout == layout:
            self.drained_buckets |= drained_buckets
        return bool(drained_buckets)

    async def sweep_bucket(self, bucket_id: bytes, sweep: BucketSweep) -> bool:
        """Free a page of a deleted bucket's fragments. Return False if that has to wait."""
        records = self.plans.records
        now = self.rounds.clock.seconds()
        if now < sweep.due_at or self.plans.down_members(self.rounds.participants()):
            return False
        page = await self.plans.records.read_in_thread(
            lambda view: read_contents(view, bucket_id, sweep.start)
        )
        states = await self.survey.collect([*filter(None, page.values())])
        needed_contents = {content for content, state in states.items() if state.is_set_aside}
        if rows := [row for row, content in page.items() if content not in needed_contents]:
            await records.submit(partial(fragment_rows.delete_fragments, rows), frees_space=True)
        sweep.start = max(page) + b"\0" if page else b""
        sweep.due_at = now if page else now + SWEEP_INTERVAL_S
        return True


def read_contents(view: View, bucket_id: bytes, start: bytes) -> dict[bytes, Content | None]:
    """Return a page of a bucket's fragment rows, each with its content unless it is corrupt."""
    page: dict[bytes, Content | None] = {}
    chunk_count = 0
    for row in list(islice(fragment_rows.scan_row_keys(view, bucket_id, start), 2 * BATCH)):
        page[row] = None
        if fragment := fragment_rows.read_intact_row(view, row):
            page[row] = (bucket_id, fragment.key, fragment_rows.parse_row_key(row)[0])
            chunk_count += len(fragment.own_chunks)
        if chunk_count > BATCH_CHUNKS_MAX:
            break
    return page


def _is_empty(view: View, bucket_id: bytes) -> bool:
    return not any(any(row_keys.walk_keys(view, table, bucket_id)) for table in record_rows.TABLES)
