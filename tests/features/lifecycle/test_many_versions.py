"""The cost and the safety of expiry in files with many versions."""

from collections.abc import Iterator
from itertools import product
from random import Random
from typing import Any

import pytest

from dynamo.errors import NotReady
from dynamo.features.lifecycle import task as task_module
from dynamo.features.lifecycle.expiry import FileExpirer
from dynamo.features.lifecycle.rules import FileExpiryEvaluator, Filter, LifecycleRule
from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.features.versioning.version_counts import LocalVersionReader
from dynamo.kernel.model.formats.versions import NULL, make_version_id, record_key
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.records.record_store import RecordStore
from tests.features.lifecycle.test_lifecycle import DAY_S, Expiring, rule


def add_versions(world: Expiring, count: int) -> None:
    """Store new versions of the file "k" on all nodes, faster than requests would."""
    version_id = world.bucket.put("k", b"x")
    world.cluster.pass_time(0.1)
    bucket_id = world.cluster.nodes["n1"].buckets.get("b").bucket_id
    record = world.cluster.nodes["n1"].owned(record_key("k", version_id))
    stamp = record.versions[0].stamp
    keys = [record_key("k", make_version_id(stamp + 1, salt)).encode() for salt in range(count - 1)]
    for node, at in product(world.cluster.nodes.values(), range(0, len(keys), 50)):
        batch = [(bucket_id, key, record, True) for key in keys[at : at + 50]]
        world.cluster.wait(node.records.merge_all(batch))


def count_versions(world: Expiring) -> int:
    return len(world.bucket.page(limit=10**6).versions)


def records_read(old: int, recent: int, kept: int = 0) -> int:
    """Return how many records a node reads to expire `old` versions behind `recent` ones."""
    world = Expiring(rule(noncurrent_days=30, noncurrent_kept=kept), size=1)
    add_versions(world, old + 1)
    world.cluster.pass_time(40 * DAY_S)
    add_versions(world, recent)
    scan = RecordStore.scan
    count = 0

    def counting_scan(*arguments: Any) -> Iterator[Any]:
        nonlocal count
        for entry in scan(*arguments):
            count += 1
            yield entry

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RecordStore, "scan", counting_scan)
        world.pass_days(0)
    assert count_versions(world) == recent + 1
    return count


@pytest.mark.long
@pytest.mark.parametrize("kept", [0, 3])
def test_newer_versions_do_not_add_to_the_cost_of_expiry(kept: int) -> None:
    assert records_read(5, 1500, kept) == records_read(5, 500, kept)


@pytest.mark.long
def test_one_scan_expires_any_number_of_versions_at_a_constant_cost_each() -> None:
    assert records_read(1100, 1) <= 10 * 1100


@pytest.mark.parametrize("seed", range(50))
def test_omitting_versions_makes_no_noncurrent_version_due(seed: int) -> None:
    """The successors prove an expiry, and skipped versions change no other decision."""
    rng = Random(seed)
    rules = [
        LifecycleRule(
            "r",
            True,
            Filter(larger_than=rng.choice([None, 1])),
            noncurrent_days=rng.randint(1, 60),
            noncurrent_kept=rng.choice([None, 1, 4]),
        )
        for _ in range(rng.randint(1, 3))
    ]
    stamps = [ms << LOGICAL_BITS for ms in sorted(rng.sample(range(1, 100), 30), reverse=True)]
    files = [
        FileVersion(
            "k", make_version_id(s, 0), s, Version("a", 1, s, b"w", rng.randint(1, 2), ""), False
        )
        for s in stamps
    ]

    def find_due(chosen: list[FileVersion], *, skips: bool = False) -> dict[str, tuple[str, ...]]:
        review = FileExpiryEvaluator(rules, "Enabled", 100, 1)
        due = {}
        for file in chosen:
            after_ms = review.skippable_after_ms() if skips else None
            is_skipped = after_ms is not None and file.stamp >> LOGICAL_BITS > after_ms
            if not is_skipped and review.review(file):
                due[file.id] = review.successors
        return due

    due = find_due(files)
    assert due.keys() == find_due(files, skips=True).keys()
    for version_id, successors in due.items():
        assert version_id in find_due([f for f in files if f.id in (version_id, *successors)])
    left = [file for file in files if file.id not in due]
    assert find_due([file for file in left if rng.random() < 0.5]) == {}


def test_a_version_is_kept_if_a_newer_one_was_deleted_after_the_scan() -> None:
    """It is now one of the two noncurrent versions that the rule keeps."""
    world = Expiring(rule(noncurrent_days=1, noncurrent_kept=2))
    ids = [world.bucket.put("k", b"x") for _ in range(4)]
    world.cluster.pass_time(2 * DAY_S)
    expiring = world.expiring(world.expiries["n1"])
    world.bucket.delete("k", ids[-1])
    world.cluster.run(expiring)
    assert count_versions(world) == 3


def test_a_version_is_kept_if_its_old_successor_was_deleted_after_the_scan() -> None:
    world = Expiring(rule(noncurrent_days=1))
    ids = [world.bucket.put("k", b"x") for _ in range(2)]
    world.cluster.pass_time(2 * DAY_S)
    world.bucket.put("k", b"x")
    expiring = world.expiring(world.expiries["n1"])
    world.bucket.delete("k", ids[-1])
    world.cluster.run(expiring)
    assert world.bucket.content("k", ids[0]) == b"x"


def test_a_null_version_is_kept_if_it_was_overwritten_after_the_scan() -> None:
    world = Expiring(rule(noncurrent_days=1), versioning="")
    world.bucket.put("k", b"old")
    world.bucket.switch("Enabled")
    world.bucket.put("k", b"x")
    world.cluster.pass_time(2 * DAY_S)
    expiring = world.expiring(world.expiries["n1"])
    world.bucket.switch("Suspended")
    world.bucket.put("k", b"new")
    world.cluster.run(expiring)
    assert world.bucket.content("k", NULL) == b"new"


def test_a_failed_removal_does_not_stop_the_older_versions(monkeypatch: pytest.MonkeyPatch) -> None:
    """If it recurs, the task says so until a scan succeeds."""
    monkeypatch.setattr(task_module, "STEP_RECORDS", 4)
    world = Expiring(rule(noncurrent_days=1))
    ids = [world.bucket.put("k", b"x") for _ in range(12)]
    task = world.tasks[world.cluster.ranking("k")[0]]
    expire = FileExpirer.expire_noncurrent

    async def fail_one(expiry: FileExpirer, *arguments: Any) -> None:
        if ids[-2] in arguments:
            raise NotReady("Too slow.")
        await expire(expiry, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(FileExpirer, "expire_noncurrent", fail_one)
        world.pass_days(2)
        assert (count_versions(world), task.failure_reason()) == (2, "")
        world.pass_days(0.2)
        assert task.failure_reason() == "'k' in bucket 'b' cannot expire: Too slow."
    world.pass_days(0.2)
    assert (count_versions(world), task.failure_reason()) == (1, "")


def test_purging_a_tombstone_reads_no_other_version(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Expiring()
    world.bucket.put("other", b"x")
    for version_id in [world.bucket.put("k", b"x") for _ in range(3)]:
        world.bucket.delete("k", version_id)
    world.cluster.pass_time(1)
    walks: list[LocalVersionReader] = []
    monkeypatch.setattr(LocalVersionReader, "walk", lambda file: walks.append(file) or ())
    assert (world.cluster.reap(), walks) == (0, [])
