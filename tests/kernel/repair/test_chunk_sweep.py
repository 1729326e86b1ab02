"""The removal of chunks that no record references."""

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.repair.chunk_sweep import BETWEEN_PASSES_S, EMPTY_AT_ONCE
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records.chunk_pins import ABANDONED_CHECKS
from tests.features.erasure_coding.cluster import CodedCluster
from tests.kernel.storage.test_recount import miscount
from tests.support.disk import Disk, build_sweep, draft, now
from tests.support.surveys import take_inventory


def finish(sweep):
    while now(Deferred.fromCoroutine(sweep.step())):
        pass


@pytest.mark.parametrize("is_pinned", [False, True])
@pytest.mark.parametrize("stale", [None, 0, 1])
@pytest.mark.parametrize("references", [0, 1, 2])
def test_the_removal_rule(references, stale, is_pinned):
    disk = Disk()
    digest = disk.chunk(b"chunk")
    miscount(disk, {digest: references})
    if is_pinned:
        disk.records.pins.pin_for_upload(digest)
    now(disk.records.discard_chunks([digest], {} if stale is None else {digest: stale}))
    stays = is_pinned or references > (stale or 0)
    assert disk.chunks.has(digest) == stays
    assert (digest in disk.chunks.aside) == (not stays and stale is not None)
    assert len(disk.records.pins) == (is_pinned and not references and stale is None)


@pytest.mark.parametrize(("is_hurried", "seconds"), [(False, 3660), (True, 90)])
def test_only_uploads_that_are_not_renewed_are_freed(is_hurried, seconds):
    cluster = CodedCluster(1, "")
    node = cluster.nodes["n1"]
    for name in (b"crashed", b"running"):
        cluster.wait(node.local.write_chunk(digest_of(name), name, name))
    if is_hurried:
        node.background.sweep.hurry()
    for elapsed in range(0, seconds, 30):
        assert len(node.chunks.stored) == 2 or elapsed > seconds - 60
        node.records.pins.renew_upload(b"running")
        cluster.pass_time(30)
    assert list(node.chunks.stored.values()) == [b"running"]


def test_a_running_upload_keeps_the_chunks_whose_pins_were_evicted():
    disk = Disk()
    uses = disk.records.pins
    uses.uploads_max = 1
    for data in (b"first", b"second"):
        uses.pin_for_upload(disk.chunk(data), b"upload")
    finish(sweep := build_sweep(disk.records))
    assert len(disk.chunks.stored) == 2
    for _ in range(ABANDONED_CHECKS + 1):
        disk.records.free_chunks(uses.expire(0))
    finish(sweep)
    assert not disk.chunks.stored


def test_a_pass_over_an_empty_disk_takes_few_steps():
    sweep = build_sweep(Disk().records)
    has_work = [now(Deferred.fromCoroutine(sweep.step())) for _ in range(10)]
    assert has_work[0]
    assert not has_work[-1]


@pytest.mark.parametrize("folder", [0, 1, EMPTY_AT_ONCE, EMPTY_AT_ONCE + 1, 254, 255])
def test_an_orphan_is_found_among_empty_directories(folder):
    disk = Disk()
    disk.chunks.stored[bytes([folder]) * 32] = b"orphan"
    assert disk.sweep() == 1


def test_each_pass_recounts_before_it_deletes():
    disk = Disk()
    disk.put(b"k", draft("1", b"", needed := disk.chunk(b"needed")))
    sweep = build_sweep(disk.records)
    for _ in range(2):
        disk.chunk(b"orphan")
        miscount(disk, {needed: -1})
        finish(sweep)
        assert list(disk.chunks.stored) == [needed]
        sweep.repair.clock.advance(BETWEEN_PASSES_S)


def test_the_sweep_empties_the_quarantine_of_an_earlier_process():
    disk = Disk()
    disk.put(b"k", draft("1", b"", replaced := disk.chunk(b"replaced")))
    disk.chunks.quarantine.update({replaced: b"corrupt", digest_of(b"deleted"): b"corrupt"})
    disk.sweep()
    assert not disk.chunks.quarantine


def test_orphans_that_the_inventory_finds_do_not_wait_for_a_pass():
    cluster = CodedCluster(1, "")
    cluster.store()
    node = cluster.restart("n1")
    while cluster.run(node.background.sweep.step()):
        pass
    orphan = min(node.chunks.stored)[:1] + bytes(31)
    node.chunks.stored[orphan] = b"orphan"
    take_inventory(cluster)
    while cluster.run(node.background.sweep.step()):
        pass
    assert not node.chunks.has(orphan)


def test_an_audit_fetches_missing_chunks_and_deletes_none():
    cluster = CodedCluster(3, "")
    cluster.store()
    node = cluster.nodes["n1"]
    before = dict(node.chunks.stored)
    node.chunks.stored.clear()
    cluster.wait(node.chunks.write(digest_of(b"unknown"), b"unknown"))
    node.chunks.needs_audit = True
    while cluster.run(node.background.sweep.step()):
        pass
    assert node.chunks.stored == before
    assert list(node.chunks.aside.values()) == [b"unknown"]
    assert not node.chunks.needs_audit


def test_no_chunk_is_deleted_while_a_corrupt_record_may_need_it():
    disk = Disk()
    disk.put(b"k", draft("1", b"", needed := disk.chunk(b"needed")))
    miscount(disk, {needed: -1})
    rows = disk.engine.tables["records"]
    rows.set(rows.keys[0], b"rotten")
    disk.sweep()
    assert disk.chunks.has(needed)


def test_an_audit_waits_for_the_records_that_a_recovery_brings():
    cluster = CodedCluster(3, "")
    node = cluster.wipe("n1")
    cluster.wait(node.chunks.write(digest_of(b"unknown"), b"unknown"))
    node.chunks.needs_audit = True
    while cluster.run(node.background.sweep.step()):
        pass
    assert list(node.chunks.stored.values()) == [b"unknown"]
    assert node.chunks.needs_audit
