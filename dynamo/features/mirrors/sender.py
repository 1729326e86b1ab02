"""Replicates a mirror's changes and compares its listings. `rules.audit` keeps the state."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import attrs
import msgspec
from twisted.internet.task import deferLater

from dynamo.api.deliveries import DeliveryStatus
from dynamo.errors import DynamoError
from dynamo.features.deliveries.interfaces import (
    AuditStepResult,
    DeliveryFailed,
    FileFailure,
    FilesFailed,
)
from dynamo.features.deliveries.rules.delete_order import MISSED, DeletePermits
from dynamo.features.feed.rules.changes import Change
from dynamo.features.mirrors.mismatches import Mismatch
from dynamo.features.mirrors.paired_listing import PairedListingPage, read_paired_page
from dynamo.features.mirrors.replicator import Replicator, TargetCapabilities
from dynamo.features.mirrors.rules.audit import Audit, AuditState, MirrorFacts
from dynamo.features.mirrors.rules.last_copies import OverwriteGuard, Risk
from dynamo.features.mirrors.rules.offers import BODY_BYTES_MAX, arrived_ms
from dynamo.features.mirrors.s3_client.labels import read_label
from dynamo.features.mirrors.source_bucket import FileToSync, SyncTask
from dynamo.features.mirrors.sync_to_s3 import FILES_AT_ONCE
from dynamo.features.mirrors.waiting_erasures import WaitingErasures
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.log import make_logger
from dynamo.runtime.locks import Lock
from dynamo.runtime.outcomes import gather_in_batches

IN_FLIGHT_MS = 5000
"""Grace period in which a new file may be missing on the target."""

LAGGING_S = 60.0
"""The lag from which waiting changes are searched for deletes by id."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class MirrorSender:
    batched_bytes_max = BODY_BYTES_MAX

    replicator: Replicator

    _audit: Audit = attrs.field(factory=Audit)
    _saved_findings: bytes = b""
    _open_lock: Lock = attrs.field(factory=Lock)
    _erasures: WaitingErasures = attrs.field(
        default=attrs.Factory(lambda self: WaitingErasures(self.replicator), takes_self=True)
    )

    @property
    def _has_versions(self) -> bool:
        return bool(versioning_of(self.replicator.bucket.properties))

    @property
    def address(self) -> str:
        return f"{self.replicator.target.remote.url}/{self.replicator.mirror.bucket}"

    @property
    def batch_max(self) -> int:
        return self.replicator.batch_max

    @property
    def audit_at(self) -> float:
        return self._audit.rounds.due_at

    def is_wanted(self, change: Change) -> bool:
        """Accept every change: even after a delete, older versions may need replicating."""
        if self._has_versions:
            self._erasures.add(change)
        return True

    async def probe_target(self) -> None:
        """Probe the target bucket, recreating it if lost. Raise `DeliveryFailed` if unusable."""
        await self._open_lock.run(self._open)

    def amend_status(self, status: DeliveryStatus) -> DeliveryStatus:
        status = msgspec.structs.replace(status, target_has_mirrors=self.replicator.is_two_way)
        return self._audit.amend_status(self._read_facts(), status)

    def _read_facts(self) -> MirrorFacts:
        replicator = self.replicator
        return MirrorFacts(
            rule=replicator.mirror,
            now_ms=replicator.coordinator.wall_ms(),
            keep_s=replicator.keep_s,
            is_two_way=replicator.is_two_way,
        )

    async def _save_findings(self) -> None:
        """Store the audit's findings, if they have changed."""
        encoded_findings = msgspec.json.encode(self._audit.findings)
        if encoded_findings != self._saved_findings:
            await self.replicator.state_store.save_findings(self._audit.findings)
            self._saved_findings = encoded_findings

    # Startup.

    async def _open(self) -> None:
        """Probe the target. On first use, also load the findings and start a rollback check."""
        if self._audit.state is AuditState.CLOSED:
            await self._open_audit()
        elif self._record_protocol(self._audit, await self.replicator.find_capabilities()):
            await self._save_findings()

    async def _open_audit(self) -> None:
        replicator = self.replicator
        state_store = replicator.state_store
        # The status shows the findings even if the target is down.
        self._audit.findings = await state_store.load_findings()
        capabilities = await replicator.find_capabilities()
        if capabilities.greeting is None:
            # S3 times have one-second resolution, so wait until existing copies are older.
            await deferLater(replicator.target.clock, 1.0)
            capabilities = await replicator.find_capabilities(is_fresh=True)
        # The watermark read here covers everything that arrived before the probe above.
        watermark_ms = await state_store.load_watermark_ms()
        audit = Audit(await state_store.load_findings())
        rule = replicator.mirror
        if audit.findings.resumed_ms != rule.resumed_ms == rule.verified_ms:
            replicator.omissions.clear()
        audit.open(self._read_facts(), watermark_ms, capabilities.now_ms, capabilities.offset_ms)
        self._record_protocol(audit, capabilities)
        # Nothing is sent before the blind spot is stored.
        await state_store.save_findings(audit.findings)
        self._saved_findings = msgspec.json.encode(audit.findings)
        self._audit = audit

    def _record_protocol(self, audit: Audit, capabilities: TargetCapabilities) -> bool:
        makes_offers = capabilities.greeting is not None
        return audit.record_protocol(capabilities.now_ms, makes_offers=makes_offers)

    # Sending.

    async def send(self, changes: Sequence[Change], permits: DeletePermits | None = None) -> None:
        """Replicate these files, skipping conflicts. Raise `FilesFailed` if any fail."""
        try:
            await self.probe_target()
        except DeliveryFailed:
            # On its return, the target may send the file back, which supersedes the waiting delete.
            await self._open_lock.run(self._record_late_delete, changes)
            raise
        if permits is not None:
            permits.has_reached_target = True
        files = [
            FileToSync(
                change.key,
                change.time_ms,
                change.version,
                is_missed=change.order == MISSED,
                permits=permits,
            )
            for change in changes
        ]
        await self._record_late_delete(changes)
        mismatches = await self._sync_files(files, "follow")
        if gap_keys := [key for key, mismatch in mismatches.items() if mismatch.is_gap]:
            self._audit.findings.add_gaps(gap_keys)
            await self._save_findings()
        failures = {
            key: FileFailure(mismatch.reason, mismatch.refused_bytes, mismatch.damage)
            for key, mismatch in mismatches.items()
            if mismatch.difference == "failed"
        }
        self._erasures.discard(file.key for file in files if file.key not in failures)
        if failures:
            raise FilesFailed(failures)

    async def _record_late_delete(self, changes: Sequence[Change]) -> None:
        facts = self._read_facts()
        if self._audit.awaits_late_delete(facts) and await self._may_delete(changes):
            self._audit.record_late_delete(facts)
            await self._save_findings()

    async def _may_delete(self, changes: Sequence[Change]) -> bool:
        """Return True unless these are plain writes."""
        if any(change.event == "deleted" or change.order == MISSED for change in changes):
            return True
        return self._has_versions and await self._erasures.may_include_erasure(changes)

    async def _sync_files(self, files: Sequence[FileToSync], task: SyncTask) -> dict[str, Mismatch]:
        """Replicate or compare files, apply the operator's decision, and record conflicts."""
        replicator = self.replicator
        findings = self._audit.findings
        was_late = self._audit.suspects_old_copies(self._read_facts())
        guard = attrs.evolve(await replicator.make_overwrite_guard(findings), was_late=was_late)
        mismatches = await replicator.sync_files(
            files, task, guard, on_uploaded=self._check_label_support
        )
        decided_files = [
            file
            for file in files
            if file.key in mismatches and self._is_decided(mismatches[file.key], guard)
        ]
        decisions = (
            self._resolve_conflict(file, mismatches[file.key], guard) for file in decided_files
        )
        for file, remaining_mismatch in zip(
            decided_files, await gather_in_batches(decisions, FILES_AT_ONCE), strict=True
        ):
            mismatches[file.key] = remaining_mismatch or Mismatch("different", is_repaired=True)
        findings.omissions = tuple(sorted({*findings.omissions, *replicator.omissions}))
        self._record_conflicts(files, mismatches, is_audit=task == "audit")
        return mismatches

    def _record_conflicts(
        self, files: Sequence[FileToSync], mismatches: Mapping[str, Mismatch], *, is_audit: bool
    ) -> None:
        risks: dict[str, Risk] = {}
        for file in files:
            mismatch = mismatches.get(file.key)
            if mismatch is not None and mismatch.is_held:
                risks[file.key] = mismatch.risk
            elif is_audit and (mismatch is None or mismatch.difference != "failed"):
                risks[file.key] = ""
        was_stopped = self._audit.findings.is_stopped
        self._audit.record_conflicts(risks, is_audit=is_audit)
        if self._audit.findings.is_stopped and not was_stopped:
            log.warn(
                "The mirror of {bucket!r} to {address} has stopped, because the target has files "
                "that the source has lost. `dynamo mirror ls` shows how to resume it.",
                bucket=self.replicator.bucket.name,
                address=self.address,
            )

    def _is_decided(self, mismatch: Mismatch, guard: OverwriteGuard) -> bool:
        decision = self.replicator.mirror.decision
        if not (mismatch.is_held if decision == "overwrite" else decision and mismatch.risk):
            return False
        return all(
            guard.written_at_ms(copy) <= self._released_ms() for copy in mismatch.copies_at_risk
        )

    def _released_ms(self) -> int:
        # Plain S3 targets report times in whole seconds.
        return self.replicator.mirror.decided_ms + (
            0 if self._audit.findings.makes_offers else 1000
        )

    async def _resolve_conflict(
        self, file: FileToSync, conflict: Mismatch, guard: OverwriteGuard
    ) -> Mismatch | None:
        """Import or discard a file's conflicting target copies. Return any remaining mismatch."""
        replicator = self.replicator
        if replicator.mirror.decision == "fetch":
            try:
                await replicator.fetch_copies(file.key, conflict.copies_at_risk, guard)
            except DynamoError as error:
                if isinstance(error, DeliveryFailed) and error.is_down:
                    raise
                return conflict._replace(difference="failed", reason=str(error), is_held=True)
        released_guard = attrs.evolve(guard, released_ms=self._released_ms(), is_stopped=False)
        retry_file = attrs.evolve(file, reported_version=None)
        return (await replicator.sync_files([retry_file], "follow", released_guard)).get(file.key)

    async def _check_label_support(self, key: str) -> None:
        """Check once whether the target preserves the metadata that identifies source versions."""
        if self._audit.findings.keeps_labels is None:
            head = await self.replicator.target.head(key)
            if head.status == 200 and self._audit.findings.keeps_labels is None:
                self._audit.findings.keeps_labels = bool(read_label(head))
                await self._save_findings()

    # The audit.

    def request_fast_round(self) -> None:
        self._audit.request_fast_round()

    async def track_lag(self, status: DeliveryStatus) -> None:
        if not status.waiting:
            self._erasures.clear()
        elif status.failing_since_ms or status.behind_s > LAGGING_S:
            await self._erasures.check_some()
        if self._audit.state is not AuditState.CLOSED:
            self._audit.track_lag(self._read_facts(), status)
            with suppress(DynamoError):  # The next audit step saves too, and reports its error.
                await self._save_findings()

    async def audit(self, is_waiting: Callable[[str], bool]) -> AuditStepResult:
        """Compare the next page of both listings, and return the files to replicate."""
        await self.probe_target()
        replicator = self.replicator
        audit = self._audit
        facts = self._read_facts()
        audit.begin_page(facts)
        page = await read_paired_page(replicator, audit.findings.cursor)
        guard = await replicator.make_overwrite_guard(audit.findings)
        files = self._list_candidates(page, guard, is_waiting)
        mismatches = await self._sync_files(files, "audit")
        failures = {
            key: mismatch for key, mismatch in mismatches.items() if mismatch.difference == "failed"
        }
        self._update_gaps({file.key for file in files} - failures.keys(), mismatches, is_waiting)
        # Queue failed files too, so that the worker retries and reports them.
        due_mismatches = {
            key: mismatch
            for key, mismatch in mismatches.items()
            if mismatch.is_due or (key in failures and not mismatch.is_held)
            if not is_waiting(key)
        }
        has_missed = self._record_lost_copies(page, due_mismatches, facts.now_ms)
        risks: set[Risk] = {mismatch.risk for mismatch in mismatches.values() if mismatch.risk}
        audit.end_page(self._read_facts(), page.next, risks, guard.offset_ms)
        now = replicator.target.clock.seconds()
        audit.rounds.end_page(now, is_last=page.next is None, has_missed=has_missed)
        await self._save_findings()
        fetch_errors = (
            f"{key} cannot be fetched. {mismatch.reason}"
            for key, mismatch in failures.items()
            if mismatch.is_held
        )
        changes = [
            Change(key, "stored", None, "", facts.now_ms, MISSED) for key in sorted(due_mismatches)
        ]
        return AuditStepResult(
            changes, ends_round=page.next is None, warning=next(fetch_errors, "")
        )

    def _list_candidates(
        self, page: PairedListingPage, guard: OverwriteGuard, is_waiting: Callable[[str], bool]
    ) -> list[FileToSync]:
        """Return the files on a listing page that need a full comparison."""
        known_keys = dict.fromkeys([*self._audit.findings.held, *self._audit.findings.gap_keys])
        cursor = self._audit.findings.cursor
        files = [
            pair.make_file(key)
            for key, pair in page.files.items()
            if key in known_keys or pair.may_differ(guard, self.replicator.target.wall_ms())
            if key in known_keys or not is_waiting(key) or (pair.target_entries and guard.spots)
        ]
        unlisted_keys = (key for key in known_keys if key not in page.files and key > cursor)
        return files + [
            FileToSync(key) for key in unlisted_keys if page.next is None or key <= page.next
        ]

    def _update_gaps(
        self, keys: set[str], mismatches: dict[str, Mismatch], is_waiting: Callable[[str], bool]
    ) -> None:
        """Record for which of these compared files a delete may have been missed."""
        gap_keys = {key for key, mismatch in mismatches.items() if mismatch.is_gap}
        self._audit.findings.close_gaps(keys - gap_keys)
        # In a bucket with siblings, a waiting delete needs no tombstone.
        self._audit.findings.add_gaps(key for key in gap_keys if not is_waiting(key))

    def _record_lost_copies(
        self, page: PairedListingPage, due_mismatches: dict[str, Mismatch], now_ms: int
    ) -> bool:
        """Record if the target has lost files. Return True if any file is overdue for sending."""
        overdue_mismatches = [
            mismatch
            for key, mismatch in due_mismatches.items()
            for version in (page.files[key].source_versions[:1] if key in page.files else ())
            if arrived_ms(version.version) < now_ms - IN_FLIGHT_MS
        ]
        if any(mismatch.difference == "missing" for mismatch in overdue_mismatches):
            self._audit.findings.missed_ms = now_ms
        return bool(overdue_mismatches)
