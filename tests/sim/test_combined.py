"""Combined runs: fixed seeds, their plans, and the oracle's view of the disks."""

import gc
from pathlib import Path

import attrs
import pytest
from twisted.internet.defer import fail

from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.rebalance import record_review
from dynamo.kernel.storage.records.version_pins import VersionPinTracker
from sim.combined import sizes
from sim.combined.ledger import Excuse, Ledger, SettingChange
from sim.combined.overlaps import OverlapRecorder, list_missing_partners
from sim.combined.plan import CHUNK_BYTES, INCIDENTS, OPTIONS, draw
from sim.combined.run import KINDS
from sim.combined.truth import DriveContents, can_survive_host_failures, is_recoverable
from sim.run import run
from sim.shrink import plan_from_json, plan_to_json
from sim.world.plan import Plan, PlannedBucket, PlannedFault

QUICK = (36, 46)
SAMPLE = (
    180,
    237,
    277,
    585,
    592,
    610,
    1065,
    1070,
    1203,
    1226,
    1240,
    1304,
    1484,
    80,
    183,
    486,
    557,
    1029,
)
"""Seeds whose plans together have every kind of step and every feature."""

FOUND_BUGS = (
    1798970130,  # A move reused a corrupt chunk.
    1798970471,  # A member went on refusing a node that the others had admitted.
    1798990128,  # `aside restore` freed a file that one owner's tombstone then deleted.
    1798990193,  # `disk replace` gave up fragments whose records were on a missing volume.
    1799092150,  # The operator kept a copy whose fragments a restore had destroyed.
    1799100679,  # Recoveries and a compaction waited for a lost record under object lock.
    1799100702,  # Stores stayed apart after new machines and a moved seed.
    1799200118,  # The oracle counted a copy's chunks for a file that had lost its fragments.
    1799200193,  # It overlooked a lost record, because a restore had brought back the chunks.
    1799300098,  # An overwrite stayed hidden in a corrupt row that no owner could repair.
    1799300056,  # A restore brought back the parts of a completed upload.
    1799300256,  # The finalization of a killed process logged an unhandled error.
    1799300474,  # A stand-in brought a trial machine into the cluster unasked.
    1799300535,  # Restored nodes waited for a layout that no member had.
    1799400092,  # Stores stayed apart after missing volumes and a replaced machine.
    1799600031,  # New nodes founded a store at the address of another cluster.
    1799600061,  # The advice to merge kept the former address of a node.
    1799441681,  # A lost write was completed between the oracle's listing and its read.
    1799458605,  # The oracle counted a copy's fragment on a node without the lost file's record.
)

LONG = {
    "": SAMPLE + FOUND_BUGS,
    **dict.fromkeys(("operator", "identity", "rebuild", "undelete"), (1,)),
}
SEEDS = [
    *(("", seed) for seed in QUICK),
    *(
        pytest.param(preset, seed, marks=pytest.mark.long)
        for preset, seeds in LONG.items()
        for seed in seeds
    ),
]


@pytest.mark.parametrize(("preset", "seed"), SEEDS)
def test_a_seed_violates_no_invariant(preset: str, seed: int, monkeypatch) -> None:
    leases = []
    renew = VersionPinTracker.renew

    def record_lease(tracker, reader_id, lease):
        leases.append(lease)
        return renew(tracker, reader_id, lease)

    monkeypatch.setattr(VersionPinTracker, "renew", record_lease)
    plan = draw(seed, preset)
    tally = run(plan).tally
    assert [violation.message for violation in tally.violations] == []
    assert all(tally.exercised[name] for name in ("I1", "I15", "I26", "I27", "I28", "I29", "I31"))
    assert any(leases) == ("kernel:LISTED_CHUNKS_MAX" in plan.sizes)


@pytest.mark.long
def test_a_saved_plan_gives_the_same_run() -> None:
    plan = draw(QUICK[0])
    assert run(plan, traced=True) == run(plan_from_json(plan_to_json(plan)), traced=True)


@pytest.mark.long
def test_a_single_restored_host_has_no_witness_of_its_deletes() -> None:
    steps = {"snapshot": 0.0, "mass_delete": 1.0, "restore": 10.0}
    plan = Plan(
        seed=1,
        size=2,
        founders=1,
        clients=1,
        seconds=12.0,
        operations=(),
        faults=tuple(PlannedFault(at, kind, ("n1",), 0.5) for kind, at in steps.items()),
        chunk_bytes=CHUNK_BYTES,
        operator_buckets=(PlannedBucket("plain", 3, "", is_strict=True),),
        features=("restores", "sizes"),
        sizes={sizes.JOURNAL: 1},
    )
    outcome = run(plan)
    assert outcome.tally.violations == []
    assert outcome.excused["journal expired"]


