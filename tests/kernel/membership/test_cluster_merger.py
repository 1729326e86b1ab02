"""One node's part in the merge of two clusters: whom it rejects, what it lists and stores."""

from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import NotReady, PeerProtocolError
from dynamo.kernel.membership import cluster_merge
from dynamo.kernel.membership.cluster_merge import ClusterMerger
from dynamo.kernel.model import bucket
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.reconciliation import RETENTION_MS
from dynamo.kernel.model.table_merge import MERGE_PREFIX
from dynamo.kernel.replica.bucket_sync import handle_bucket_list
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.wire.control_messages import ForeignBucketList
from dynamo.kernel.wire.peer_messages import BucketList, BucketsReply
from dynamo.kernel.wire.protocol import RETAINED_BUCKETS, UNKNOWN
from dynamo.kernel.wire.standing import Standing
from dynamo.runtime.worker_threads import run_inline
from dynamo.sim.world.memory_engine import MemoryEngine
from tests.kernel.model.test_table_merge import INTERIM_MS, KEY, NOW_MS, REAL_MS, play
from tests.support.disk import now
from tests.support.logs import hearing
from tests.support.stub_members import BIRTH, StubView, make_hello

OTHER_LINEAGE = 1
STRANGER = make_hello("n2", standing=Standing(OTHER_LINEAGE))
RECORD = f"{MERGE_PREFIX}{BIRTH}/{OTHER_LINEAGE}"
REAL = play("b", "c", REAL_MS)
INTERIM = play("b", "c", INTERIM_MS)


def make_table(states):
    engine = MemoryEngine()
    table = BucketTable(engine, GroupCommitter(engine, run_inline))
    now(table.merge(list(states)))
    return table


class MergingNode:
    """The node n1 with the states `local`. The member n2 of another cluster has `remote`."""

    def __init__(self, local=(REAL,), remote=(INTERIM,)):
        self.view = StubView("n1")
        self.table = make_table(local)
        self.identity = SimpleNamespace(
            layout_store=self.view,
            protocol=self.view.protocol,
            buckets=self.table,
            clock=self.view.clock,
            node_state=SimpleNamespace(actor="n1"),
            wall_clock=lambda: NOW_MS / 1000,
        )
        self.merger = ClusterMerger(self.identity, self.view.peers, Random(1))
        self.merger.usage = AsyncMock(
            **{f"{m}.return_value": None for m in ("ask_members", "ask_peer")}
        )
        remote_table = make_table(remote)
        self.view.responders["n2"] = lambda request: handle_bucket_list(remote_table, request.after)

    def reconcile(self, hello=STRANGER):
        return self.view.run(self.merger.reconcile_with(self.view.replica("n2"), hello, None))

    def list_names(self):
        return [state.name for state in self.table.scan(self.table.engine.view())]


@pytest.fixture
def node():
    return MergingNode()


def test_a_member_of_another_cluster_and_its_layout_are_rejected_until_the_tables_merge(node):
    assert "n2 come from another cluster" in node.merger.refusal_reason(STRANGER)
    with pytest.raises(NotReady, match="have not merged"):
        node.merger.require_reconciled(OTHER_LINEAGE)
    assert node.reconcile()
    assert node.table.get("b").properties == REAL.properties
    assert node.merger.refusal_reason(STRANGER) == ""
    assert not node.reconcile()
    assert node.merger.check_pending(replace(STRANGER, name="n3"))
    node.merger.require_reconciled(OTHER_LINEAGE)


@pytest.mark.parametrize(
    "standing", [None, Standing(0), Standing(BIRTH), Standing(OTHER_LINEAGE, is_outdated=True)]
)
def test_only_a_current_member_of_another_cluster_is_reconciled(node, standing):
    hello = replace(STRANGER, standing=standing)
    assert node.merger.refusal_reason(hello) == ""
    assert not node.reconcile(hello)
    assert not node.view.sent


def test_a_sender_without_a_header_and_a_layout_that_no_member_has_reported_pass(node):
    assert node.merger.refusal_reason(None) == ""
    node.merger.require_reconciled(OTHER_LINEAGE)


@pytest.mark.parametrize("birth", [0, OTHER_LINEAGE])
def test_a_node_without_a_layout_or_of_that_lineage_has_nothing_to_merge(node, birth):
    assert node.merger.check_pending(STRANGER)
    node.view.layout = replace(node.view.layout, birth=birth)
    assert not node.merger.check_pending(STRANGER)
    node.merger.require_reconciled(OTHER_LINEAGE)


