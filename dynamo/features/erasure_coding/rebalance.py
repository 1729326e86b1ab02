"""Maintains the fragments on this member's disk.

- A fragment misplaced by a ring or scheme change is deleted once the new holders confirm theirs.
- Lost chunks are reconstructed. A corrupt row makes all owners check their files.
- Each fragment is reported to its key's primary owner for garbage collection.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import compress, islice

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.errors import DynamoError, Overloaded, StorageFault
from dynamo.features.erasure_coding.chunk_lookup import find_fragment_rows
from dynamo.features.erasure_coding.fragment_builder import FragmentBuild, FragmentBuilder
from dynamo.features.erasure_coding.handover import FragmentHandover
from dynamo.features.erasure_coding.holder_client import (
    BATCH_CHUNKS_MAX,
    TOO_FEW_FRAGMENTS,
    Verdict,
    blocked_verdict,
)
from dynamo.features.erasure_coding.messages import CodedFile, Content, FragmentsLost, NameFragments
from dynamo.features.erasure_coding.reader import FileLost, FragmentReader
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.scanner import (
    BucketScan,
    ScanningTask,
    worst_verdict,
)
from dynamo.features.erasure_coding.usage import UsageMeter
from dynamo.features.erasure_coding.work_queue import BATCH
from dynamo.kernel.handover.gate import HeldForSnapshots
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.rebalance.blocked_files import advise_unblocking
from dynamo.kernel.redundancy.service import RedundancyService
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import chunk_references, fragment_rows
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.row_repair import read_from_device
from dynamo.runtime.outcomes import gather_results

PAGE_ROWS = 8 * BATCH
REPORT_DELAY_S = 2.0
"""Seconds for which reports of new fragments are delayed, so that they are batched."""

REPAIRS_PER_STEP = 16
"""The limit on chunks that one step reconstructs per fragment."""

REPAIR_STEPS_MAX = 256
"""A long fragment gets larger steps, because each step checks all of its chunks."""

LOST_MAX = 10_000
REMINDERS_MAX = 10_000

MASS_LOSS_CHUNKS = 16
"""After this many lost chunks, the next scan checks that each fragment's chunk files exist."""

_DELETED_BUCKET_REASON = "That of a deleted bucket stays while any node has its files set aside."


@attrs.frozen
class _LocalFragment:
    """A fragment on this disk."""

    row: bytes
    fragment: Fragment | None
    """The decoded fragment, or None if its row is corrupt."""

    missing_stripes: list[int]
    """The stripes whose chunks are missing or damaged."""

    is_counted: bool = True
    """False if the row is corrupt, or one of its chunks has no reference count."""


