"""The oracle allows freeing fragments during a removal only for a version that was replaced."""

from unittest.mock import Mock

import pytest

from dynamo.kernel.model.record import Record, Version
from sim.oracle.disk_mirror import DriveShadowCopy
from sim.oracle.fragments import FragmentChecker
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

CODED = Record({"a": 2}, (Version("a", 2, 1, b"w", 2, "", chunks=(b"c", b"d"), coded=True),))


@pytest.mark.parametrize(
    ("given_up", "remaining", "is_violation"),
    [
        ({"n1"}, Record({"a": 2}), False),
        (set(), Record({"a": 2}), True),
        ({"n1"}, Record({"a": 1}), True),
        ({"n1"}, CODED, True),
    ],
)
def test_a_coded_version_without_fragments(given_up, remaining, is_violation) -> None:
    registry = Mock(
        mirrors={"n1": DriveShadowCopy({b"row": CODED}), "n2": DriveShadowCopy({b"row": remaining})}
    )
    registry.is_bucket_deleted.return_value, registry.locate().bucket.bucket_id = False, b"b"
    registry.losses.excuse = lambda reason, is_excused: is_excused
    checks = FragmentChecker(registry, min_parity={b"b": 1}, abandoned_members=given_up)
    checks.handle_commit("n1", registry.mirrors["n1"], {"records": {b"row": (None, b"")}})
    assert registry.record_violation.called == is_violation
