"""The exact steps of a file's plan: which copies are removed, replaced or reviewed."""

from itertools import islice

import pytest
from msgspec.structs import replace

from dynamo.cli.migrate.rules.plan import (
    POSITION_STEP,
    Copy,
    Removal,
    Review,
    pair_files,
    plan_file,
)
from dynamo.features.migration.rules.entries import SourceEntry
from dynamo.features.migration.rules.protocol import Attributes
from dynamo.features.record_transfer.rules.records import SavedRecord, SavedVersion
from dynamo.features.tags.rules import TAGS
from dynamo.kernel.model.formats.metadata import DATE_META
from dynamo.kernel.model.formats.migration import ORIGIN_META
from dynamo.kernel.model.formats.versions import NULL, is_version_id, make_version_id
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS

NOW_MS = 1000
START = NOW_MS << LOGICAL_BITS
NEXT = START + POSITION_STEP
A, B, UNVERSIONED = (SourceEntry("k", origin, NOW_MS, "etag") for origin in ("a", "b", NULL))


def copy_of(entry, position, version_id="", **changes):
    meta = {ORIGIN_META: entry.version_id, DATE_META: f"{position} {entry.date_ms}", "own": "1"}
    version = replace(SavedVersion(position, 0, entry.etag, "text/plain", meta), **changes)
    return SavedRecord("k", version_id or make_version_id(position, 0), (version,))


def plan(history, records, **options):
    return plan_file(history, records, now_ms=NOW_MS, **options)


def test_a_copy_is_paired_only_with_the_versions_of_its_own_key():
    a, c = (replace(A, key=key) for key in "ac")
    records = [SavedRecord(key) for key in "bcd"]
    assert list(islice(pair_files([a, c], records), 5)) == [
        ("a", [a], []),
        ("b", [], records[:1]),
        ("c", [c], records[1:2]),
        ("d", [], records[2:]),
    ]


def test_only_the_removal_of_a_superseded_copy_needs_no_confirmation():
    older, newer, gone = copy_of(A, 1, NULL), copy_of(A, 2), copy_of(B, 3)
    removals = [Removal("k", NULL, "a", True), Removal("k", gone.version_id, "b", False)]
    assert plan([A], [older, newer, gone]) == plan([A], [gone, newer, older]) == removals


@pytest.mark.parametrize(
    ("history", "records", "position", "supersedes"),
    [
        ([A], [], NEXT, False),
        ([replace(A, date_ms=0)], [], POSITION_STEP, False),
        ([A], [copy_of(A, START, etag="old")], NEXT, True),
        ([UNVERSIONED], [copy_of(UNVERSIONED, START, NULL, etag="old")], NEXT, False),
        ([B, A], [copy_of(A, START), copy_of(B, START, NULL)], NEXT, True),
        ([B, A], [copy_of(A, START), copy_of(B, START, NULL, etag="old")], NEXT, True),
        ([B, A], [copy_of(B, START + 2)], START + 1, False),
        ([B, A], [copy_of(B, START + 1)], NEXT, False),
    ],
)
def test_a_new_copy_takes_its_place_in_the_history(history, records, position, supersedes):
    oldest = plan(history, records)[-1]
    assert (oldest.stamp, oldest.supersedes) == (position, supersedes)
    assert is_version_id(oldest.version_id)


def test_a_null_version_may_get_an_id_above_its_outdated_copies():
    outdated = [copy_of(UNVERSIONED, NEXT, etag="old")]
    assert plan([UNVERSIONED], outdated) == [Copy(UNVERSIONED, NULL, NEXT, True)]
    (step,) = plan([UNVERSIONED], outdated, avoids_null=True)
    assert (step.stamp, step.version_id == NULL) == (NEXT + POSITION_STEP, False)


def test_the_copies_of_two_versions_never_share_an_id():
    assert plan([A], [])[0].version_id != plan([B], [])[0].version_id


@pytest.mark.parametrize(
    ("attributes", "reviews_unknown", "is_reviewed"),
    [
        (None, False, False),
        (None, True, True),
        (Attributes("a=b"), True, False),
        (Attributes(), False, True),
    ],
)
def test_a_copy_is_reviewed_if_its_attributes_may_differ(attributes, reviews_unknown, is_reviewed):
    entry, record = replace(A, attributes=attributes), copy_of(A, START, notes=((TAGS, 1, "a=b"),))
    review = Review(
        Copy(entry, record.version_id, START), ("text/plain", {"own": "1"}), {TAGS: "a=b"}
    )
    assert plan([entry], [record], reviews_unknown=reviews_unknown) == [review] * is_reviewed
