"""The conflicts that stop a mirror's deletes, and the range that its audit has checked."""

from dynamo.features.mirrors.rules.audit_findings import HELD_MAX, AuditFindings
from dynamo.features.mirrors.rules.last_copies import BlindSpot


def test_a_conflict_is_held_until_it_is_cleared():
    findings = AuditFindings()
    findings.record_conflict("a", "lost")
    findings.record_conflict("b", "")
    assert (findings.is_stopped, findings.has_more_held) == (True, False)
    findings.has_more_held = True
    findings.record_conflict("b", "")
    assert findings.has_more_held
    findings.record_conflict("a", "")
    assert findings == AuditFindings()


def test_only_the_first_lost_file_displaces_another_conflict():
    findings = AuditFindings(held=dict.fromkeys(map(str, range(HELD_MAX)), "foreign"))
    for key, risk, is_held in (("a", "foreign", False), ("b", "lost", True), ("c", "lost", False)):
        findings.record_conflict(key, risk)
        assert (key in findings.held) == is_held


def test_a_new_round_begins_at_the_start_and_keeps_the_checked_range():
    spots = (BlindSpot(20, 40, "m"),)
    findings = AuditFindings(spots=spots, cursor="t")
    findings.advance_cursor(None, set())
    assert findings.cursor == ""
    findings.advance_cursor("f", set())
    assert findings.spots == spots
