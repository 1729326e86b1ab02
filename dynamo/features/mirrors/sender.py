"""A mirror as its worker runs it. It sends changes, audits copies, and holds the last ones."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

import attrs
import msgspec
from twisted.internet.defer import DeferredLock
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError
from dynamo.features.deliveries.interfaces import Audited, DeliveryFailed, FileFailure, FilesFailed
from dynamo.features.deliveries.rules.deliveries import KEYS_SHOWN, DeliveryStatus
from dynamo.features.feed.rules.changes import Change
from dynamo.features.mirrors.mismatches import Mismatch
from dynamo.features.mirrors.paired_listing import PairedPage, read_page
from dynamo.features.mirrors.replicator import Capabilities, Replicator
from dynamo.features.mirrors.rules.audit_findings import AuditFindings
from dynamo.features.mirrors.rules.last_copies import (
    ROUGH_MS,
    BlindSpot,
    OverwriteGuard,
    Risk,
    add_spot,
)
from dynamo.features.mirrors.rules.offers import BODY_BYTES_MAX, arrived_ms
from dynamo.features.mirrors.rules.problems import explain_holding, offer_ways_out
from dynamo.features.mirrors.s3_client.labels import label_in
from dynamo.features.mirrors.source_bucket import SyncTask, WantedFile
from dynamo.features.mirrors.sync_to_s3 import AT_ONCE
from dynamo.kernel.wire.protocol import TWIN_TRIES
from dynamo.log import make_logger
from dynamo.runtime.outcomes import results_in_batches

PAUSE_S, HURRIED_PAUSE_S = 60.0, 1.0
"""Seconds between two pages of an audit, and the same in the round that follows a start."""

AWAITED_PAGES = 8
"""Pages of that round without a pause. Until they are done, the mirror is not up to date."""

HURRY_AGAIN_S = 3600.0
"""Shortest time between two rounds that begin because the audit has found a difference."""

ON_THE_WAY_MS = 5000
"""Time in which the copy of a new file may be missing although nothing is wrong."""

SKEW_MS = 250
"""The time by which the synchronized clocks of nodes may differ."""

_MISSED = -1
"""The order of a change that an audit has made up."""

log = make_logger()


@attrs.define(eq=False)
class MirrorSender:
    """Runs one mirror on this member. This is an `AuditingSender`."""

    replicator: Replicator
    audit_at: float = -inf

    _findings: AuditFindings = attrs.field(factory=AuditFindings)
    _saved: bytes = b""
    _is_open: bool = False
    _opening: DeferredLock = attrs.field(factory=DeferredLock)

    _awaited: float = AWAITED_PAGES
    """Pages of the audit that follow each other without a pause."""

    _hurried_ms: int | None = None
    """The beginning of the round, if it is hurried."""

    _wants_round: bool = False
    _is_clean: bool = True
    """True if this round has met no copy that this side does not know."""

    _hurry_again_at: float = -inf

    @property
    def address(self) -> str:
        return f"{self.replicator.target.remote.url}/{self.replicator.mirror.bucket}"

    @property
    def batch_max(self) -> int:
        return self.replicator.batch_max

    @property
    def alone_above(self) -> int:
        """Return the size of the largest file that is sent together with others."""
        return BODY_BYTES_MAX

    def is_wanted(self, change: Change) -> bool:
        """Return True, because even after a delete older versions may have to be copied."""
        return True

    async def check(self) -> None:
        """Raise `DeliveryFailed` if the other bucket cannot be used. Notice if it was lost."""
        await self._opening.run(self._take_up)

    def amend(self, status: DeliveryStatus) -> DeliveryStatus:
        """Return the state of the delivery with what the audit has found."""
        findings, replace = self._findings, msgspec.structs.replace
        status = replace(
            status,
            mirror=self.replicator.mirror.id,
            missed_ms=findings.missed_ms,
            omissions=findings.omissions,
        )
        if not findings.held:
            is_auditing = status.state == "current" and (self._awaited or self._wants_round)
            return replace(status, state="sending") if is_auditing else status
        status = replace(
            status,
            state="failing",
            held=len(findings.held),
            held_keys=tuple(sorted(findings.held)[:KEYS_SHOWN]),
            has_more_held=findings.has_more_held or bool(self._awaited or self._wants_round),
            is_stopped=findings.is_stopped,
        )
        if status.failing_since_ms:
            return status
        return replace(status, last_error=f"{explain_holding(status)} {offer_ways_out(status)}")

    # The start.

    async def _take_up(self) -> None:
        """Take up the findings, and note the time in which this side has sent nothing."""
        replicator = self.replicator
        if not self._is_open:
            self._findings = await replicator.stored.load_findings()
        capabilities = await replicator.find_capabilities()
        if not self._is_open:
            if capabilities.greeting is None:
                # Such a store tells whole seconds. All old copies must lie in an earlier one.
                await deferLater(replicator.target.clock, 1.0)
                capabilities = await replicator.find_capabilities(is_fresh=True)
            # Whatever arrived there before `capabilities` was announced before these two reads.
            announced_ms = await replicator.stored.load_announced_ms()
            self._findings = await replicator.stored.load_findings()
            self._begin(capabilities, announced_ms)
        has_changed = self._note_way(capabilities)
        if has_changed or not self._is_open:
            await self._save()
            self._is_open = True

    def _begin(self, capabilities: Capabilities, announced_ms: int) -> None:
        findings, mirror = self._findings, self.replicator.mirror
        is_new = not announced_ms and bool(mirror.deletes_since_ms)
        if is_new and capabilities.greeting is not None and capabilities.greeting.has_mirrors:
            # What clients have written there since the mirror was added is no longer foreign.
            added = BlindSpot(0, mirror.deletes_since_ms + capabilities.offset_ms - SKEW_MS)
            findings.spots, announced_ms = add_spot(findings.spots, added), 1
        if findings.foreign_after_ms is not None or is_new:
            findings.spots = add_spot(findings.spots, BlindSpot(announced_ms, capabilities.now_ms))
        self._begin_round()
        if findings.resumed_ms != mirror.resumed_ms:
            findings.resumed_ms, self._awaited = mirror.resumed_ms, inf
            findings.missed_ms = 0
            if mirror.verified_ms == mirror.resumed_ms:
                findings.omissions = ()
                self.replicator.omissions.clear()
            if mirror.decided_ms == mirror.resumed_ms:
                findings.held, findings.has_more_held = {}, False

    def _note_way(self, capabilities: Capabilities) -> bool:
        """Note from when on our copies can be recognized. Return True if that is news."""
        findings, makes_offers = self._findings, capabilities.greeting is not None
        is_known = findings.foreign_after_ms is not None and findings.makes_offers == makes_offers
        if is_known or not self.replicator.coordinator.view.protocol.all_speak(TWIN_TRIES):
            return False
        findings.foreign_after_ms, findings.makes_offers = capabilities.now_ms, makes_offers
        return True

    async def _save(self) -> None:
        encoded = msgspec.json.encode(self._findings)
        if encoded != self._saved:
            await self.replicator.stored.save_findings(self._findings)
            self._saved = encoded

    # Sending.

    async def send(self, changes: Sequence[Change]) -> None:
        """Return when the copies of these files are like their originals, or are held."""
        await self.check()
        files = [
            WantedFile(each.key, each.time_ms, each.version, is_missed=each.order == _MISSED)
            for each in changes
        ]
        failed = {
            key: FileFailure(mismatch.reason, mismatch.refused_bytes)
            for key, mismatch in (await self._copy(files, "follow")).items()
            if mismatch.difference == "failed"
        }
        if failed:
            raise FilesFailed(failed)

    async def _copy(self, files: Sequence[WantedFile], task: SyncTask) -> dict[str, Mismatch]:
        """Do a task, carry out what somebody has decided, and note which files are held."""
        replicator, findings = self.replicator, self._findings
        guard = await replicator.make_guard(findings)
        found = await replicator.copy(files, task, guard, note_sent=self._read_back)
        decided = [w for w in files if w.key in found and self._is_decided(found[w.key], guard)]
        decisions = (self._carry_out(w, found[w.key], guard) for w in decided)
        for wanted, left in zip(decided, await results_in_batches(decisions, AT_ONCE), strict=True):
            found[wanted.key] = left or Mismatch("different", is_mended=True)
        findings.omissions = tuple(sorted({*findings.omissions, *replicator.omissions}))
        was_stopped, had_held = findings.is_stopped, bool(findings.held)
        for wanted in files:
            mismatch = found.get(wanted.key)
            if mismatch is not None and mismatch.is_held:
                findings.hold(wanted.key, mismatch.risk)
            elif task == "audit" and (mismatch is None or mismatch.difference != "failed"):
                findings.hold(wanted.key, "")
        if findings.is_stopped and not was_stopped:
            log.warn(
                "The mirror of {bucket!r} to {address} has stopped, because the target has files "
                "that the source has lost. `dynamo mirror ls` shows how to resume it.",
                bucket=replicator.bucket.name,
                address=self.address,
            )
        # After a stop, the audit finds the other lost files, or the changes that had to wait.
        is_counting = findings.is_stopped and task == "audit" and self._hurried_ms is not None
        if is_counting:
            self._awaited = self._awaited if was_stopped else inf
        elif findings.is_stopped != was_stopped or (had_held and not findings.held):
            self._wants_round, self.audit_at = True, -inf
        elif findings.held and not had_held:
            self.audit_at = -inf  # It stores the findings.
        return found

    def _is_decided(self, mismatch: Mismatch, guard: OverwriteGuard) -> bool:
        decision = self.replicator.mirror.decision
        if not (mismatch.is_held if decision == "overwrite" else decision and mismatch.risk):
            return False
        return all(guard.time_of(copy) <= self._released_ms() for copy in mismatch.at_risk)

    def _released_ms(self) -> int:
        # Other stores tell times in whole seconds.
        return self.replicator.mirror.decided_ms + (0 if self._findings.makes_offers else 1000)

    async def _carry_out(
        self, wanted: WantedFile, held: Mismatch, guard: OverwriteGuard
    ) -> Mismatch | None:
        """Fetch the unknown copies of a file, or give them up. Return how it differs then."""
        replicator = self.replicator
        if replicator.mirror.decision == "fetch":
            try:
                await replicator.fetch(wanted.key, held.at_risk, guard)
            except DynamoError as error:
                if isinstance(error, DeliveryFailed) and error.is_down:
                    raise
                return held._replace(difference="failed", reason=str(error), is_held=True)
        released = attrs.evolve(guard, released_ms=self._released_ms(), is_stopped=False)
        again = attrs.evolve(wanted, reported=None)
        return (await replicator.copy([again], "follow", released)).get(wanted.key)

    async def _read_back(self, key: str) -> None:
        """Find out once whether the other store keeps the labels of copies."""
        if self._findings.keeps_labels is None:
            head = await self.replicator.target.head(key)
            if head.status == 200 and self._findings.keeps_labels is None:
                self._findings.keeps_labels = bool(label_in(head))
                await self._save()

    # The audit.

    def hurry(self) -> None:
        if self._hurried_ms is None:
            self._wants_round, self.audit_at = True, -inf

    def _begin_round(self) -> None:
        self._findings.cursor, self._is_clean, self._wants_round = "", True, False
        self._hurried_ms = self.replicator.coordinator.wall_ms()

    async def audit(self, is_waiting: Callable[[str], bool]) -> Audited:
        """Look at the next page of both listings. Return the files that have to be sent."""
        await self.check()
        replicator, findings = self.replicator, self._findings
        now_ms, self.audit_at = replicator.coordinator.wall_ms(), inf
        if self._wants_round:
            self._begin_round()
            self._awaited = inf
        if findings.caught_up_ms < replicator.mirror.deletes_since_ms:
            findings.caught_up_ms = now_ms
        try:
            page = await read_page(replicator, findings.cursor)
            guard = await replicator.make_guard(findings)
            found = await self._copy(self._list_doubtful(page, guard, is_waiting), "audit")
        except BaseException:
            self.audit_at = -inf
            raise
        failed = {key: each for key, each in found.items() if each.difference == "failed"}
        due = [key for key, each in found.items() if each.is_due and not is_waiting(key)]
        # The worker tries again what the other store has refused, and shows it.
        due += [key for key, each in failed.items() if not each.is_held and not is_waiting(key)]
        risks: set[Risk] = {each.risk for each in found.values() if each.risk}
        has_missed = self._note_missed(page, {key: found[key] for key in due}, now_ms)
        findings.pass_page(page.next, risks)
        self._is_clean &= not risks
        self._plan_next(page, guard, has_missed=has_missed)
        await self._save()
        unfetched = (f"{k} cannot be fetched. {m.reason}" for k, m in failed.items() if m.is_held)
        changes = [Change(key, "stored", None, "", now_ms, _MISSED) for key in sorted(due)]
        return Audited(changes, ends_round=page.next is None, trouble=next(unfetched, ""))

    def _list_doubtful(
        self, page: PairedPage, guard: OverwriteGuard, is_waiting: Callable[[str], bool]
    ) -> list[WantedFile]:
        """Return the files of a page at which the audit has to look closer."""
        held, after = self._findings.held, self._findings.cursor
        files = [
            pair.wanted(key, is_missed=True)
            for key, pair in page.files.items()
            if key in held or pair.is_doubtful(guard, self.replicator.target.wall_ms())
            if key in held or not is_waiting(key) or (pair.there and guard.spots)
        ]
        gone = (key for key in held if key not in page.files and key > after)
        return files + [WantedFile(key) for key in gone if page.next is None or key <= page.next]

    def _note_missed(self, page: PairedPage, due: dict[str, Mismatch], now_ms: int) -> bool:
        """Note it if the other store has lost copies. Return True if an old file is due."""
        old = [
            mismatch
            for key, mismatch in due.items()
            for version in (page.files[key].here[:1] if key in page.files else ())
            if arrived_ms(version.version) < now_ms - ON_THE_WAY_MS
        ]
        if any(mismatch.difference == "missing" for mismatch in old):
            self._findings.missed_ms = now_ms
        return bool(old)

    def _plan_next(self, page: PairedPage, guard: OverwriteGuard, *, has_missed: bool) -> None:
        findings, now = self._findings, self.replicator.target.clock.seconds()
        self._awaited = max(0, self._awaited - 1)
        if has_missed and self._hurried_ms is not None:
            self._awaited = inf
        elif has_missed and now >= self._hurry_again_at:
            self._wants_round, self._hurry_again_at = True, now + HURRY_AGAIN_S
        if page.next is None:
            since_ms = findings.foreign_after_ms
            if self._hurried_ms is not None and self._is_clean and since_ms is not None:
                # All that others had stored there before this round is here too.
                began_ms = self._hurried_ms + guard.offset_ms
                began_ms -= 0 if findings.makes_offers else ROUGH_MS
                findings.foreign_after_ms = max(since_ms, began_ms)
            self._hurried_ms, self._awaited = None, 0
        pause_s = PAUSE_S if self._hurried_ms is None else HURRIED_PAUSE_S
        is_urgent = self._awaited or self._wants_round or (has_missed and page.next is not None)
        self.audit_at = min(self.audit_at, now + (0 if is_urgent else pause_s))
