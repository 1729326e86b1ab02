"""Tests of the oracle's checks of buckets with versioning, on histories made by hand."""

import pytest

from sim.oracle.versions import VersionListingChecker
from sim.world.history import VersionListing, VersionRemoval
from tests.sim.test_oracle_operations import Run
from tests.sim.test_oracle_quiescent import rest
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

PLACE = ("strict", "k")


def judge(run: Run, **etags: str) -> list[str]:
    """Return the violations of a listing with these ETags by version id."""
    before, checks = len(run.broken()), VersionListingChecker(rest(run))
    listing = VersionListing(PLACE, 10, 11, etags)
    checks.check_acked_are_listed(listing)
    checks.check_no_extra_versions(listing)
    return run.broken()[before:]


def test_an_acknowledged_version_must_be_listed_until_it_is_deleted_by_its_id() -> None:
    """Invariants I23 and I3."""
    run = Run()
    old, new = run.did("w1", 0, 1).etag, run.did("w2", 2, 3).etag
    assert judge(run, a=old, b=new) == []
    assert judge(run, b=new) == ["I23"]
    run.history.removals[PLACE] = [VersionRemoval("a", old, 4, 5, is_acked=True)]
    assert judge(run, b=new) == []
    assert judge(run, a=old, b=new) == ["I3"]


def test_a_write_has_no_more_versions_than_attempts() -> None:
    """Invariants I11 and I24."""
    run = Run()
    write = run.did("w1", 0, 1)
    assert judge(run, a=write.etag, b=write.etag) == ["I11"]
    write.is_idempotent_resend = True
    assert judge(run, a=write.etag, b=write.etag) == ["I24"]
    write.was_retried = True
    assert judge(run, a=write.etag, b=write.etag) == []
