"""The rules for pages and siblings."""

from random import Random

import pytest

from dynamo.cli.backup.rules import snapshots
from dynamo.errors import BadRequest
from dynamo.features.record_transfer.rules.histories import missing_versions
from dynamo.features.record_transfer.rules.records import (
    BundlePart,
    SavedRecord,
    SavedVersion,
    StoredPiece,
    with_fields,
)
from dynamo.kernel.model.bucket import BucketProperties


def test_pages_have_all_records_and_stay_small_whatever_the_sizes():
    rng = Random(1)
    sizes = [rng.choice([0, 0, 60_000, 60_000, 10**5, rng.randrange(10**7)]) for _ in range(5000)]
    sizes[100:103] = [10**11] * 3
    records = [SavedRecord(str(n), versions=(SavedVersion(1, s, ""),)) for n, s in enumerate(sizes)]
    pages = list(snapshots.split_into_pages(records))
    assert [record for page in pages for record in page] == records
    assert all(0 < len(page) <= snapshots.PAGE_VERSIONS for page in pages)
    assert all(sum(r.size for r in page[:-1]) <= snapshots.PAGE_LARGE_BYTES for page in pages)
    assert len(pages) < 80


def test_a_file_counts_for_each_range_that_may_have_one_of_its_versions():
    names = ["", "a", "a\0#1", "a\0#2", "a/b", "b"]
    for key in ("a", "a/b", "b", "c"):
        for after, until in zip(names, [*names[1:], None], strict=True):
            records = (key, *(f"{key}\0#{n}" for n in range(4)))
            may_have = any(after < name and (until is None or name <= until) for name in records)
            assert snapshots.has_key_in_range([key], after, until) == may_have, (key, after)


def test_bundle_is_sparse_below_one_quarter():
    bundle = StoredPiece(b"", 100)
    used = [SavedRecord("a", versions=(SavedVersion(1, 1, "", bundled=BundlePart(bundle, 0, 13)),))]
    assert (snapshots.find_sparse_bundles(used), snapshots.find_sparse_bundles(used * 2)) == (
        {bundle},
        set(),
    )


@pytest.mark.parametrize(
    ("saved", "held", "missing"),
    [("ab", "", [0, 1]), ("ab", "b", [0]), ("aa", "a", [1]), ("a", "ca", []), ("ab", "ac", None)],
)
def test_siblings_are_added_only_beside_saved_ones(saved, held, missing):
    versions = [[SavedVersion(len(text), 1, etag) for etag in text] for text in (saved, held)]
    assert missing_versions(*versions) == missing


def test_a_field_of_a_later_release_is_rejected_and_not_dropped():
    assert with_fields(BucketProperties(), {"n": 2}) == BucketProperties(n=2)
    with pytest.raises(BadRequest, match="Upgrade"):
        with_fields(BucketProperties(), {"colour": "red"})