@attrs.define(eq=False, repr=False, slots=False)
class FragmentRebalance(ScanningTask):
    """The task that repairs this member's fragments, and hands over misplaced ones."""

    name = "fragments"

    builder: FragmentBuilder
    meter: UsageMeter
    redundancy: RedundancyService
    loss_watchers: list[Callable[[], None]] = attrs.field(factory=list, init=False)
    """Called when a chunk on this disk turns out to be damaged or missing."""

    _lost_chunks: BoundedMap[bytes, None] = attrs.field(
        factory=lambda: BoundedMap(LOST_MAX), init=False
    )
    """Damaged or missing local chunks that no peer could supply."""

    reminders: BoundedMap[Content, None] = attrs.field(
        factory=lambda: BoundedMap(REMINDERS_MAX), init=False
    )
    """Files whose fragments are reported for garbage collection again after a membership change.
    The purge leader may have crashed, and then rediscovers only files of which it has a
    fragment."""

    _suspect_rows: BoundedMap[bytes, None] = attrs.field(
        factory=lambda: BoundedMap(LOST_MAX), init=False
    )
    """Fragment rows suspected of damage. Only their chunk files are checked for existence."""

    _reported_rows: BoundedMap[bytes, None] = attrs.field(
        factory=lambda: BoundedMap(LOST_MAX), init=False
    )
    """Corrupt rows whose loss all running owners have acknowledged."""

    _losses: Counter[bytes] = attrs.field(factory=Counter, init=False)
    """The number of chunks lost on this disk since each bucket's last scan began."""

    _is_deep: dict[bytes, bool] = attrs.field(factory=dict, init=False)
    """For each bucket, whether its current scan checks that all chunk files exist."""

    _asked_for_dots: dict[bytes, set[str]] = attrs.field(factory=dict, init=False)
    """For each bucket, the owners that `_request_dots` has reached since its last scan began."""

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        self.builder.watchers.append(self._fragment_built)

    def schedule_repair(self, bucket_id: bytes, row: bytes) -> None:
        """Queue a fragment for checking, including its chunk files."""
        self._suspect_rows[row] = None
        self.enqueue((bucket_id, row))
        self.wake()

    def chunk_lost(self, digest: bytes) -> None:
        if self.scans and digest not in self._lost_chunks:
            self._lost_chunks[digest] = None
            for watcher in self.loss_watchers:
                watcher()
            for bucket_id in self.scans:  # No index leads from a chunk to its fragment.
                self.rescan(bucket_id)
                self._losses[bucket_id] += 1

    def begin_scan(self, scan: BucketScan) -> None:
        super().begin_scan(scan)
        self._asked_for_dots.pop(scan.plan.bucket_id, None)
        losses = self._losses.pop(scan.plan.bucket_id, 0)
        self._is_deep[scan.plan.bucket_id] = losses >= MASS_LOSS_CHUNKS or self.is_hurried()

    async def members_changed(self) -> None:
        await super().members_changed()
        contents = list(self.reminders)
        rows = await self.plans.records.read_in_thread(
            lambda view: [find_fragment_rows(view, content) for content in contents]
        )
        for content, content_rows in zip(contents, rows, strict=True):
            self.reminders.pop(content, None)
            for row in content_rows:
                self.enqueue((content[0], row))

    def stay_reason(self) -> str:
        for bucket_id in fragment_rows.list_bucket_ids(self.plans.records.engine.view()):
            plan = self.plans.plan_for(bucket_id)
            if plan is None or not self.is_finished(plan):
                reason = self.wait_reason(bucket_id) if plan else _DELETED_BUCKET_REASON
                return f"This node must first hand over its erasure-coded data. {reason}".strip()
        return ""

    def is_restoring(self) -> bool:
        return self.is_busy()

    async def step(self) -> bool:
        self.builder.abort_stale_builds()
        is_measuring = await self.meter.step()
        return await super().step() or is_measuring

    async def scan_page(self, scan: BucketScan, start: bytes) -> bytes | None:
        bucket_id = scan.plan.bucket_id

        def read_rows(view: View) -> list[bytes]:
            return list(islice(fragment_rows.scan_row_keys(view, bucket_id, start), PAGE_ROWS + 1))

        rows = await self.plans.records.read_in_thread(read_rows)
        for row in rows[:PAGE_ROWS]:
            if self._is_deep[bucket_id]:
                self._suspect_rows[row] = None
            self.enqueue((bucket_id, row))
        return rows[-1] if len(rows) > PAGE_ROWS else None

    async def process_batch(self, plan: CodePlan, keys: list[bytes]) -> dict[bytes, Verdict]:
        suspect_rows = {row for row in keys if row in self._suspect_rows}
        read_batch = partial(self._read_fragments, keys, suspect_rows, set(self._lost_chunks))
        local_fragments, unread_rows = await self.plans.records.preloader.call(read_batch)
        for local in local_fragments:
            if local.fragment is not None:
                self._reported_rows.pop(local.row, None)
            if local.missing_stripes:
                self._suspect_rows[local.row] = None
            else:
                self._suspect_rows.pop(local.row, None)
        corrupt_rows = [local.row for local in local_fragments if local.fragment is None]
        reason = await self._recover_corrupt_rows(plan, corrupt_rows) if corrupt_rows else ""
        if damaged_fragments := [
            local for local in local_fragments if not (local.is_counted or reason)
        ]:
            await self.plans.records.submit(
                partial(_repair_rows, damaged_fragments), frees_space=True
            )
        fragments = {
            local.row: local.fragment for local in local_fragments if local.fragment is not None
        }
        local_name = self.plans.view.name
        surplus = {
            r: f
            for r, f in fragments.items()
            if not plan.is_holder(local_name, f.key, f.k, f.index)
        }
        verdict_maps = [
            dict.fromkeys(unread_rows, Verdict("later")),
            await self._hand_over(plan, surplus),
            dict.fromkeys(corrupt_rows if reason else (), Verdict("failed", reason)),
        ]
        missing_stripes = {local.row: local.missing_stripes for local in local_fragments}
        for row, stripes in missing_stripes.items():
            if stripes and row not in surplus:
                verdict = await self._reconstruct_chunks(plan, fragments[row], stripes)
                verdict_maps.append({row: verdict})
        verdict_maps.append(await self._report_fragments(plan, fragments))
        return {
            row: worst_verdict([verdicts[row] for verdicts in verdict_maps if row in verdicts])
            for row in {row for verdicts in verdict_maps for row in verdicts}
        }

    def _fragment_built(self, build: FragmentBuild) -> None:
        bucket_id = build.plan.bucket_id
        if bucket_id not in self.plans.watched_buckets:
            self.plans.watch(bucket_id)
        self.enqueue((bucket_id, build.row), self.clock.seconds() + REPORT_DELAY_S)

    def _read_fragments(
        self, rows: list[bytes], suspect_rows: set[bytes], lost_chunks: set[bytes]
    ) -> tuple[list[_LocalFragment], list[bytes]]:
        """Read a batch of fragments. Return them and the unread row keys. Thread-safe."""
        records = self.plans.records
        local_fragments = []
        chunk_count = 0
        view = records.engine.view()
        for index, row in enumerate(rows):
            fragment = fragment_rows.read_intact_row(view, row)
            if fragment is None:
                if fragment_rows.has_row(view, row):
                    local_fragments.append(_LocalFragment(row, None, [], False))
                continue
            chunk_count += len(fragment.chunks)
            if local_fragments and chunk_count > BATCH_CHUNKS_MAX:
                return local_fragments, rows[index:]
            own_chunks = fragment.own_chunks
            suspect_chunks = (
                own_chunks if row in suspect_rows or not lost_chunks.isdisjoint(own_chunks) else ()
            )
            missing_stripes = [
                n
                for n, d in enumerate(suspect_chunks)
                if d in lost_chunks or not records.chunks.has(d)
            ]
            is_counted = all(
                chunk_references.count_references(view, digest) for digest in own_chunks
            )
            local_fragments.append(_LocalFragment(row, fragment, missing_stripes, is_counted))
        return local_fragments, []

    async def _hand_over(
        self, plan: CodePlan, surplus: dict[bytes, Fragment]
    ) -> dict[bytes, Verdict]:
        """Have the planned holders build their fragments, then delete the `surplus` rows."""
        plans = self.plans
        verdicts = {}
        files = {}
        for row, fragment in surplus.items():
            if down_members := plans.down_members(plan.holders(fragment.key)):
                verdicts[row] = blocked_verdict(down_members)
            else:
                files[row] = CodedFile(
                    fragment.key,
                    fragment_rows.parse_row_key(row)[0],
                    fragment.chunks,
                    old_k=fragment.k,
                    dots=fragment.dots,
                    chunk_bytes=fragment.chunk_bytes,
                )
        handover = FragmentHandover(self.client, plan, list(files.values()))
        try:
            receipt = await self.gate.release_encoded(handover)
        except HeldForSnapshots as error:
            return dict.fromkeys(surplus, self.defer_for_hold(error))
        for (row, file), verdict in zip(files.items(), handover.verdicts, strict=False):
            verdicts[row] = (
                self._unreadable_verdict(plan, file.key) if verdict.outcome == "lost" else verdict
            )
        if receipt.contents:
            await plans.records.submit(
                partial(fragment_rows.drop_moved_fragments, files, receipt), frees_space=True
            )
        return verdicts

    async def _recover_corrupt_rows(self, plan: CodePlan, rows: list[bytes]) -> str:
        """Have corrupt rows rebuilt. Return why they must not be deleted yet, or "".

        They may only have been misread, so they stay unless all files are readable without them.
        """
        await read_from_device(  # This evicts misread pages.
            self.plans.records, lambda view: [view.get(fragment_rows.FRAGMENTS, r) for r in rows]
        )
        if not all(row in self._reported_rows for row in rows):
            if reason := await self._report_loss(plan):
                return reason
            self._reported_rows.update(dict.fromkeys(rows))
        survey = await self.redundancy.survey()
        if survey.coded_buckets.get(plan.bucket_id, survey.grade).spare < 0:
            return (
                f"A corrupt fragment stays until all files in bucket {plan.bucket.name!r} are "
                "known to be readable. Run `dynamo scrub` to list the damaged ones."
            )
        for row in rows:
            self._reported_rows.pop(row, None)
        return ""

    async def _report_loss(self, plan: CodePlan) -> str:
        """Ask all running owners to check the bucket. Return the failure reason, or "".

        The key of a corrupt row is unknown. Members that are down notice the new store epoch.
        """
        view = self.plans.view
        op = FragmentsLost(plan.bucket_id)
        names = filter(view.is_healthy, self.plans.all_members())
        try:
            await gather_results(view.replica(name).call(op) for name in names)
        except DynamoError as error:
            return str(error)
        locator = self.epochs.locator
        await locator.node_state.renew_store_epoch(locator.boot)
        return ""

    async def _reconstruct_chunks(
        self, plan: CodePlan, fragment: Fragment, missing_stripes: list[int]
    ) -> Verdict:
        """Reconstruct a batch of a fragment's lost chunks, skipping unrecoverable ones."""
        records = self.plans.records
        own_chunks = fragment.own_chunks
        reader = FragmentReader(self.builder.readers, (plan.bucket_id, fragment.key))
        written_chunks = list[bytes]()
        lost_count = 0
        repairs_max = max(REPAIRS_PER_STEP, len(own_chunks) // REPAIR_STEPS_MAX)
        reason = ""
        try:
            for number in missing_stripes:
                if repairs_max in (len(written_chunks), lost_count):
                    break
                await self.throttle()
                try:
                    chunk = await self.builder.stripes.make_chunk(reader, fragment, number)
                except FileLost:
                    lost_count += 1
                else:
                    await records.chunks.write(own_chunks[number], chunk.data, defers_sync=True)
                    written_chunks.append(own_chunks[number])
        except (StorageFault, Overloaded) as error:
            reason = str(error)
        # This check also makes the whole batch durable, with one group sync.
        unsynced_chunks = await records.preloader.call(
            partial(records.missing_chunks, written_chunks)
        )
        for digest in set(written_chunks).difference(unsynced_chunks):
            self._lost_chunks.pop(digest, None)
        records.free_chunks(written_chunks)  # In case the fragment was purged meanwhile.
        if reason or unsynced_chunks:
            return Verdict("failed", reason or "A reconstructed chunk could not be synced.")
        if len(written_chunks) == repairs_max:
            return Verdict("later")
        return Verdict("lost", TOO_FEW_FRAGMENTS) if lost_count else Verdict("kept")

    async def _report_fragments(
        self, plan: CodePlan, fragments: dict[bytes, Fragment]
    ) -> dict[bytes, Verdict]:
        """Report fragments to their purge leaders. Return verdicts for failed reports."""
        plans = self.plans
        verdicts = {}
        if (
            down_members := plans.down_members(plans.all_members())
        ) and plan.bucket_id in self.scans:
            self.scans[plan.bucket_id].awaited_members.update(down_members)
            for row in fragments:
                self.scans[plan.bucket_id].defer(row)
        if down_members:
            return {}  # Nothing can be purged until the member returns.
        contents_by_leader: dict[str, dict[bytes, Content]] = {}
        for row, fragment in fragments.items():
            content = (plan.bucket_id, fragment.key, fragment_rows.parse_row_key(row)[0])
            contents_by_leader.setdefault(plans.purge_leader(plan, fragment.key), {})[row] = content

        async def report_to_leader(name: str, contents: dict[bytes, Content]) -> None:
            try:
                reply = await plans.view.replica(name).call(NameFragments(tuple(contents.values())))
                if not all(fragments[row].dots for row in contents):
                    await self._request_dots(plan.bucket_id, name)
            except DynamoError as error:
                verdicts.update(dict.fromkeys(contents, Verdict("failed", str(error))))
            else:
                confirmed_rows = set(compress(contents, reply.yes))
                self.reminders.update(
                    {c: None for row, c in contents.items() if row not in confirmed_rows}
                )

        await gather_results(report_to_leader(*report) for report in contents_by_leader.items())
        return verdicts

    async def _request_dots(self, bucket_id: bytes, owner: str) -> None:
        """Have an owner confirm its versions again, which adds their dots to the fragments.

        Until then, an earlier delete of equal content counts as evidence against such a fragment.
        An orphan never gets dots, so each owner is asked only once per scan.
        """
        asked_owners = self._asked_for_dots.setdefault(bucket_id, set())
        if owner not in asked_owners:
            await self.plans.view.replica(owner).call(FragmentsLost(bucket_id))
            asked_owners.add(owner)

    def _unreadable_verdict(self, plan: CodePlan, key: bytes) -> Verdict:
        """Return the verdict for a fragment that cannot move because its file is unreadable."""
        plans = self.plans
        name = key.partition(b"\0")[0].decode(errors="replace")
        advice = advise_unblocking(plans.records.buckets, (plan.bucket_id, key), plans.view.name)
        return Verdict(
            "failed",
            f"Too few fragments are left of {name!r} in bucket {plan.bucket.name!r}. {advice} "
            "If `dynamo aside list` or `dynamo orphans list` shows it, first save what else you "
            "need of that list. `dynamo aside discard` or `dynamo orphans discard` then erases it.",
        )


def _repair_rows(
    damaged_fragments: list[_LocalFragment], txn: Transaction, effects: CommitEffects
) -> None:
    """Restore lost reference counts, and delete corrupt rows so that they are rebuilt."""
    for local in damaged_fragments:
        fragment = fragment_rows.read_intact_row(txn, local.row)
        if fragment is None:
            fragment_rows.delete_fragment(txn, effects, local.row)
        else:
            chunk_references.restore_references(txn, fragment.as_record())
