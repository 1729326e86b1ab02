"""The states of a mirror's audit, and the pace of its rounds."""

from math import inf

import attrs

from dynamo.api.deliveries import DeliveryStatus
from dynamo.features.mirrors.rules.audit import Audit, AuditState, MirrorFacts
from dynamo.features.mirrors.rules.audit_rounds import STARTUP_PAGES, AuditRounds, Pace
from dynamo.features.mirrors.rules.configuration import MirrorRule

RULE = MirrorRule(id="rule", remote="far", bucket="box", deletes_since_ms=1000)
EARLY = MirrorFacts(rule=RULE, now_ms=2000, keep_s=100)
LATE = attrs.evolve(EARLY, now_ms=90_000)
IDLE = DeliveryStatus(bucket="box", kind="copy", target="far", id="id", state="current")


def open_audit(facts):
    audit = Audit()
    audit.open(facts, 1500, facts.now_ms, 0)
    audit.rounds.end_page(0, is_last=True, has_missed=False)
    return audit


def test_rounds_slow_down_after_the_start():
    rounds = AuditRounds()
    for _ in range(STARTUP_PAGES):
        assert (rounds.pace, rounds.due_at) == (Pace.STARTUP, -inf)
        rounds.end_page(10, is_last=False, has_missed=False)
    assert (rounds.pace, rounds.due_at) == (Pace.FAST, 11)
    rounds.end_page(11, is_last=True, has_missed=False)
    assert (rounds.pace, rounds.due_at) == (Pace.SLOW, 71)


def test_missing_copies_request_one_round_in_an_hour():
    rounds = AuditRounds(Pace.SLOW)
    for now, is_requested in ((0, True), (3599, False), (3600, True)):
        rounds.begin(Pace.SLOW, 0)
        rounds.end_page(now, is_last=True, has_missed=True)
        assert rounds.is_requested == is_requested


def test_a_mirror_that_was_late_with_a_delete_is_on_time_only_after_a_whole_round():
    audit = open_audit(EARLY)
    assert audit.awaits_late_delete(LATE)
    audit.record_late_delete(LATE)
    audit.track_lag(LATE, IDLE)
    audit.end_page(LATE, None, (), 0)  # This page belongs to the round before.
    assert audit.state is AuditState.SEEKING_GAPS
    assert audit.amend_status(LATE, IDLE).state == "sending"
    audit.begin_page(LATE)
    audit.end_page(LATE, None, (), 0)
    assert (audit.state, audit.is_late(LATE)) == (AuditState.TRACKING, False)


def test_a_late_mirror_without_a_delete_needs_no_round():
    audit = open_audit(EARLY)
    audit.track_lag(LATE, IDLE)
    assert audit.amend_status(LATE, IDLE).state == "current"


def test_an_old_mirror_without_a_record_has_an_unknown_past():
    assert open_audit(LATE).state is AuditState.PAST_UNKNOWN


def test_a_lost_file_and_its_release_each_request_a_round():
    audit = open_audit(EARLY)
    for risk in ("lost", ""):
        audit.rounds.begin(Pace.SLOW, 0)
        audit.record_conflicts({"file": risk}, is_audit=True)
        assert audit.rounds.is_requested
