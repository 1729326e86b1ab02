"""A check that raises an error is reported, and all other monitoring keeps working."""

import json
from typing import Any

import pytest

from dynamo.features.bootstrap.service import Bootstrapper
from dynamo.features.rebuild.service import AutomaticRebuild
from dynamo.kernel.assembly.limits import SharedLimits
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotalsCollector
from dynamo.kernel.redundancy.availability import AvailabilityCache
from dynamo.kernel.redundancy.service import RedundancyService
from dynamo.ops.capacity.watch import CapacityMonitor
from dynamo.ops.problems.examiner import CHECK_INTERVAL_S, HealthSnapshotter
from dynamo.ops.speed.watch import SlownessMonitor
from dynamo.runtime import checks
from tests.support.cluster import API_PORT
from tests.support.s3 import Answer, S3Cluster

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def store() -> S3Cluster:
    """A cluster with one real problem: n3 is down."""
    store = S3Cluster(3)
    store.make_bucket()
    store.cluster.nodes["n3"].kill()
    store.cluster.pass_time(30)
    return store


def get(store: S3Cluster, path: str) -> Answer:
    return store.ask("GET", path, port=API_PORT)


def list_problems(store: S3Cluster) -> list[Any]:
    answer = get(store, "/v1/problems")
    assert answer.status == 200
    return json.loads(answer.body)["problems"]


def fail(*args: object) -> None:
    raise KeyError("a secret")


@pytest.mark.parametrize(
    ("owner", "method", "ready_status"),
    [
        (AutomaticRebuild, "problems", 200),
        (HealthSnapshotter, "snapshot", 200),
        (RedundancyService, "survey", 200),
        (AvailabilityCache, "assess", 200),
        (BucketTotalsCollector, "count", 200),
        (CapacityMonitor, "poll", 200),
        (SlownessMonitor, "poll", 200),
        (SharedLimits, "readings", 200),
        (Bootstrapper, "problems", 503),
        (HealthSnapshotter, "disk_state", 503),
    ],
)
def test_a_failing_check_is_a_problem_until_it_works_again(
    store: S3Cluster, owner: type, method: str, ready_status: int
) -> None:
    logged_names = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, method, fail)
        patch.setattr(checks.log, "failure", lambda _, name: logged_names.append(name))
        store.cluster.pass_time(2 * CHECK_INTERVAL_S)
        metrics = get(store, "/metrics")
        assert metrics.status == 200
        assert b'dynamo_problems{code="check_failed",severity="warn"}' in metrics.body
        assert b"dynamo_commits_total" in metrics.body
        problems = list_problems(store)
        failures = [problem for problem in problems if problem["code"] == "check_failed"]
        assert failures[0]["says"].endswith("failed on n1 with KeyError.")
        assert "a secret" not in str(problems)
        # Only the rules themselves can find a node that is down.
        assert ("node_away" in [p["code"] for p in problems]) == (owner is not HealthSnapshotter)
        ready = get(store, "/readyz")
        assert ready.status == ready_status
        assert failures[0]["about"] in json.loads(ready.body)["failed_checks"]
        self_check = store.cluster.nodes["n1"].self_check
        assert self_check.is_announced("node_away", "n3"), "it must not be logged as resolved"
        assert 1 <= logged_names.count(failures[0]["about"]) <= 2, "once on each node"
    store.cluster.pass_time(2 * CHECK_INTERVAL_S)
    ready = get(store, "/readyz")
    assert (ready.status, "failed_checks" in json.loads(ready.body)) == (200, False)
    assert "check_failed" not in [problem["code"] for problem in list_problems(store)]
