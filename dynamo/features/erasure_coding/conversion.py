"""Converts large files from replicas to fragments once they are old enough.

Each owner frees its own replica after all holders have confirmed their fragments.
"""

from collections import Counter
from collections.abc import Iterable
from functools import partial

import attrs

from dynamo.features.erasure_coding.handover import FragmentHandover
from dynamo.features.erasure_coding.holder_client import Verdict, blocked_verdict
from dynamo.features.erasure_coding.messages import CodedFile
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import large_versions
from dynamo.features.erasure_coding.scanner import (
    PAGE_ROWS,
    BucketScan,
    SavedScan,
    ScanningTask,
    read_page,
    read_versions,
    worst_verdict,
)
from dynamo.kernel.handover.gate import HeldForSnapshots
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.receipts import (
    FragmentReceipt,
)
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import mark_erasure_coded


@attrs.define(eq=False, repr=False, slots=False)
class EncodingTask(ScanningTask):
    """The task that erasure-codes this member's replicas, and counts encoded and waiting bytes."""

    name = "coding"
    scans_first = True  # The status needs the totals early.

    agreed_clock: AgreedClock
    totals: dict[bytes, Counter[str]] = attrs.field(factory=dict, init=False)
    """The `coded`, `stored` and `waiting` bytes of each completely scanned bucket."""

    _partial_totals: dict[bytes, Counter[str]] = attrs.field(factory=dict, init=False)
    """Partial totals of the scans in progress."""

    _is_freeing: bool = attrs.field(default=False, init=False)
    """True while a commit may have freed replicas that `totals` still counts as waiting."""

    def record_changed(self, plan: CodePlan, key: bytes, old: Record, new: Record) -> None:
        """Update the totals for a committed record, and schedule its versions for encoding."""
        scan = self.scans.get(plan.bucket_id)
        new_versions = large_versions(key, new)
        if scan is None:
            return
        totals = [self.totals.get(plan.bucket_id)]
        if scan.cursor is not None and key < scan.cursor:
            totals.append(self._partial_totals[plan.bucket_id])
        for total in totals:
            if total is not None:
                total.update(_count_bytes(scan.plan, new_versions))
                total.subtract(_count_bytes(scan.plan, large_versions(key, old)))
        self.queue.discard((plan.bucket_id, key))
        self.retries.pop((plan.bucket_id, key), None)
        self._schedule_encoding(plan, key, new_versions)

    def begin_scan(self, scan: BucketScan) -> None:
        super().begin_scan(scan)
        self._partial_totals[scan.plan.bucket_id] = Counter()

    def save_scans(self) -> dict[bytes, SavedScan]:
        return {} if self._is_freeing else super().save_scans()

    async def scan_page(self, scan: BucketScan, start: bytes) -> bytes | None:
        records = self.plans.records
        plan = scan.plan
        await records.preload_range(plan.bucket_id, start, PAGE_ROWS)
        # Reading in a commit job orders the page with the changes that `record_changed` counts.
        page, next_key = await records.submit(
            lambda txn, _: read_page(txn, plan.bucket_id, start), frees_space=True
        )
        for key, versions in page:
            self._partial_totals[plan.bucket_id].update(_count_bytes(plan, versions))
            self._schedule_encoding(plan, key, versions)
        if next_key is None:
            self.totals[plan.bucket_id] = self._partial_totals.pop(plan.bucket_id)
        return next_key

    async def process_batch(self, plan: CodePlan, keys: list[bytes]) -> dict[bytes, Verdict]:
        plans = self.plans
        keys = [key for key in keys if plan.k > 1 and plans.view.name in plans.owners(plan, key)]
        verdicts = {key: blocker for key in keys if (blocker := self._find_blocker(plan, key))}
        keys = [key for key in keys if key not in verdicts]
        if not keys:
            return verdicts
        versions_by_key = await plans.records.read_in_thread(
            partial(read_versions, plan.bucket_id, keys)
        )
        verdicts |= {key: Verdict("later") for key in keys if key not in versions_by_key}
        now_ms = self.agreed_clock.wall_ms()
        due_versions = []
        for key, versions in versions_by_key.items():
            due_versions += [
                (key, v) for v in versions if not v.coded and _due_ms(plan, v) <= now_ms
            ]
            self._schedule_encoding(plan, key, [v for v in versions if _due_ms(plan, v) > now_ms])
        return verdicts | await self._encode_versions(plan, due_versions)

    def _find_blocker(self, plan: CodePlan, key: bytes) -> Verdict | None:
        """Return why a key cannot be encoded now, or None."""
        holders = plan.holders(key)
        if down_holders := self.plans.down_members(holders):
            return blocked_verdict(down_holders)
        return None if self.plans.are_members(holders) else Verdict("away", "The ring is changing.")

    async def _encode_versions(
        self, plan: CodePlan, due_versions: list[tuple[bytes, Version]]
    ) -> dict[bytes, Verdict]:
        """Have the holders build these versions' fragments, and free the confirmed replicas."""
        files = [CodedFile.of_version(key, v) for key, v in due_versions]
        handover = FragmentHandover(self.client, plan, files)
        try:
            receipt = await self.gate.release_encoded(handover)
        except HeldForSnapshots as error:
            return {file.key: self.defer_for_hold(error) for file in files}
        verdicts: dict[bytes, list[Verdict]] = {}
        for file, verdict in zip(files, handover.verdicts, strict=False):
            verdicts.setdefault(file.key, []).append(verdict)
        if receipt.contents:
            self._is_freeing = True
            job = partial(_mark_versions_coded, due_versions, receipt)
            for key, old, new in await self.plans.records.submit(job, frees_space=True):
                self.record_changed(plan, key, old, new)
            self._is_freeing = False
        return {key: worst_verdict(key_verdicts) for key, key_verdicts in verdicts.items()}

    def _schedule_encoding(self, plan: CodePlan, key: bytes, versions: Iterable[Version]) -> None:
        """Queue a key for the time when its oldest replicated version is due for encoding."""
        due_times_ms = [_due_ms(plan, version) for version in versions if not version.coded]
        if due_times_ms and plan.k > 1:
            delay_s = (min(due_times_ms) + 1 - self.agreed_clock.wall_ms()) / 1000
            self.enqueue((plan.bucket_id, key), self.clock.seconds() + delay_s)


def _due_ms(plan: CodePlan, version: Version) -> int:
    return wall_ms_of(version.stamp) + 1000 * plan.setting.after_s


def _count_bytes(plan: CodePlan, versions: Iterable[Version]) -> Counter[str]:
    total = Counter[str]()
    for version in versions:
        total["coded" if version.coded else "waiting"] += version.size
        total["stored"] += plan.stored_bytes(version) if version.coded else 0
    return total


def _mark_versions_coded(
    versions: list[tuple[bytes, Version]],
    receipt: FragmentReceipt,
    txn: Transaction,
    effects: CommitEffects,
) -> list[tuple[bytes, Record, Record]]:
    ids_by_key: dict[bytes, set[str]] = {}
    for key, version in versions:
        ids_by_key.setdefault(key, set()).add(version.id)
    return [
        (key, *mark_erasure_coded(txn, effects, bucket_id, key, ids_by_key[key], receipt))
        for bucket_id, key, _ in sorted(receipt.contents)
    ]
