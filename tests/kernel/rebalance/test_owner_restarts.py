"""The proof that a restarted owner still has the copies that it has verified."""

import pytest

from dynamo.kernel.rebalance.owner_restarts import has_kept_data
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from tests.support.stub_members import DIRECTORY, REFILL, make_hello


@pytest.mark.parametrize(
    ("seen_boots", "fields", "expected"),
    [
        ("a", {"boot": "a"}, True),
        ("a", {"opened": ("a", 10)}, True),
        ("ab", {"opened": ("a", 11)}, True),
        ("ab", {"opened": ("a", 9)}, False),  # A snapshot of the verifying process.
        ("ab", {"opened": ("earlier", 99)}, False),
        ("ab", {}, False),  # An empty disk.
        ("acb", {"opened": ("a", 10)}, False),  # It lacks what c has verified.
        ("ac", {"boot": "a"}, False),  # A copy has answered in its place.
        ("ab", {"opened": ("a", 10), "refill": REFILL}, False),
        ("", {"opened": ("a", 10)}, False),
    ],
)
def test_only_the_directory_that_the_verifying_process_left_counts(seen_boots, fields, expected):
    seen = [MessageOrigin("n1", DIRECTORY, boot, 10) for boot in seen_boots]
    assert has_kept_data(make_hello("n1", **{"boot": "b", **fields}), "a", seen) == expected
