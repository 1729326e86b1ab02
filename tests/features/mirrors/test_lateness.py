"""When a mirror counts as late, so that it must look for missed deletes."""

import pytest

from dynamo.features.mirrors.rules.audit_findings import AuditFindings

KEEP_S = 100


@pytest.mark.parametrize(
    ("lag_s", "now_ms", "held", "on_time_ms"),
    [
        (9, 10_001, {}, 10_001),
        (9, 75_000, {"key": "foreign"}, 75_000),
        (9, 10_000, {}, 0),
        (10, 20_000, {}, 0),
        (0, 20_000, {"key": "lost"}, 0),
        (0, 75_001, {}, 0),
    ],
)
def test_a_mirror_is_on_time_unless_it_lags_or_is_stopped_or_late(lag_s, now_ms, held, on_time_ms):
    findings = AuditFindings(held=held)
    assert findings.record_lag(lag_s, now_ms, KEEP_S) == bool(on_time_ms)
    assert findings.on_time_ms == on_time_ms


def test_the_first_gaps_are_kept_until_they_are_closed():
    findings = AuditFindings()
    findings.add_gaps("gfedcba")
    findings.close_gaps({"b", "z"})
    assert findings.gap_keys == ("a", "c", "d", "e")


def test_lateness_counts_from_when_the_mirror_was_last_on_time():
    findings = AuditFindings(on_time_ms=50_000, late_delete_ms=50_000)
    assert not findings.is_late(125_000, KEEP_S)
    assert not findings.record_lag(0, 60_000, KEEP_S)
    assert not findings.has_late_delete
    findings.late_delete_ms += 1
    assert findings.has_late_delete
