"""Tests of simulated sleeps: what clients do around them, and the oracle's check of buckets."""

from collections import Counter
from random import Random
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
from twisted.internet.task import Clock

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.ring.ring import Ring, RingMember
from sim.faults import pauses
from sim.faults.scenarios import COPIES, ZONE
from sim.oracle.buckets import BucketChangeChecker
from sim.run import plan
from sim.world.history import BucketChange, ObservedRead, Write, WriteOutcome
from sim.world.plan import PlanBuilder, PlanParameters
from tests.sim.test_oracle_operations import Run
from tests.support.random_seeds import self_test
from tests.support.sim_disk import drive_on

pytestmark = [pytest.mark.long, self_test]

NAMES = ("n1", "n2", "n3", "n4", "n5")


def drawn(seed: int) -> PlanBuilder:
    params = PlanParameters(seed, NAMES, clients=3, seconds=100.0)
    return pauses.draw_pauses(Random(seed), params, partitions=64, kinds=pauses.KINDS, first=1)


def test_pauses_last_from_a_tenth_of_a_second_to_a_minute() -> None:
    faults = [fault for seed in range(200) for fault in drawn(seed).faults]
    assert {fault.kind for fault in faults} == {"pause", "hold", "disk_stalled"}
    lengths = [fault.seconds for fault in faults]
    assert min(lengths) < 0.2
    assert max(lengths) > 40.0
    assert all(pauses.SHORTEST_S <= length <= pauses.LONGEST_S for length in lengths)


def test_clients_write_delete_and_retry_in_buckets_of_both_conflict_rules() -> None:
    done = Counter(
        (o.bucket, o.kind, bool(o.again))
        for seed in range(50)
        for o in drawn(seed).operations
        if o.patience
    )
    for bucket in ("fast", "latest"):
        for kind in ("put", "delete"):
            assert done[bucket, kind, True]
            assert done[bucket, kind, False]
    assert any(kind == "bucket_delete" for _, kind, _ in done)


def test_the_paused_node_is_the_primary_owner_of_the_written_files() -> None:
    ring = Ring([RingMember(name, ZONE) for name in NAMES], 64, COPIES)
    scenes = drawn(1)
    for fault, begun in ((fault, fault.at) for fault in scenes.faults):
        around = [o for o in scenes.operations if begun <= o.at <= begun + 1.0 and o.key]
        files = [o for o in around if not o.bucket.startswith(pauses.BUCKET_PREFIX)]
        assert files
        for operation in files:
            bucket_id = Bucket(operation.bucket, generation=1).bucket_id
            partition = ring.partition(bucket_id, operation.key.encode())
            assert ring.ranking(partition)[0] == fault.targets[0]


def test_an_operation_only_waits_for_one_of_the_same_client() -> None:
    plans = [plan(seed).operations for seed in range(30)]
    waiting = [operations for operations in plans if any(o.after for o in operations)]
    assert 3 <= len(waiting) <= 20
    for operations in waiting:
        clients: dict[int, int] = {}
        for operation in operations:
            assert operation.number not in clients
            if operation.after:
                assert clients[operation.after] == operation.client
            clients[operation.number] = operation.client


# The state of a bucket at the end.


@attrs.define(eq=False)
class Rest:
    """A fake of `QuiescentChecks` with drives, a history, and reads that show `shown`."""

    live_checks: Any
    shown: str = ""
    clients: None = None

    @property
    def registry(self) -> Any:
        return self.live_checks.registry

    @property
    def world(self) -> Any:
        return self

    @property
    def hosts(self) -> Any:
        return {name: SimpleNamespace(drive=drive_on(Clock())) for name in self.running()}

    def running(self) -> list[str]:
        return ["n1", "n2"]

    def run_reads(self, work: list[tuple[str, tuple[str, str], int]]) -> list[ObservedRead]:
        shown = frozenset(self.shown.split())
        return [ObservedRead(*place, 0, node, 90, 91, shown, r=r) for node, place, r in work]


def change(
    deletes: bool, begun: float, ended: float, outcome: WriteOutcome = "acked"
) -> BucketChange:
    return BucketChange("nap1", deletes, begun, ended, outcome)


def judge(there: bool, *changes: BucketChange, shown: str = "") -> list[str]:
    """Return the violations if the bucket had these changes and exists in the end, or not."""
    run = Run()
    run.history.changes["nap1"] = list(changes)
    for mirror in run.registry.mirrors.values():
        mirror.buckets["nap1"] = Bucket("nap1", generation=1, deleted=not there)
    write = Write("w1", "nap1", "k", 0, "n1", 10.0, body=b"w1")
    run.history.begin_write(write)
    write.outcome, write.ended_at = "acked", 11.0
    BucketChangeChecker(Rest(run.live, shown)).check_last_changes()  # type: ignore[arg-type]
    return run.broken()


def test_the_last_change_decides_whether_a_bucket_exists() -> None:
    """Invariant I4."""
    deleted, made = change(True, 1.0, 2.0), change(False, 3.0, 4.0)
    assert judge(True, deleted, made, shown="w1") == []
    assert judge(False, deleted, made) == ["I4"]
    assert judge(True, deleted, made) == ["I4"]
    assert judge(True, made, change(True, 15.0, 16.0)) == ["I4"]
    assert judge(False, made, change(True, 15.0, 16.0)) == []


def test_deleted_bucket_is_recreated_by_later_writes() -> None:
    """Invariant I4."""
    assert judge(True, change(True, 5.0, 6.0), shown="w1") == []
    assert judge(True, change(True, 5.0, 6.0)) == ["I4"]
    assert judge(False, change(True, 5.0, 6.0)) == ["I4"]


def test_a_bucket_is_not_judged_if_an_earlier_change_may_take_effect_later() -> None:
    """Its client gave up shortly before the last change."""
    made = change(False, 5.0, 5.5)
    assert judge(False, change(True, 1.0, 4.0), made) == ["I4"]
    assert judge(False, change(True, 1.0, 4.5, "unknown"), made) == []
    assert judge(False, change(True, 1.0, 2.0, "unknown"), made) == ["I4"]
