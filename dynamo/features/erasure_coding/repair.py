"""Rebuilds lost fragments.

Each owner asks the holders to confirm its encoded versions, in batches. A holder with an empty disk
thereby learns which fragments it lacks, and reconstructs them from the others. A fragment
without dots learns its versions.
"""

from functools import partial

import attrs

from dynamo.features.erasure_coding.holder_client import Verdict
from dynamo.features.erasure_coding.messages import CodedFile
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.scanner import (
    BucketScan,
    ScanningTask,
    read_page,
    read_versions,
    worst_verdict,
)
from dynamo.kernel.model.record import Record


@attrs.define(eq=False, repr=False, slots=False)
class FragmentRepairTask(ScanningTask):
    """The task that checks the fragments of the files that this member owns."""

    name = "rebuilding"

    def record_changed(self, plan: CodePlan, key: bytes, old: Record, new: Record) -> None:
        """Queue a check of any encoded version that arrived from a peer, as in disk recovery."""
        old_chunk_lists = [version.chunks for version in old.versions if version.coded]
        if any(version.coded and version.chunks not in old_chunk_lists for version in new.versions):
            self.enqueue((plan.bucket_id, key))
        elif (plan.bucket_id, key) in self.retries:
            self.enqueue((plan.bucket_id, key))  # A lost file may have been deleted.

    def lost_keys(self, bucket_id: bytes) -> set[bytes]:
        """Return the keys that have too few fragments left in the whole cluster."""
        lost_items = (
            item for item, (_, verdict) in self.retries.items() if verdict.outcome == "lost"
        )
        return {key for bucket, key in lost_items if bucket == bucket_id}

    def is_checking(self, plan: CodePlan) -> bool:
        """Return True until all recoverable fragments are confirmed on the running holders."""
        scan = self.scans.get(plan.bucket_id)
        bucket_id = plan.bucket_id
        if scan is None or scan.plan.terms != plan.terms or not self.epochs.are_current():
            return True
        is_due = (
            scan.cursor is not None or scan.has_overflowed or scan.due_at <= self.clock.seconds()
        )
        if is_due or any(map(self.plans.view.is_healthy, scan.awaited_members)):
            return True
        lost_keys = self.lost_keys(bucket_id)
        queued_lost_count = sum((bucket_id, key) in self.queue.due_times for key in lost_keys)
        is_working = not lost_keys.issuperset(self._in_progress.get(bucket_id, ()))
        return is_working or self.queue.counts[bucket_id] > queued_lost_count

    def is_restoring(self) -> bool:
        return self.is_busy()

    async def scan_page(self, scan: BucketScan, start: bytes) -> bytes | None:
        bucket_id = scan.plan.bucket_id
        page, next_key = await self.plans.records.read_in_thread(
            lambda view: read_page(view, bucket_id, start)
        )
        for key, versions in page:
            if any(version.coded for version in versions):
                self.enqueue((bucket_id, key))
        return next_key

    async def process_batch(self, plan: CodePlan, keys: list[bytes]) -> dict[bytes, Verdict]:
        plans = self.plans
        keys = [key for key in keys if plans.view.name in plans.owners(plan, key)]
        versions_by_key = await plans.records.read_in_thread(
            partial(read_versions, plan.bucket_id, keys)
        )
        files = [
            CodedFile.of_version(key, version)
            for key, versions in versions_by_key.items()
            for version in versions
            if version.coded
        ]
        verdicts = {key: [Verdict("later")] for key in keys if key not in versions_by_key}
        for file, verdict in zip(
            files, await self.client.request_fragments(plan, files, frees=False), strict=True
        ):
            verdicts.setdefault(file.key, []).append(verdict)
        return {key: worst_verdict(key_verdicts) for key, key_verdicts in verdicts.items()}
