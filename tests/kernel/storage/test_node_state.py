"""Changes of a node's state take effect once they are on disk, even if their request was
cancelled."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from dynamo.errors import StorageFull
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.bucket_table import SMALL_STATE_BYTES, BucketTable
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import MemoryEngine
from tests.support.disk import Disk, now


class Slow:
    """A disk that commits when the test tells it to."""

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        self.committer = GroupCommitter(self.engine, self._run)
        self._waiting: list[tuple[Callable[[], Any], Deferred[Any]]] = []

    def _run(self, call: Callable[[], Any]) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        self._waiting.append((call, done))
        return done

    def commit(self) -> None:
        while self._waiting:
            call, done = self._waiting.pop(0)
            done.callback(call())


def give_up(waiting: Deferred[Any]) -> None:
    waiting.addErrback(lambda f: f.trap(CancelledError) and None)
    waiting.cancel()


def test_a_new_bucket_takes_effect_though_its_request_was_cancelled() -> None:
    disk = Slow()
    buckets = BucketTable(disk.engine, disk.committer)
    give_up(buckets.merge([Bucket("b").create(1, 1, BucketProperties())]))
    disk.commit()
    assert buckets.get("b").exists
    assert buckets.get("b").bucket_id in buckets.by_id


def test_a_layout_takes_effect_though_its_request_was_cancelled() -> None:
    """The same holds for the mark that this node has to recover data."""
    disk = Slow()
    node_state = NodeState(disk.engine, disk.committer)
    layout_store = LayoutStore(disk.engine, disk.committer, node_state)
    give_up(layout_store.adopt(Layout(3, 1, (RingMember("n1"),)), needs_refill=True))
    assert node_state.pending_refills == 1
    disk.commit()
    assert layout_store.layout.version == 3
    assert node_state.is_refilling
    assert node_state.pending_refills == 0


def test_full_disk_stores_the_state_needed_to_free_space(tmp_path: Path) -> None:
    """The node comes back after a restart, makes and deletes buckets, and votes on new members.

    It also notes when it has recovered lost data."""
    engine = LmdbEngine(tmp_path, reserve_bytes=1 << 60)
    committer = GroupCommitter(engine, run_inline)
    node_state, buckets = NodeState(engine, committer), BucketTable(engine, committer)
    layout_store = LayoutStore(engine, committer, node_state)
    bucket = Bucket("b").create(1, 1, BucketProperties())
    large = bucket.properties.with_documents(2, {"policy": "x" * SMALL_STATE_BYTES})
    outcomes: list[Any] = []
    for stored in (
        buckets.merge([bucket.change(2, large)]),
        buckets.merge([bucket]),
        buckets.merge([bucket.delete(2)]),
        node_state.save_incarnation(7, 3),
        buckets.end_rereplication(bucket.bucket_id),
        node_state.start_actor_epoch(5, refill=True),
        node_state.end_refill(),
        layout_store.vote(1, lambda was: was.prepare((1, "n1"))),
        layout_store.adopt(Layout(1, 1, (RingMember("n1"),))),
    ):
        stored.addBoth(outcomes.append)
    refused, *done = outcomes
    assert isinstance(refused, Failure)
    assert refused.check(StorageFull)
    assert not any(isinstance(each, Failure) for each in done)
    assert not buckets.get("b").exists
    assert (node_state.incarnation, layout_store.layout.version) == (3, 1)
    engine.close()


def load_state(disk: Disk) -> NodeState:
    state = NodeState(disk.engine, disk.records.committer)
    state.load()
    return state


@pytest.mark.parametrize("refill", [False, True])
def test_a_new_actor_epoch_neither_ends_a_recovery_nor_forgets_one_at_a_restart(refill) -> None:
    disk = Disk()
    state = load_state(disk)
    now(state.save("n1", "demo/64"))
    now(state.start_actor_epoch(5, refill=refill))
    now(state.start_actor_epoch(6, refill=False))
    assert state.has_all_data == load_state(disk).has_all_data == (not refill)


def test_the_end_of_one_recovery_does_not_cancel_the_next() -> None:
    disk = Slow()
    state = NodeState(disk.engine, disk.committer)
    LayoutStore(disk.engine, disk.committer, state).adopt(
        Layout(3, 1, (RingMember("n1"),)), needs_refill=True
    )
    state.end_refill()
    disk.commit()
    state.load()
    assert state.is_refilling


def test_the_store_epoch_survives_a_restart_only_while_no_row_can_be_lost() -> None:
    disk = Disk()
    state = load_state(disk)
    now(state.save_incarnation(7, 1))
    now(state.renew_store_epoch("boot"))
    first_epoch = state.store_epoch
    now(state.save_incarnation(7, 2))
    assert load_state(disk).store_epoch == first_epoch != ""
    now(state.start_actor_epoch(5, refill=True))
    assert state.store_epoch != first_epoch
    assert load_state(disk).store_epoch == ""
