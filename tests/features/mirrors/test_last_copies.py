"""Tests of the rules by which a mirror spares copies that may be the last ones."""

from random import Random

import attrs
import pytest

from dynamo.features.mirrors.rules.audit_findings import HELD_MAX, AuditFindings
from dynamo.features.mirrors.rules.last_copies import (
    SPOTS_MAX,
    BlindSpot,
    OverwriteGuard,
    SourceRecordSummary,
    TargetCopy,
    add_blind_spot,
)
from dynamo.features.mirrors.rules.version_plan import MARKER, omit_dropped_markers
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS


def ours(ms: int) -> TargetCopy:
    return TargetCopy(f"etag {ms}", ms << LOGICAL_BITS, ms + 1, is_ours=True)


def written(ms: int) -> SourceRecordSummary:
    return SourceRecordSummary(ms << LOGICAL_BITS, f"etag {ms}")


def deleted(ms: int) -> SourceRecordSummary:
    return SourceRecordSummary(ms << LOGICAL_BITS)


THEIRS = TargetCopy("theirs", 0, 70, is_ours=False)
PUT_BACK = OverwriteGuard(spots=(BlindSpot(20, 40),), foreign_after_ms=50, deletes_since_ms=5)


@pytest.mark.parametrize(
    ("changes", "copy", "here", "expected"),
    [
        ({}, ours(10), written(60), ("go", "")),
        ({}, ours(45), deleted(60), ("go", "")),
        ({}, ours(30), written(60), ("hold", "lost")),
        ({}, ours(30), deleted(60), ("hold", "lost")),
        ({}, ours(15), written(10), ("hold", "lost")),
        ({}, ours(15), written(10)._replace(may_step_back=True), ("go", "")),
        ({}, ours(10), SourceRecordSummary(None), ("gap", "")),
        ({"deletes_since_ms": 11}, ours(10), SourceRecordSummary(None), ("gap", "")),
        ({"deletes_since_ms": 12}, ours(10), SourceRecordSummary(None), ("extra", "")),
        (
            {"deletes_since_ms": 12, "was_late": True},
            ours(10),
            SourceRecordSummary(None),
            ("gap", ""),
        ),
        ({"deletes_since_ms": 61, "was_late": True}, ours(10), deleted(60), ("extra", "")),
        ({"deletes": "none"}, ours(10), SourceRecordSummary(None), ("kept", "")),
        ({"is_repair": True}, ours(10), SourceRecordSummary(None), ("go", "")),
        ({"is_two_way": True}, ours(10), SourceRecordSummary(None), ("gap", "")),
        ({"is_two_way": True, "was_late": True}, THEIRS, SourceRecordSummary(None), ("extra", "")),
        ({"was_late": True}, THEIRS, SourceRecordSummary(None), ("extra", "foreign")),
        ({"remembered_after_ms": 9}, ours(10), SourceRecordSummary(None), ("hold", "lost")),
        ({"spots": (BlindSpot(20, 40, "key"),)}, ours(30), written(60), ("go", "")),
        ({"is_stopped": True}, ours(10), written(60), ("wait", "")),
        ({"released_ms": 30}, ours(30), SourceRecordSummary(None), ("go", "")),
        ({"released_ms": 29}, ours(30), SourceRecordSummary(None), ("hold", "lost")),
        ({"is_repair": True}, ours(30), written(60), ("hold", "lost")),
        ({"deletes": "markers"}, ours(10), deleted(60), ("kept", "")),
        ({"deletes_since_ms": 61}, ours(10), deleted(60), ("extra", "")),
        ({}, THEIRS, written(80), ("hold", "foreign")),
        ({}, THEIRS, SourceRecordSummary(None), ("extra", "foreign")),
        ({"is_repair": True}, THEIRS, SourceRecordSummary(None), ("go", "")),
        ({"is_two_way": True}, THEIRS, written(80), ("go", "")),
        ({"drops_labels": True}, THEIRS, written(80), ("go", "")),
    ],
)
def test_last_copy_decision_table(changes, copy, here, expected):
    assert attrs.evolve(PUT_BACK, **changes).decide_overwrite("key", copy, here) == expected


def test_receiver_protects_every_copy_the_sender_would_protect():
    unasked = 0
    for seed in range(3000):
        rng = Random(seed)
        spots = [BlindSpot(*sorted(rng.sample(range(50), 2))) for _ in range(rng.randrange(3))]
        guard = OverwriteGuard(
            spots=tuple(spots),
            deletes=rng.choice(["all", "markers", "none"]),
            deletes_since_ms=rng.randrange(60),
            is_stopped=rng.random() < 0.2,
        )
        older, newer = sorted(rng.sample(range(1, 60), 2))
        copy, here = ours(older), rng.choice([written, deleted])(newer)
        after_ms = guard.unchecked_after_ms("key", here)
        if after_ms is not None and copy.arrived_ms >= after_ms:
            unasked += 1
            assert guard.decide_overwrite("key", copy, here) == ("go", ""), seed
    assert unasked > 300


def test_many_restarts_do_not_push_out_a_long_blind_spot():
    spots = (long := BlindSpot(1, 1000),)
    for start in range(2000, 3000, 10):
        spots = add_blind_spot(spots, BlindSpot(start, start + 5))
    assert (len(spots), long in spots) == (SPOTS_MAX, True)


def test_blind_spot_shrinks_only_by_the_range_audited_clean():
    findings = AuditFindings(spots=(BlindSpot(20, 40),))
    for last, risks in (("f", set()), ("m", {"lost"}), ("t", set()), (None, set())):
        findings.advance_cursor(last, risks)
    assert findings.spots == (BlindSpot(20, 40, "f"),)
    findings.advance_cursor(None, {"foreign"})
    assert findings.spots == ()


def test_a_lost_file_stops_a_mirror_however_many_others_are_held():
    findings = AuditFindings()
    for number in range(HELD_MAX + 1):
        findings.record_conflict(str(number), "foreign")
    findings.record_conflict("last", "lost")
    assert (len(findings.held), findings.has_more_held, findings.is_stopped) == (
        HELD_MAX,
        True,
        True,
    )


@pytest.mark.parametrize(
    ("here", "there", "has_tried", "expected"),
    [
        ("-", "", False, "-"),
        ("-", "", True, ""),
        ("a-", "a", True, "a-"),
        ("-a--b", "a-b", False, "a-b"),
        ("a-b", "ab", True, "a-b"),
    ],
)
def test_only_markers_that_hide_nothing_may_be_missing(here, there, has_tried, expected):
    def labels(text):
        return [MARKER if sign == "-" else sign for sign in text]

    assert omit_dropped_markers(labels(here), labels(there), has_tried=has_tried) == labels(
        expected
    )
