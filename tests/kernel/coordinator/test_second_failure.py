"""Tests of requests right after the death of a node that holds hints for a restarted one."""

from typing import Any

import pytest

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES
from tests.support.cluster import TestCluster

DETECTION_S = 3.0

pytestmark = [
    pytest.mark.parametrize("at", ["n1", "n3"]),
    pytest.mark.parametrize("is_silent", [False, True]),
]


def after_second_failure(is_silent: bool, **bucket: Any) -> TestCluster:
    """Return a cluster whose n2 has died with a hint for n1. n1 learns of the death later."""
    cluster = TestCluster(3, **bucket)
    cluster.put_without("n1", "n2", "k", b"new")
    cluster.heal("n1")
    for link in cluster.around("n2"):
        link.hang, link.down = is_silent, not is_silent
    cluster.told("n3", "n2", "dead")
    cluster.clock.callLater(DETECTION_S, cluster.told, "n1", "n2", "dead")
    assert cluster.nodes["n1"].view.hint_holders() == ("n2",)
    return cluster


@pytest.mark.parametrize("quorum", ["sloppy", "strict"])
def test_a_read_waits_until_the_death_is_detected(at: str, is_silent: bool, quorum: str) -> None:
    cluster = after_second_failure(is_silent, quorum=quorum)
    began = cluster.clock.seconds()
    assert cluster.bodies(at, "k") == [b"new"]
    assert DETECTION_S <= cluster.clock.seconds() - began < DETECTION_S + 1.5


def test_a_read_waits_no_longer_than_its_timeout(at: str, is_silent: bool) -> None:
    cluster = after_second_failure(is_silent)
    began = cluster.clock.seconds()
    with pytest.raises(QuorumNotMet, match="may miss writes held by n2"):
        cluster.get(at, "k", timeout=2.0)
    assert 1.7 < cluster.clock.seconds() - began < 2.01


def test_a_listing_succeeds(at: str, is_silent: bool) -> None:
    cluster = after_second_failure(is_silent)
    listing = cluster.nodes[at].coordinator.list(
        "b", prefix="", delimiter="", start_after="", limit=10, options=RequestOptions()
    )
    assert len(cluster.run(listing).objects) == 1


def test_an_update_of_an_existing_file_succeeds(at: str, is_silent: bool) -> None:
    cluster = after_second_failure(is_silent)
    context = cluster.get("n3", "k", r=1).record.context
    cluster.put(at, "k", b"newer", context=context, expect="present")
    assert cluster.bodies(at, "k") == [b"newer"]


def test_a_strict_write_with_an_idempotency_key_succeeds(at: str, is_silent: bool) -> None:
    cluster = after_second_failure(is_silent, quorum="strict", conflicts="latest")
    cluster.put(at, "k", b"newer", attempt=Attempt(bytes(IDEMPOTENT_ID_BYTES), first=False))
    assert cluster.bodies(at, "k") == [b"newer"]


def test_a_strict_delete_succeeds(at: str, is_silent: bool) -> None:
    cluster = after_second_failure(is_silent, quorum="strict")
    cluster.delete(at, "k")
    assert cluster.bodies(at, "k") == []


def test_a_conditional_write_succeeds(at: str, is_silent: bool) -> None:
    cluster = after_second_failure(is_silent, quorum="strict", conflicts="latest")
    cluster.put(at, "lock", b"mine", condition=lambda current: None)
    assert cluster.bodies(at, "lock") == [b"mine"]
