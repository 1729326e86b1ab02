"""The state machine of a mirror's audit. It does no I/O, and its caller stores `findings`.

`audit_rounds` decides when listings are compared. This module records what they show, and whether
a delete may have outlived its tombstone:

    state          event                                          next state
    CLOSED         `open`                                         TRACKING
    CLOSED         `open` of an old mirror without `on_time_ms`   PAST_UNKNOWN
    PAST_UNKNOWN   the feed or the backlog shows a long lag       TRACKING, and late
    either         a late mirror has caught up with a delete      SEEKING_GAPS
    SEEKING_GAPS   a whole round has ended                        TRACKING
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto

import attrs
from msgspec.structs import replace

from dynamo.api.deliveries import DeliveryStatus
from dynamo.features.deliveries.rules.deliveries import EXAMPLE_KEYS_MAX
from dynamo.features.deliveries.rules.problems import is_recent
from dynamo.features.mirrors.rules.audit_findings import LATE_SHARE, AuditFindings
from dynamo.features.mirrors.rules.audit_rounds import AuditRounds, Pace
from dynamo.features.mirrors.rules.configuration import MirrorRule
from dynamo.features.mirrors.rules.last_copies import (
    TIME_MARGIN_MS,
    BlindSpot,
    Risk,
    add_blind_spot,
)
from dynamo.features.mirrors.rules.problems import (
    describe_conflicts,
    describe_gap,
    describe_resolutions,
)

SKEW_MS = 250
"""Assumed maximum clock skew between nodes."""


class AuditState(Enum):
    CLOSED = auto()
    TRACKING = auto()
    PAST_UNKNOWN = auto()
    SEEKING_GAPS = auto()


@attrs.frozen(kw_only=True)
class MirrorFacts:
    """What an event needs to know about the mirror at its time."""

    rule: MirrorRule
    now_ms: int
    keep_s: float
    """Tombstone retention of the source bucket."""

    is_two_way: bool = False


@attrs.define(eq=False, repr=False)
class Audit:
    findings: AuditFindings = attrs.field(factory=AuditFindings)
    state: AuditState = AuditState.CLOSED
    rounds: AuditRounds = attrs.field(factory=AuditRounds)

    _is_clean: bool = True
    """True while this round has found no target copy unknown to the source."""

    # Startup.

    def open(self, facts: MirrorFacts, watermark_ms: int, target_ms: int, offset_ms: int) -> None:
        """Begin the first round. The target's clock, `offset_ms` ahead, read `target_ms` before
        the watermark was loaded."""
        findings = self.findings
        rule = facts.rule
        self._add_blind_spots(facts, watermark_ms, target_ms, offset_ms)
        self.state = AuditState.TRACKING
        if findings.on_time_ms <= rule.deletes_since_ms:
            # Deletes from before the current rule are not replicated, so none of them is missed.
            is_old = facts.now_ms - rule.deletes_since_ms > LATE_SHARE * facts.keep_s * 1000
            if is_old and not findings.on_time_ms:
                self.state = AuditState.PAST_UNKNOWN
            findings.on_time_ms = max(facts.now_ms, rule.deletes_since_ms + 1)
            findings.gap_keys = ()
        is_resumed = findings.resumed_ms != rule.resumed_ms
        self._begin_round(Pace.FULL_SPEED if is_resumed else Pace.STARTUP, facts.now_ms)
        if is_resumed:
            self._resume(rule)

    def _add_blind_spots(
        self, facts: MirrorFacts, watermark_ms: int, target_ms: int, offset_ms: int
    ) -> None:
        findings = self.findings
        since_ms = facts.rule.deletes_since_ms
        is_new = not watermark_ms and bool(since_ms)
        if is_new and facts.is_two_way:
            # Target writes made after the mirror was added do not count as conflicts.
            initial_spot = BlindSpot(0, since_ms + offset_ms - SKEW_MS)
            findings.spots = add_blind_spot(findings.spots, initial_spot)
            watermark_ms = 1
        if not is_new:
            watermark_ms = watermark_ms or findings.assume_watermark_ms(offset_ms)
        if findings.foreign_after_ms is not None or is_new:
            findings.spots = add_blind_spot(findings.spots, BlindSpot(watermark_ms, target_ms))

    def _resume(self, rule: MirrorRule) -> None:
        findings = self.findings
        findings.resumed_ms = rule.resumed_ms
        findings.missed_ms = 0
        if rule.verified_ms == rule.resumed_ms:
            findings.omissions = ()
        if rule.decided_ms == rule.resumed_ms:
            findings.held = {}
            findings.has_more_held = False

    def record_protocol(self, target_ms: int, *, makes_offers: bool) -> bool:
        """Record the replication protocol in use and its start time. Return True if it changed."""
        findings = self.findings
        if findings.foreign_after_ms is not None and findings.makes_offers == makes_offers:
            return False
        findings.foreign_after_ms = target_ms
        findings.makes_offers = makes_offers
        return True

    # Lateness.

    def is_late(self, facts: MirrorFacts) -> bool:
        return self.findings.is_late(facts.now_ms, facts.keep_s)

    def suspects_old_copies(self, facts: MirrorFacts) -> bool:
        """Return True if any copy without a source record may be that of a missed delete."""
        has_gaps = self.is_late(facts) and bool(self.findings.gap_keys)
        return has_gaps or self.state is AuditState.SEEKING_GAPS

    def awaits_late_delete(self, facts: MirrorFacts) -> bool:
        """Return True if the mirror is late, and has not had a delete to send since."""
        is_tracked = self.findings.on_time_ms > facts.rule.deletes_since_ms
        return is_tracked and self.is_late(facts) and not self.findings.has_late_delete

    def record_late_delete(self, facts: MirrorFacts) -> None:
        self.findings.late_delete_ms = facts.now_ms

    def track_lag(self, facts: MirrorFacts, status: DeliveryStatus) -> None:
        """Note the status of a worker that has read the feed to its end. Not for CLOSED."""
        findings = self.findings
        if self.state is AuditState.PAST_UNKNOWN and _shows_earlier_lag(facts, status):
            self.state = AuditState.TRACKING
            findings.on_time_ms = facts.rule.deletes_since_ms + 1
            self.record_late_delete(facts)
        findings.record_lag(status.behind_s, facts.now_ms, facts.keep_s)
        if not self.is_late(facts) or self.suspects_old_copies(facts):
            return
        # A stop may hide any delete, and so may a full scan in place of the feed.
        has_skipped_feed = status.gap_ms or facts.rule.begun_ms > findings.on_time_ms
        if not findings.has_late_delete and (findings.is_stopped or has_skipped_feed):
            self.record_late_delete(facts)
        if not (status.waiting or findings.is_stopped):
            self._catch_up(facts)

    def _catch_up(self, facts: MirrorFacts) -> None:
        findings = self.findings
        if not findings.has_late_delete:
            findings.on_time_ms = facts.now_ms
            return
        if findings.late_delete_ms > facts.rule.verified_ms:
            self.record_late_delete(facts)
        self.state = AuditState.SEEKING_GAPS
        self.rounds.request()

    # Rounds.

    def request_fast_round(self) -> None:
        if self.rounds.pace is Pace.SLOW:
            self.rounds.request()

    def _begin_round(self, pace: Pace, now_ms: int) -> None:
        self.findings.cursor = ""
        self._is_clean = True
        self.rounds.begin(pace, now_ms)

    def begin_page(self, facts: MirrorFacts) -> None:
        """Prepare the comparison of the page after `findings.cursor`."""
        if self.rounds.is_requested:
            self._begin_round(Pace.FULL_SPEED, facts.now_ms)
        if self.findings.caught_up_ms < facts.rule.deletes_since_ms:
            self.findings.caught_up_ms = facts.now_ms

    def record_conflicts(self, risks: Mapping[str, Risk], *, is_audit: bool) -> None:
        """Hold these files, and release those whose risk is empty."""
        findings = self.findings
        was_stopped = findings.is_stopped
        had_conflicts = bool(findings.held)
        for key, risk in risks.items():
            findings.record_conflict(key, risk)
        # After a stop or a resume, a round finds further lost files or deferred changes.
        if findings.is_stopped and is_audit and self.rounds.pace is not Pace.SLOW:
            if not was_stopped:
                self.rounds.speed_up()
        elif findings.is_stopped != was_stopped or (had_conflicts and not findings.held):
            self.rounds.request()

    def end_page(
        self, facts: MirrorFacts, last_key: str | None, risks: Collection[Risk], offset_ms: int
    ) -> None:
        """Record a page that ends with `last_key`, or None for the last, and has these risks."""
        findings = self.findings
        findings.advance_cursor(last_key, set(risks))
        self._is_clean &= not risks
        if last_key is not None:
            return
        since_ms = findings.foreign_after_ms
        if self.rounds.pace is not Pace.SLOW and self._is_clean and since_ms is not None:
            # The source has everything that others wrote to the target before this round.
            margin_ms = 0 if findings.makes_offers else TIME_MARGIN_MS
            started_ms = self.rounds.started_ms + offset_ms - margin_ms
            findings.foreign_after_ms = max(since_ms, started_ms)
        if self.state is AuditState.SEEKING_GAPS and not self.rounds.is_requested:
            self.state = AuditState.TRACKING
            if not findings.gap_keys:
                findings.on_time_ms = facts.now_ms

    # Status.

    def amend_status(self, facts: MirrorFacts, status: DeliveryStatus) -> DeliveryStatus:
        findings = self.findings
        status = replace(
            status,
            mirror=facts.rule.id,
            missed_ms=findings.missed_ms,
            omissions=findings.omissions,
            gap_ms=self._find_gap_ms(facts, status.gap_ms),
            gap_keys=findings.gap_keys,
        )
        if findings.held:
            return self._add_conflicts(status)
        if status.state != "current":
            return status
        if self.rounds.is_urgent or (self.is_late(facts) and not findings.gap_keys):
            return replace(status, state="sending")
        if status.gap_ms:
            return replace(status, state="failing", last_error=describe_gap(status))
        return status

    def _add_conflicts(self, status: DeliveryStatus) -> DeliveryStatus:
        findings = self.findings
        status = replace(
            status,
            state="failing",
            held=len(findings.held),
            held_keys=tuple(sorted(findings.held)[:EXAMPLE_KEYS_MAX]),
            has_more_held=findings.has_more_held or self.rounds.is_urgent,
            is_stopped=findings.is_stopped,
        )
        if status.failing_since_ms:
            return status
        return replace(
            status, last_error=f"{describe_conflicts(status)} {describe_resolutions(status)}"
        )

    def _find_gap_ms(self, facts: MirrorFacts, expired_ms: int) -> int:
        """Return the time of the gap to report, or 0, given when the feed position expired."""
        findings = self.findings
        if findings.gap_keys:
            return facts.now_ms
        unchecked_ms = expired_ms if expired_ms > findings.on_time_ms else 0
        may_get_files_back = facts.is_two_way and facts.rule.deletes != "none"
        is_unverified = findings.late_delete_ms > facts.rule.verified_ms
        two_way_ms = findings.late_delete_ms if may_get_files_back and is_unverified else 0
        gap_ms = max(unchecked_ms, two_way_ms)
        return gap_ms if is_recent(gap_ms, facts.now_ms / 1000) else 0


def _shows_earlier_lag(facts: MirrorFacts, status: DeliveryStatus) -> bool:
    """Return True if the feed position or the backlog shows a lag that was not recorded."""
    # After an older gap, the operator has been warned, and may have kept copies on purpose.
    is_recent_gap = is_recent(status.gap_ms, facts.now_ms / 1000)
    has_gap = is_recent_gap and status.gap_ms > facts.rule.deletes_since_ms
    return has_gap or status.behind_s > LATE_SHARE * facts.keep_s
