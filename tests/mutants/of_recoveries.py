"""Mutants that bring back the faults with which release 0.7.0 hid files after a recovery."""

from collections.abc import Callable
from functools import partial

from tests.kernel.rebalance import test_outdated_recovery as recovery_tests
from tests.mutants.former_review import CLUSTER_RESTORE, EVICTION, LATE_NODE, LATE_VOLUMES
from tests.mutants.of_hosts import FOUNDING_BESIDE_SILENT_SEEDS
from tests.mutants.patch import Edit, Mutant
from tests.sim.test_cluster_merge import call, merge, start_interim
from tests.support.machine_fleet import MachineFleet
from tests.support.rebuild_fleet import RebuildScenarioCluster

BOOTSTRAP = "bootstrap-hides-bucket"

FORMER_REVIEW = "__import__('tests.mutants.former_review').mutants.former_review"
REVIEWER = "dynamo.kernel.rebalance.record_review:RecordReviewer"
NODE_STATE = "dynamo.kernel.storage.state.node_state:NodeState"
MERGER = "dynamo.kernel.membership.merging.cluster_merge:ClusterMerger"
ERASURE_CODING = "dynamo.features.erasure_coding"


def _restore_former_review(fault: str) -> tuple[Edit, ...]:
    """Return the edits after which an owner's lack of a record counts in a fault's situation."""
    epoch_note = f"{FORMER_REVIEW}.find_history(self).record_epoch(actor_epoch)"
    history = f"{FORMER_REVIEW}.find_history(self.records)"
    review = f"{FORMER_REVIEW}.review_record({fault!r}, self, bucket_id, key, record)"
    return (
        Edit(f"{REVIEWER}.run", "if self.gap_stamp or", "if True or"),
        Edit(
            f"{REVIEWER}._review_record",
            "    elif not record.versions",
            f"    elif former_verdict := await {review}:\n"
            "        verdict = former_verdict\n"
            "    elif not record.versions",
        ),
        Edit(
            "dynamo.kernel.membership.journal_replay:JournalReplay._replay_round",
            "    history = ",
            f"    {history}.record_purge(journal_round.stamp)\n    history = ",
        ),
        *(
            Edit(f"{NODE_STATE}.{method}", "    return ", f"    {epoch_note}\n    return ")
            for method in ("start_actor_epoch", "start_precautionary_epoch")
        ),
    )


MUTANTS = (
    Mutant(
        CLUSTER_RESTORE,
        "Every restored node is outdated, and sets aside the files that a lagging owner lacks.",
        ("I1",),
        (
            *_restore_former_review(CLUSTER_RESTORE),
            Edit(
                "dynamo.kernel.membership.readiness:ReadinessTracker._check_lost_deletes",
                "if has_lost_tombstones or",
                "if has_lost_tombstones or (identity.lost and not self._admission.was_outdated) or",
            ),
        ),
    ),
    Mutant(
        LATE_NODE,
        "A node that learns late of a missed purge sets aside the files that it has stored since.",
        ("I1",),
        _restore_former_review(LATE_NODE),
    ),
    Mutant(
        LATE_VOLUMES,
        "Owners that started empty count as witnesses, and fragments without a record are freed.",
        ("I1",),
        (
            *_restore_former_review(LATE_VOLUMES),
            Edit(
                f"{ERASURE_CODING}.evidence:is_unneeded",
                "set_aside.needs_fragments(view, *content)",
                "False",
            ),
            Edit(
                f"{ERASURE_CODING}.garbage_collection:FragmentCollector._run_purge_round",
                "not state.is_set_aside and (state.is_deleted or",
                "(True or",
            ),
        ),
    ),
    Mutant(
        EVICTION,
        "An evicted node sets aside the writes that it has acknowledged while it was cut off.",
        ("I1",),
        _restore_former_review(EVICTION),
    ),
    Mutant(
        BOOTSTRAP,
        "Empty nodes found a second store, whose bucket replaces the established one in the merge.",
        ("I1",),
        (
            FOUNDING_BESIDE_SILENT_SEEDS,
            Edit(f"{MERGER}.store_merge", "[*plan.entries, *plan.reconciled]", "plan.entries"),
            Edit(f"{MERGER}.adjust", "    if self._rules.stamp:", "    return incoming\n    if 0:"),
        ),
    ),
)


def _is_passing(test: Callable[..., None], *arguments: object) -> bool:
    """Return False if an assertion of the test fails. A cluster that is stuck raises an error."""
    try:
        test(*arguments)
    except AssertionError:
        return False
    return True


def _is_offline_write_served() -> bool:
    cluster = RebuildScenarioCluster(1, 4)
    cluster.create_bucket(1, "edge", w=1, r=1)
    cluster.world.run_for(2)
    links = cluster.cut_off(["n4"])
    cluster.world.run_for(8)
    cluster.put(4, "edge/offline", b"text")
    others = cluster.members_except("n4")
    cluster.await_ring(others)
    cluster.put(1, "edge/scratch", b"text")
    cluster.delete(1, "edge/scratch")
    cluster.await_members_purged(others)
    cluster.reconnect(links)
    cluster.await_ring(cluster.world.names)
    cluster.world.run_for(5)
    return cluster.get(1, "edge/offline", r="3").status == 200


def _is_versioned_file_served() -> bool:
    machines = MachineFleet(1, 3)
    machines.form_cluster((1,))
    machines.create_bucket(1, "docs", conflicts="latest")
    call(machines, 1, "PUT", "/v1/buckets/docs/settings", {"versioning": "on"})
    machines.put(1, "docs/old", b"text")
    start_interim(machines)
    machines.create_bucket(2, "docs", conflicts="latest")
    merge(machines, keep="n1")
    return machines.get(1, "docs/old", r="3").status == 200


SITUATIONS_OF = {
    CLUSTER_RESTORE: partial(
        _is_passing, recovery_tests.test_a_cluster_restore_keeps_the_files_that_a_node_had_missed
    ),
    LATE_NODE: partial(
        _is_passing,
        recovery_tests.test_a_late_node_hides_no_write_of_the_restored_cluster,
        "journal",
    ),
    LATE_VOLUMES: partial(
        _is_passing,
        recovery_tests.test_owners_that_recovered_from_empty_peers_are_no_witnesses,
        "journal",
        3,
        2,
    ),
    EVICTION: _is_offline_write_served,
    BOOTSTRAP: _is_versioned_file_served,
}
