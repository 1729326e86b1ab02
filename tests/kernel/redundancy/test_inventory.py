"""Tests that reported redundancy follows the disks, while no repair task runs."""

from unittest.mock import Mock, patch

import pytest

from dynamo.errors import StorageFault
from dynamo.kernel.redundancy import holdings
from dynamo.ops.redundancy.rules import find_problems
from tests.features.erasure_coding.cluster import BODY, CodedCluster, content
from tests.support.surveys import survey, take_inventory


def checked(cluster):
    take_inventory(cluster)
    return survey(cluster)


def codes(found):
    return {problem.code for problem in find_problems(found)}


def stored(size=3, code="2+1"):
    cluster = CodedCluster(size, code)
    cluster.store()
    assert checked(cluster).grade.state == "healthy"
    return cluster


def test_second_disk_is_not_retired_before_the_first_is_rebuilt():
    cluster = stored()
    assert survey(cluster).describe_loss(["n3"]) == ""
    cluster.replace_disks("n2")
    cluster.wait(cluster.nodes["n2"].node_state.end_refill())
    cluster.compare_all()
    assert survey(cluster).grade.state == "unknown"
    assert "may be lost" in survey(cluster).describe_loss(["n3"])
    cluster.pass_time(600)
    assert checked(cluster).grade == ("degraded", 0)
    assert "may be lost" in survey(cluster).describe_loss(["n3"])
    cluster.work()
    assert checked(cluster).grade == ("healthy", 1)
    assert survey(cluster).describe_loss(["n3"]) == ""


@pytest.mark.parametrize(("code", "spare"), [("", 1), ("2+1", 0)])
def test_a_disk_that_starts_without_its_chunks_is_degraded(code, spare):
    cluster = stored(code=code)
    cluster.nodes["n2"].drive.chunks.clear()
    cluster.restart("n2")
    assert survey(cluster).grade.state == "unknown"
    found = checked(cluster)
    assert (found.grade, found.counts["degraded"]) == (("degraded", spare), 1)


def test_one_missing_chunk_triggers_detection_of_all_others():
    cluster = stored(code="")
    node = cluster.nodes["n2"]
    before = dict(node.drive.chunks)
    node.drive.chunks.clear()
    with pytest.raises(StorageFault):
        cluster.wait(node.local.read_chunk(min(before)))
    cluster.mend()
    assert checked(cluster).grade.state == "degraded"
    cluster.mend()
    assert (checked(cluster).grade.state, node.drive.chunks) == ("healthy", before)


def test_all_lost_files_are_counted_until_they_are_deleted(monkeypatch):
    monkeypatch.setattr(holdings, "PAGE_ROWS", 3)
    cluster, keys = CodedCluster(3, "2+1"), [f"film{number}" for number in range(8)]
    for key in keys:
        cluster.put("n1", key, content(seed=key))
    cluster.work()
    cluster.replace_disks("n2", "n3")
    (lost,) = [each for each in find_problems(checked(cluster)) if each.code == "files_lost"]
    assert "at least 8 files" in lost.says
    assert lost.do[0].command == "dynamo scrub --bucket b"
    for key in keys:
        cluster.delete("n1", key)
    assert "files_lost" not in codes(checked(cluster))


def test_fragments_of_an_earlier_scheme_count_while_they_move():
    cluster = stored(6, "4+2")
    cluster.set_code("3+2")
    assert survey(cluster).grade.state == "unknown"
    assert checked(cluster).grade == ("healthy", 2)
    cluster.cut("n6")
    assert checked(cluster).grade == ("degraded", 1)


def test_a_corrupt_last_record_is_still_reported_after_a_restart():
    cluster = stored(1, "")
    cluster.nodes["n1"].damage("k")
    cluster.scrub("n1")
    cluster.pass_time(600)
    assert "files_lost" in codes(checked(cluster))
    cluster.restart("n1")
    assert "files_lost" in codes(checked(cluster))


def test_a_read_error_makes_a_file_unavailable_and_never_lost():
    cluster = stored(1, "")
    with patch.object(type(cluster.nodes["n1"].chunks), "_read", side_effect=StorageFault("No.")):
        cluster.scrub("n1")
        cluster.restart("n1")
        assert codes(checked(cluster)) == {"partitions_unreadable", "redundancy_degraded"}
    cluster.mend()
    assert (checked(cluster).grade.state, cluster.bodies("n1", "k")) == ("healthy", [BODY])


def test_a_member_that_does_not_respond_is_unknown():
    cluster = stored(code="")
    cluster.cut("n3", known=False)
    assert codes(survey(cluster)) == {"redundancy_unknown"}


def test_an_owner_is_behind_until_its_hints_are_delivered():
    cluster = stored(code="")
    cluster.cut("n3")
    cluster.put("n1", "other")
    cluster.pass_time(1)
    cluster.heal()
    assert checked(cluster).counts["degraded"] == 1
    cluster.hand_off()
    assert survey(cluster).grade.state == "healthy"


@pytest.mark.parametrize(("was_complete", "is_lost"), [(True, False), (False, False), (True, True)])
def test_a_start_compares_only_a_sample_if_the_chunks_were_complete(was_complete, is_lost):
    cluster = stored(code="")
    cluster.restart("n2")
    node = cluster.nodes["n2"]
    node.chunks.was_complete, total = was_complete, len(node.chunks.stored)
    if is_lost:
        node.chunks.delete(min(node.chunks.stored))
    assert not node.chunks.is_complete()
    with patch("dynamo.kernel.redundancy.inventory.SAMPLE_CHUNKS", 1):
        while node.background.inventory.unverified_reason():
            cluster.run(node.background.inventory.step())
    assert (node.background.inventory.last_scan.chunks_compared < total) == (
        was_complete and not is_lost
    )
    while cluster.run(node.background.inventory.step()):
        pass
    assert node.chunks.is_complete() != is_lost


def test_a_chunk_that_fsck_removed_is_found_after_the_sample():
    cluster = stored(1, "")
    node = cluster.restart("n1")
    node.chunks.was_complete = True
    node.chunks.delete(max(node.chunks.stored))
    with patch("dynamo.kernel.redundancy.inventory.SAMPLE_CHUNKS", 1):
        while cluster.run(node.background.inventory.step()):
            pass
    assert node.background.inventory.last_scan.lost


def test_the_quarantine_is_verified_before_a_loss_is_reported():
    cluster = stored(1, "")
    chunks = cluster.restart("n1").chunks
    chunks.quarantine.update([chunks.stored.popitem()])
    assert checked(cluster).grade.state == "healthy"


def test_a_lost_file_of_a_deleted_bucket_is_reported_with_the_purge_command():
    cluster = stored(1, "")
    cluster.nodes["n1"].drive.chunks.clear()
    node = cluster.restart("n1")
    state = node.buckets.get("b")
    node.buckets.retained[state.bucket_id] = Mock(generation=7)
    (lost,) = [each for each in find_problems(checked(cluster)) if each.code == "files_lost"]
    assert "in the deleted bucket 'b'" in lost.says
    assert lost.do[0].command == "dynamo bucket purge b --id 7"


def test_a_corrupt_record_that_only_the_inventory_has_met_is_repaired():
    cluster = stored()
    owner = cluster.ranking("k")[0]
    cluster.nodes[owner].damage("k")
    repair = cluster.nodes[owner].kernel.redundancy.locator.repair
    cluster.nodes[owner].kernel.redundancy.inventory.hurry()
    take_inventory(cluster)
    assert repair.has_corrupt_records
    cluster.mend()
    assert not repair.has_corrupt_records
    assert checked(cluster).grade.state == "healthy"
