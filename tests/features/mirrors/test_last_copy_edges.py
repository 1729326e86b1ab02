"""Each rule that protects a mirror's last copy, on both sides of its boundary."""

import pytest

from dynamo.features.mirrors.rules.last_copies import (
    SPOTS_MAX,
    TIME_MARGIN_MS,
    BlindSpot,
    OverwriteGuard,
    SourceRecordSummary,
    TargetCopy,
    add_blind_spot,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS

STAMP = 5000 << LOGICAL_BITS
OURS = TargetCopy("copy", STAMP, 6000, is_ours=True)
THEIRS = OURS._replace(is_ours=False)
VERSION = OURS._replace(id="v1", target_version="t1")
LIVE = SourceRecordSummary(STAMP, "source")
DELETED = SourceRecordSummary(STAMP)
UNLABELLED = {"drops_labels": True, "offset_ms": 100}


def blind(after_ms, checked=""):
    return {"spots": (BlindSpot(after_ms, 9000, checked),)}


@pytest.mark.parametrize(
    ("guard", "copy", "source", "risk"),
    [
        (blind(0), THEIRS._replace(is_marker=True), LIVE, ""),
        (blind(0), THEIRS._replace(arrived_ms=0), LIVE, ""),
        (blind(0), THEIRS._replace(arrived_ms=1), LIVE, "foreign"),
        (blind(0), OURS, LIVE, "foreign"),
        ({}, THEIRS._replace(stamp=STAMP + 1), LIVE, "foreign"),
        (blind(5899 - TIME_MARGIN_MS) | UNLABELLED, THEIRS, LIVE, "foreign"),
        (blind(5900 - TIME_MARGIN_MS) | UNLABELLED, THEIRS, LIVE, ""),
        ({"foreign_after_ms": 6000}, THEIRS, LIVE, "foreign"),
        ({"foreign_after_ms": 6001}, THEIRS, LIVE, ""),
        ({"remembered_after_ms": 5000}, OURS, SourceRecordSummary(None), ""),
        (blind(1), VERSION, DELETED, ""),
        (blind(1), VERSION, LIVE, "lost"),
        (blind(5000), OURS, LIVE, ""),
    ],
)
def test_the_risk_of_replacing_a_copy(guard, copy, source, risk):
    assert OverwriteGuard(**guard).assess_risk("key", copy, source) == risk


@pytest.mark.parametrize(
    ("guard", "copy", "source", "ruling"),
    [
        ({"released_ms": 9000}, OURS, SourceRecordSummary(None), "gap"),
        ({"was_late": True}, THEIRS, SourceRecordSummary(None), "gap"),
        ({"was_late": True}, THEIRS._replace(is_marker=True), SourceRecordSummary(None), "extra"),
        ({"deletes": "none"}, OURS, DELETED, "kept"),
        ({"is_stopped": True}, OURS._replace(etag="source"), LIVE, "go"),
        ({"deletes_since_ms": 5900, "offset_ms": 100}, OURS, DELETED, "go"),
        ({"deletes_since_ms": 5901, "offset_ms": 100}, OURS, DELETED, "extra"),
    ],
)
def test_the_action_for_a_copy_without_risk(guard, copy, source, ruling):
    assert OverwriteGuard(**guard).decide_overwrite("key", copy, source) == (ruling, "")


@pytest.mark.parametrize(
    ("guard", "copy", "source", "expected"),
    [
        ({}, OURS, LIVE, ("kept", "")),
        ({}, OURS, DELETED, ("kept", "")),
        ({}, OURS, DELETED._replace(erased_stamp=STAMP), ("go", "")),
        ({}, OURS, DELETED._replace(erased_stamp=STAMP + 1), ("kept", "")),
        ({"deletes": "markers"}, OURS, DELETED._replace(erased_stamp=STAMP), ("kept", "")),
        ({"was_late": True}, OURS, SourceRecordSummary(None), ("kept", "")),
        ({"is_repair": True}, OURS, SourceRecordSummary(None), ("kept", "")),
        ({}, VERSION, DELETED, ("go", "")),
        ({}, VERSION, SourceRecordSummary(None), ("gap", "")),
        (blind(1), OURS, LIVE._replace(etag="copy"), ("hold", "lost")),
        (blind(1) | {"released_ms": 9000}, OURS, LIVE, ("go", "")),
        (blind(0), THEIRS, DELETED, ("hold", "foreign")),
    ],
)
def test_only_a_delete_by_id_or_an_operator_erases_a_version(guard, copy, source, expected):
    assert OverwriteGuard(**guard).decide_erasure("key", copy, source) == expected


def test_the_time_of_a_copy_is_on_the_clock_of_the_source():
    copies = [OURS, THEIRS, OURS._replace(stamp=0)]
    assert list(map(OverwriteGuard(offset_ms=100).written_at_ms, copies)) == [5000, 5900, 1]


@pytest.mark.parametrize(
    ("guard", "after_ms"),
    [
        ({"deletes_since_ms": 5000}, 0),
        ({"deletes_since_ms": 5001}, None),
        (blind(0), 9000),
        (blind(0, checked="key"), 0),
        (blind(0) | {"is_two_way": True}, None),
    ],
)
def test_which_copies_may_be_deleted_without_inspection(guard, after_ms):
    assert OverwriteGuard(**guard).unchecked_after_ms("key", DELETED) == after_ms


def test_the_shortest_blind_spot_is_dropped_first():
    spots = tuple(BlindSpot(100 * n, 101 * n) for n in range(1, SPOTS_MAX + 1))
    assert set(spots) - set(add_blind_spot(spots, BlindSpot(1, 2))) == {spots[0]}
