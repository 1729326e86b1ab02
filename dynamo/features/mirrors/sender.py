"""Replicates a mirror's changes, audits its target, and tracks unresolved conflicts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

import attrs
import msgspec
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError
from dynamo.features.deliveries.interfaces import (
    AuditStepResult,
    DeliveryFailed,
    FileFailure,
    FilesFailed,
)
from dynamo.features.deliveries.rules.delete_order import MISSED, DeletePermits
from dynamo.features.deliveries.rules.deliveries import EXAMPLE_KEYS_MAX, DeliveryStatus
from dynamo.features.deliveries.rules.problems import is_recent
from dynamo.features.feed.rules.changes import Change
from dynamo.features.mirrors.mismatches import Mismatch
from dynamo.features.mirrors.paired_listing import PairedListingPage, read_paired_page
from dynamo.features.mirrors.replicator import Replicator, TargetCapabilities
from dynamo.features.mirrors.rules.audit_findings import LATE_SHARE, AuditFindings
from dynamo.features.mirrors.rules.last_copies import (
    TIME_MARGIN_MS,
    BlindSpot,
    OverwriteGuard,
    Risk,
    add_blind_spot,
)
from dynamo.features.mirrors.rules.offers import BODY_BYTES_MAX, arrived_ms
from dynamo.features.mirrors.rules.problems import (
    describe_conflicts,
    describe_gap,
    describe_resolutions,
)
from dynamo.features.mirrors.s3_client.labels import read_label
from dynamo.features.mirrors.source_bucket import FileToSync, SyncTask
from dynamo.features.mirrors.sync_to_s3 import FILES_AT_ONCE
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.log import make_logger
from dynamo.runtime.locks import Lock
from dynamo.runtime.outcomes import gather_in_batches

PAUSE_S = 60.0
"""Delay between audit pages in a normal round."""

FAST_PAUSE_S = 1.0
"""Delay between audit pages in a fast round, as after startup."""

STARTUP_PAGES = 8
"""Audit pages checked without delay at startup, before the mirror reports being up to date."""

FAST_ROUND_INTERVAL_S = 3600.0
"""Minimum interval between fast audit rounds triggered by a mismatch."""

IN_FLIGHT_MS = 5000
"""Grace period in which a new file may be missing on the target."""

SKEW_MS = 250
"""Assumed maximum clock skew between nodes."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class MirrorSender:
    batched_bytes_max = BODY_BYTES_MAX

    replicator: Replicator
    audit_at: float = -inf

    _findings: AuditFindings = attrs.field(factory=AuditFindings)
    _saved_findings: bytes = b""
    _is_open: bool = False
    _open_lock: Lock = attrs.field(factory=Lock)

    _urgent_pages: float = STARTUP_PAGES
    """Remaining audit pages to check without delay."""

    _fast_round_ms: int | None = None
    """Start time of the current fast audit round, or None in a normal round."""

    _wants_round: bool = False
    _is_clean: bool = True
    """True while this audit round has found no target copy unknown to the source."""

    _next_fast_round_at: float = -inf

    _is_seeking_gaps: bool = False
    """True during the audit round that follows a long lag."""

    _is_past_unknown: bool = False
    """True if the mirror is old, but had no record of being on time."""

    @property
    def address(self) -> str:
        return f"{self.replicator.target.remote.url}/{self.replicator.mirror.bucket}"

    @property
    def batch_max(self) -> int:
        return self.replicator.batch_max

    @property
    def _is_late(self) -> bool:
        return self._findings.is_late(self.replicator.coordinator.wall_ms(), self.replicator.keep_s)

    def is_wanted(self, change: Change) -> bool:
        """Accept every change: even after a delete, older versions may need replicating."""
        return True

    async def probe_target(self) -> None:
        """Probe the target bucket, recreating it if lost. Raise `DeliveryFailed` if unusable."""
        await self._open_lock.run(self._open)

    def amend_status(self, status: DeliveryStatus) -> DeliveryStatus:
        findings = self._findings
        replace = msgspec.structs.replace
        status = replace(
            status,
            mirror=self.replicator.mirror.id,
            missed_ms=findings.missed_ms,
            omissions=findings.omissions,
            gap_ms=self._find_gap_ms(status.gap_ms),
            gap_keys=findings.gap_keys,
        )
        if not findings.held:
            if status.state != "current":
                return status
            if self._urgent_pages or self._wants_round or (self._is_late and not findings.gap_keys):
                return replace(status, state="sending")
            if status.gap_ms:
                return replace(status, state="failing", last_error=describe_gap(status))
            return status
        status = replace(
            status,
            state="failing",
            held=len(findings.held),
            held_keys=tuple(sorted(findings.held)[:EXAMPLE_KEYS_MAX]),
            has_more_held=findings.has_more_held or bool(self._urgent_pages or self._wants_round),
            is_stopped=findings.is_stopped,
        )
        if status.failing_since_ms:
            return status
        return replace(
            status, last_error=f"{describe_conflicts(status)} {describe_resolutions(status)}"
        )

    def _find_gap_ms(self, expired_ms: int) -> int:
        """Return the time of the gap to report, or 0, given when the feed position expired."""
        findings = self._findings
        now_ms = self.replicator.coordinator.wall_ms()
        if findings.gap_keys:
            return now_ms
        unchecked_ms = expired_ms if expired_ms > findings.on_time_ms else 0
        mirror = self.replicator.mirror
        may_get_files_back = self.replicator.is_two_way and mirror.deletes != "none"
        is_unverified = findings.late_delete_ms > mirror.verified_ms
        two_way_ms = findings.late_delete_ms if may_get_files_back and is_unverified else 0
        gap_ms = max(unchecked_ms, two_way_ms)
        return gap_ms if is_recent(gap_ms, now_ms / 1000) else 0

    # Startup.

    async def _open(self) -> None:
        """Probe the target. On first use, also load the audit state and start a rollback check."""
        replicator = self.replicator
        if not self._is_open:
            self._findings = await replicator.state_store.load_findings()
        capabilities = await replicator.find_capabilities()
        if not self._is_open:
            if capabilities.greeting is None:
                # S3 times have one-second resolution, so wait until existing copies are older.
                await deferLater(replicator.target.clock, 1.0)
                capabilities = await replicator.find_capabilities(is_fresh=True)
            # The watermark read here covers everything that arrived before the probe above.
            watermark_ms = await replicator.state_store.load_watermark_ms()
            self._findings = await replicator.state_store.load_findings()
            self._start_audit(capabilities, watermark_ms)
        has_changed = self._record_protocol(capabilities)
        if has_changed or not self._is_open:
            await self._save_findings()
            self._is_open = True

    def _start_audit(self, capabilities: TargetCapabilities, watermark_ms: int) -> None:
        findings = self._findings
        mirror = self.replicator.mirror
        is_new = not watermark_ms and bool(mirror.deletes_since_ms)
        if is_new and capabilities.greeting is not None and capabilities.greeting.has_mirrors:
            # Target writes made after the mirror was added do not count as conflicts.
            initial_spot = BlindSpot(0, mirror.deletes_since_ms + capabilities.offset_ms - SKEW_MS)
            findings.spots = add_blind_spot(findings.spots, initial_spot)
            watermark_ms = 1
        if not is_new:
            watermark_ms = watermark_ms or findings.assume_watermark_ms(capabilities.offset_ms)
        if findings.foreign_after_ms is not None or is_new:
            findings.spots = add_blind_spot(
                findings.spots, BlindSpot(watermark_ms, capabilities.now_ms)
            )
        if findings.on_time_ms <= mirror.deletes_since_ms:
            # Deletes from before the current rule are not replicated, so none of them is missed.
            now_ms = self.replicator.coordinator.wall_ms()
            keep_s = self.replicator.keep_s
            is_old = now_ms - mirror.deletes_since_ms > LATE_SHARE * keep_s * 1000
            self._is_past_unknown = is_old and not findings.on_time_ms
            findings.on_time_ms = max(now_ms, mirror.deletes_since_ms + 1)
            findings.gap_keys = ()
        self._begin_round()
        if findings.resumed_ms != mirror.resumed_ms:
            findings.resumed_ms = mirror.resumed_ms
            self._urgent_pages = inf
            findings.missed_ms = 0
            if mirror.verified_ms == mirror.resumed_ms:
                findings.omissions = ()
                self.replicator.omissions.clear()
            if mirror.decided_ms == mirror.resumed_ms:
                findings.held = {}
                findings.has_more_held = False

    def _record_protocol(self, capabilities: TargetCapabilities) -> bool:
        """Record the replication protocol in use and its start time. Return True if it changed."""
        findings = self._findings
        makes_offers = capabilities.greeting is not None
        if findings.foreign_after_ms is not None and findings.makes_offers == makes_offers:
            return False
        findings.foreign_after_ms = capabilities.now_ms
        findings.makes_offers = makes_offers
        return True

    async def _save_findings(self) -> None:
        encoded_findings = msgspec.json.encode(self._findings)
        if encoded_findings != self._saved_findings:
            await self.replicator.state_store.save_findings(self._findings)
            self._saved_findings = encoded_findings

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
            self._findings.add_gaps(gap_keys)
            await self._save_findings()
        failures = {
            key: FileFailure(mismatch.reason, mismatch.refused_bytes, mismatch.damage)
            for key, mismatch in mismatches.items()
            if mismatch.difference == "failed"
        }
        if failures:
            raise FilesFailed(failures)

    async def _record_late_delete(self, changes: Sequence[Change]) -> None:
        findings = self._findings
        is_tracked = findings.on_time_ms > self.replicator.mirror.deletes_since_ms
        is_first = is_tracked and not findings.has_late_delete
        if is_first and self._is_late and self._may_delete(changes):
            findings.late_delete_ms = self.replicator.coordinator.wall_ms()
            await self._save_findings()

    def _may_delete(self, changes: Sequence[Change]) -> bool:
        """Return True unless these are plain writes. Any change of a version may erase one."""
        if versioning_of(self.replicator.bucket.properties):
            return True
        return any(change.event == "deleted" or change.order == MISSED for change in changes)

    async def _sync_files(self, files: Sequence[FileToSync], task: SyncTask) -> dict[str, Mismatch]:
        """Replicate or compare files, apply the operator's decision, and record conflicts."""
        replicator = self.replicator
        findings = self._findings
        was_late = self._is_seeking_gaps or (self._is_late and bool(findings.gap_keys))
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
        was_stopped = findings.is_stopped
        had_conflicts = bool(findings.held)
        for file in files:
            mismatch = mismatches.get(file.key)
            if mismatch is not None and mismatch.is_held:
                findings.record_conflict(file.key, mismatch.risk)
            elif task == "audit" and (mismatch is None or mismatch.difference != "failed"):
                findings.record_conflict(file.key, "")
        if findings.is_stopped and not was_stopped:
            log.warn(
                "The mirror of {bucket!r} to {address} has stopped, because the target has files "
                "that the source has lost. `dynamo mirror ls` shows how to resume it.",
                bucket=replicator.bucket.name,
                address=self.address,
            )
        # After a stop or resume, the audit finds further lost files or deferred changes.
        is_counting = findings.is_stopped and task == "audit" and self._fast_round_ms is not None
        if is_counting:
            self._urgent_pages = self._urgent_pages if was_stopped else inf
        elif findings.is_stopped != was_stopped or (had_conflicts and not findings.held):
            self._wants_round = True
            self.audit_at = -inf
        elif findings.held and not had_conflicts:
            self.audit_at = -inf  # The audit step saves the findings.
        return mismatches

    def _is_decided(self, mismatch: Mismatch, guard: OverwriteGuard) -> bool:
        decision = self.replicator.mirror.decision
        if not (mismatch.is_held if decision == "overwrite" else decision and mismatch.risk):
            return False
        return all(
            guard.written_at_ms(copy) <= self._released_ms() for copy in mismatch.copies_at_risk
        )

    def _released_ms(self) -> int:
        # Plain S3 targets report times in whole seconds.
        return self.replicator.mirror.decided_ms + (0 if self._findings.makes_offers else 1000)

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
        if self._findings.keeps_labels is None:
            head = await self.replicator.target.head(key)
            if head.status == 200 and self._findings.keeps_labels is None:
                self._findings.keeps_labels = bool(read_label(head))
                await self._save_findings()

    # The audit.

    def request_fast_round(self) -> None:
        if self._fast_round_ms is None:
            self._wants_round = True
            self.audit_at = -inf

    def track_lag(self, status: DeliveryStatus) -> None:
        """Start a search for missed deletes when the mirror has caught up after a long lag."""
        replicator = self.replicator
        findings = self._findings
        if not self._is_open:
            return
        now_ms = replicator.coordinator.wall_ms()
        self._recall_earlier_lag(status)
        if findings.record_lag(status.behind_s, now_ms, replicator.keep_s):
            self.audit_at = -inf  # The audit step saves the findings.
        if not self._is_late or self._is_seeking_gaps or findings.gap_keys:
            return
        # A stop may hide any delete, and so may a full scan in place of the feed.
        has_skipped_feed = status.gap_ms or replicator.mirror.begun_ms > findings.on_time_ms
        if not findings.has_late_delete and (findings.is_stopped or has_skipped_feed):
            findings.late_delete_ms = now_ms
            self.audit_at = -inf
        if status.waiting or findings.is_stopped:
            return
        if findings.has_late_delete:
            if findings.late_delete_ms > replicator.mirror.verified_ms:
                findings.late_delete_ms = now_ms
            self._is_seeking_gaps = self._wants_round = True
        else:
            findings.on_time_ms = now_ms
        self.audit_at = -inf

    def _recall_earlier_lag(self, status: DeliveryStatus) -> None:
        """Count as late if the feed position or the backlog shows a lag that was not recorded."""
        since_ms = self.replicator.mirror.deletes_since_ms
        is_far_behind = status.behind_s > LATE_SHARE * self.replicator.keep_s
        now_ms = self.replicator.coordinator.wall_ms()
        # After an older gap, the operator has been warned, and may have kept copies on purpose.
        has_recent_gap = status.gap_ms > since_ms and is_recent(status.gap_ms, now_ms / 1000)
        if self._is_past_unknown and (has_recent_gap or is_far_behind):
            self._is_past_unknown = False
            self._findings.on_time_ms = since_ms + 1
            self._findings.late_delete_ms = now_ms
            self.audit_at = -inf  # The audit step saves the findings.

    def _begin_round(self) -> None:
        self._findings.cursor = ""
        self._is_clean = True
        self._wants_round = False
        self._fast_round_ms = self.replicator.coordinator.wall_ms()

    async def audit(self, is_waiting: Callable[[str], bool]) -> AuditStepResult:
        """Compare the next page of both listings, and return the files to replicate."""
        await self.probe_target()
        replicator = self.replicator
        findings = self._findings
        now_ms = replicator.coordinator.wall_ms()
        self.audit_at = inf
        if self._wants_round:
            self._begin_round()
            self._urgent_pages = inf
        if findings.caught_up_ms < replicator.mirror.deletes_since_ms:
            findings.caught_up_ms = now_ms
        try:
            page = await read_paired_page(replicator, findings.cursor)
            guard = await replicator.make_overwrite_guard(findings)
            files = self._list_candidates(page, guard, is_waiting)
            mismatches = await self._sync_files(files, "audit")
        except BaseException:
            self.audit_at = -inf
            raise
        failures = {
            key: mismatch for key, mismatch in mismatches.items() if mismatch.difference == "failed"
        }
        self._update_gaps({file.key for file in files} - failures.keys(), mismatches, is_waiting)
        due_keys = [
            key for key, mismatch in mismatches.items() if mismatch.is_due and not is_waiting(key)
        ]
        # Queue failed files too, so that the worker retries and reports them.
        due_keys += [
            key
            for key, mismatch in failures.items()
            if not mismatch.is_held and not is_waiting(key)
        ]
        risks: set[Risk] = {mismatch.risk for mismatch in mismatches.values() if mismatch.risk}
        has_missed = self._record_lost_copies(
            page, {key: mismatches[key] for key in due_keys}, now_ms
        )
        findings.advance_cursor(page.next, risks)
        self._is_clean &= not risks
        self._schedule_audit(page, guard, has_missed=has_missed)
        await self._save_findings()
        fetch_errors = (
            f"{key} cannot be fetched. {mismatch.reason}"
            for key, mismatch in failures.items()
            if mismatch.is_held
        )
        changes = [Change(key, "stored", None, "", now_ms, MISSED) for key in sorted(due_keys)]
        return AuditStepResult(
            changes, ends_round=page.next is None, warning=next(fetch_errors, "")
        )

    def _list_candidates(
        self, page: PairedListingPage, guard: OverwriteGuard, is_waiting: Callable[[str], bool]
    ) -> list[FileToSync]:
        """Return the files on a listing page that need a full comparison."""
        known_keys = dict.fromkeys([*self._findings.held, *self._findings.gap_keys])
        cursor = self._findings.cursor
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
        self._findings.close_gaps(keys - gap_keys)
        # In a bucket with siblings, a waiting delete needs no tombstone.
        self._findings.add_gaps(key for key in gap_keys if not is_waiting(key))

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
            self._findings.missed_ms = now_ms
        return bool(overdue_mismatches)

    def _schedule_audit(
        self, page: PairedListingPage, guard: OverwriteGuard, *, has_missed: bool
    ) -> None:
        findings = self._findings
        now = self.replicator.target.clock.seconds()
        self._urgent_pages = max(0, self._urgent_pages - 1)
        if has_missed and self._fast_round_ms is not None:
            self._urgent_pages = inf
        elif has_missed and now >= self._next_fast_round_at:
            self._wants_round = True
            self._next_fast_round_at = now + FAST_ROUND_INTERVAL_S
        if page.next is None:
            since_ms = findings.foreign_after_ms
            if self._fast_round_ms is not None and self._is_clean and since_ms is not None:
                # The source has everything that others wrote to the target before this round.
                started_ms = self._fast_round_ms + guard.offset_ms
                started_ms -= 0 if findings.makes_offers else TIME_MARGIN_MS
                findings.foreign_after_ms = max(since_ms, started_ms)
            if self._is_seeking_gaps and not self._wants_round:
                self._is_seeking_gaps = False
                if not findings.gap_keys:
                    findings.on_time_ms = self.replicator.coordinator.wall_ms()
            self._fast_round_ms = None
            self._urgent_pages = 0
        pause_s = PAUSE_S if self._fast_round_ms is None else FAST_PAUSE_S
        is_urgent = (
            self._urgent_pages or self._wants_round or (has_missed and page.next is not None)
        )
        self.audit_at = min(self.audit_at, now + (0 if is_urgent else pause_s))