@pytest.mark.parametrize(
    ("version", "request_type"),
    [(ForeignBucketList.since, ForeignBucketList), (ForeignBucketList.since - 1, BucketList)],
)
def test_an_older_release_gets_the_request_that_it_knows(node, version, request_type):
    node.reconcile(replace(STRANGER, speaks=(1, version)))
    assert node.view.sent == [("n2", request_type(""))]


@pytest.mark.parametrize("page_size", [1, 2])
def test_every_page_of_both_tables_is_reconciled(monkeypatch, page_size):
    monkeypatch.setattr(bucket, "PAGE_BUCKETS_MAX", page_size)
    monkeypatch.setattr(cluster_merge, "PAGE_BUCKETS_MAX", page_size)
    local = [play(name, "c", REAL_MS) for name in "bcdef"]
    remote = [play(name, "c", INTERIM_MS) for name in "abcdefg"]
    node = MergingNode(local, remote)
    node.reconcile()
    assert node.list_names() == [RECORD, *"abcdefg"]
    assert {node.table.get(state.name).properties for state in local} == {REAL.properties}
    assert node.view.clock.seconds() == 0


def test_a_state_that_is_only_in_memory_is_reconciled_too():
    node = MergingNode([], [play("b", "cpc", INTERIM_MS)])
    node.table.apply_uncommitted([REAL])
    node.reconcile()
    result = node.table.get("b")
    assert result.bucket_id == REAL.bucket_id
    assert [old.until_ms for old in result.retained] == [NOW_MS + RETENTION_MS]


def test_a_duplicate_creation_that_arrives_after_the_merge_does_not_win():
    node = MergingNode(remote=[])
    node.reconcile()
    now(node.table.merge([play("b", "cp", NOW_MS)]))
    assert node.table.get("b").exists
    assert node.table.get("b").properties == REAL.properties


def test_a_listing_that_does_not_advance_is_an_error(node):
    node.view.responders["n2"] = lambda request: BucketsReply((INTERIM,), False)
    with pytest.raises(PeerProtocolError, match=r"n2.* again and again"):
        node.reconcile()
    assert node.merger.check_pending(STRANGER)


def test_an_empty_page_ends_the_listing(node):
    node.view.responders["n2"] = lambda request: BucketsReply((), False)
    assert node.reconcile()


def test_a_listing_is_dropped_if_the_node_has_joined_that_cluster_meanwhile(node):
    reply = Deferred()
    node.view.responders["n2"] = lambda request: reply
    done = Deferred.fromCoroutine(
        node.merger.reconcile_with(node.view.replica("n2"), STRANGER, None)
    )
    node.view.layout = replace(node.view.layout, birth=OTHER_LINEAGE)
    reply.callback(BucketsReply((INTERIM,), True))
    assert now(done)
    assert node.list_names() == ["b"]


@pytest.mark.parametrize(
    ("version", "is_reconciled"),
    [(UNKNOWN, True), (RETAINED_BUCKETS - 1, False), (RETAINED_BUCKETS, True)],
)
def test_nothing_is_renumbered_while_a_member_would_free_it(node, version, is_reconciled):
    node.view.protocol.older["n3"] = version
    assert node.reconcile()
    assert (node.table.get("b") != REAL) == is_reconciled


@pytest.mark.parametrize("is_local_empty", [False, True])
@pytest.mark.parametrize("has_joined", [False, True])
def test_the_empty_table_of_a_joining_node_does_not_count_as_its_clusters(
    is_local_empty, has_joined
):
    empty = [Bucket("intended").with_intent(1)]
    node = MergingNode(empty, [REAL]) if is_local_empty else MergingNode([REAL], empty)
    actor = "actor" if has_joined else ""
    node.identity.node_state.actor = actor
    node.reconcile(replace(STRANGER, actor=actor))
    assert node.table.get("b") == REAL
    assert any(name.startswith(MERGE_PREFIX) for name in node.list_names()) == has_joined


@pytest.mark.parametrize(
    ("names", "logged_names"), [([], []), ([KEY], ["none"]), ([KEY, "a", "b", "c"], ["a, b"])]
)
def test_the_warning_names_some_buckets_and_no_key(monkeypatch, names, logged_names):
    monkeypatch.setattr(cluster_merge, "NAMES_LOGGED_MAX", 2)
    node = MergingNode(*([play(name, "c", ms) for name in names] for ms in (REAL_MS, INTERIM_MS)))
    events = []
    with hearing(events.append):
        node.reconcile()
    assert [(event["peer"], event["names"]) for event in events] == [
        ("n2", text) for text in logged_names
    ]
    assert all("bootstrapped separately" in event["log_format"] for event in events)