def test_the_plans_have_every_step_feature_and_size_of_cluster() -> None:
    plans = list(map(draw, SAMPLE))
    assert {step.kind for plan in plans for step in plan.faults} == set(KINDS)
    assert {feature for plan in plans for feature in plan.features} == {*INCIDENTS, *OPTIONS}
    assert {constant for plan in plans for constant in plan.sizes} >= {*sizes.LARGE_FILE_CONSTANTS}
    plans = list(map(draw, range(100)))
    assert {plan.founders for plan in plans} == {1, 2, 3, 4, 5}
    assert {bucket.n for plan in plans for bucket in plan.operator_buckets} == {1, 2, 3}


@pytest.mark.parametrize("excuse", Excuse)
def test_an_excuse_quotes_the_manual(excuse: Excuse) -> None:
    name = {
        Excuse.RESTORED_PARTS: "reference/recovery",
        Excuse.TAKEN_FOR_REPLACEMENT: "reference/nodes",
        Excuse.EXPIRED_ON_TRIAL: "reference/recovery",
        Excuse.ORPHAN_AFTER_LOSS: "guides/erasure-coding",
        Excuse.LOCKED_RECORD_LOST: "reference/disks",
    }.get(excuse, "reference/consistency")
    page = Path(__file__).parents[2] / f"docs/{name}.md"
    assert excuse.value in " ".join(page.read_text().split())


def test_every_size_names_a_constant_of_the_product() -> None:
    constants = (*sizes.CONSTANTS, *sizes.LARGE_FILE_CONSTANTS, sizes.JOURNAL)
    assert [constant for constant in constants if not sizes.list_modules(constant)] == []


def test_a_size_is_replaced_only_during_its_run() -> None:
    batch = record_review.BATCH
    with sizes.using_sizes({"kernel:BATCH": 2}):
        assert record_review.BATCH == 2
    assert record_review.BATCH == batch > 2


def test_steps_overlap_with_each_other_by_time_and_with_every_feature() -> None:
    recorder = OverlapRecorder()
    recorder.add_feature("codes")
    for kind, started_at, seconds in (("kill", 0, 20), ("join", 10, 0), ("leave", 40, 0)):
        recorder.add_step(PlannedFault(0, kind, (), seconds), started_at)
    names = ["codes", "kill", "join", "leave"]
    assert list_missing_partners(names, recorder.list_pairs()) == {
        "join": ["leave"],
        "kill": ["leave"],
    }


def test_a_setting_may_go_back_only_if_a_majority_has_lost_its_change() -> None:
    first = SettingChange("first", 3, acknowledged_at=1)
    failed = SettingChange("failed", 3)
    last = SettingChange("last", 3, acknowledged_at=3, damaged_hosts={"n1"})
    ledger = Ledger((), settings={("path", "field"): [first, failed, last]})
    assert set(ledger.list_allowed_values(("path", "field"), with_excuses=True)) == {
        "failed",
        "last",
    }
    last.damaged_hosts.add("n2")
    assert "first" in ledger.list_allowed_values(("path", "field"), with_excuses=True)
    assert "first" not in ledger.list_allowed_values(("path", "field"), with_excuses=False)


WRITE = 1
CONTENT = (b"c0", b"c1", b"c2", b"c3")


def holder(member: str, index: int, *, lacks_stripe: int | None = None) -> DriveContents:
    """Return a drive with the record of `WRITE` and one of its 2+1 fragments."""
    fragment = Fragment(b"k", CONTENT, 2, index, (b"P0", b"P1") if index == 2 else ())
    chunks = {chunk for stripe, chunk in enumerate(fragment.own_chunks) if stripe != lacks_stripe}
    return DriveContents(member, {WRITE: CONTENT}, {CONTENT: [fragment]}, chunks)


def test_each_stripe_needs_k_different_chunks() -> None:
    first, parity = holder("n1", 0, lacks_stripe=0), holder("n3", 2)
    assert is_recoverable(WRITE, [first, holder("n2", 1, lacks_stripe=1), parity])
    assert not is_recoverable(WRITE, [first, holder("n2", 1, lacks_stripe=0), parity])
    assert not is_recoverable(WRITE, [holder("n2", 2), parity])


def test_chunks_without_a_record_are_no_file() -> None:
    replica = DriveContents("n1", {WRITE: CONTENT}, {}, set(CONTENT))
    assert is_recoverable(WRITE, [replica])
    assert not is_recoverable(WRITE, [attrs.evolve(replica, writes={})])


def test_the_disks_of_one_host_fail_together() -> None:
    data = [holder("n1", 0), holder("n2", 1)]
    assert can_survive_host_failures(WRITE, [*data, holder("n3", 2)], 1)
    assert not can_survive_host_failures(WRITE, [*data, holder("n3", 2)], 2)
    assert not can_survive_host_failures(WRITE, [*data, holder("n2/2", 2)], 1)


def test_the_garbage_of_an_earlier_run_is_no_violation() -> None:
    class Coroutine:
        """Its finalization fails a Deferred, which only a further collection frees."""

        def __del__(self) -> None:
            cycle: list[object] = [fail(RuntimeError("closed"))]
            cycle.append(cycle)

    gc.disable()  # `run` enables it again.
    garbage: list[object] = [Coroutine()]
    garbage.append(garbage)
    del garbage
    assert run(draw(QUICK[0])).tally.violations == []
