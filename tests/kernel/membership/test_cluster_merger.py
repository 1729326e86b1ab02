"""One node's part in the merge of two clusters: whom it rejects, what it lists and stores."""

from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import NotReady, PeerProtocolError
from dynamo.kernel.membership.merging import cluster_merge
from dynamo.kernel.membership.merging.bucket_usage import BucketUsageSurvey
from dynamo.kernel.membership.merging.cluster_merge import ClusterMerger
from dynamo.kernel.model import bucket
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import ADMIN, permissions_prefix
from dynamo.kernel.model.merging.merged_settings import Terms
from dynamo.kernel.model.merging.table_merge import MERGE_PREFIX, Merge
from dynamo.kernel.model.purge_evidence import JournalCoverage
from dynamo.kernel.model.reconciliation import RETENTION_MS
from dynamo.kernel.replica.bucket_sync import handle_bucket_list
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.wire.control_messages import JournalRead, JournalReply
from dynamo.kernel.wire.peer_messages import BucketsReply
from dynamo.kernel.wire.standing import Standing
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import MemoryEngine
from tests.kernel.model.test_merge_conflicts import create, describe, edit, plan
from tests.support.bucket_tables import INTERIM_MS, KEY, NOW_MS, REAL_MS, play
from tests.support.disk import now
from tests.support.logs import hearing
from tests.support.stub_members import BIRTH, StubView, make_hello

HISTORY = object()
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
        assert self.merger.usage == BucketUsageSurvey(self.identity, self.view.peers)
        self.merger.usage = AsyncMock(
            **{f"{m}.return_value": None for m in ("query_members", "query_peer")}
        )
        remote_table = make_table(remote)
        self.view.responders["n2"] = lambda request: handle_bucket_list(remote_table, request.after)
        self.peer = self.view.replica("n2")
        self.peer.hello = AsyncMock(return_value=STRANGER)

    def reconcile(self, hello=STRANGER):
        return self.view.run(self.merger.reconcile_with(self.peer, hello, HISTORY))

    def store_merge(self, hello=STRANGER, terms=Terms.UNION):
        """Merge as after a verdict in favor of the older table."""
        tables = self.view.run(self.merger.read_tables(self.peer, hello))
        merge = Merge(*sorted(tables, key=lambda table: table.seniority), terms)
        self.view.run(self.merger.store_merge(merge, hello))

    def list_names(self):
        return [state.name for state in self.table.scan(self.table.engine.view())]


@pytest.fixture
def node():
    return MergingNode()


def test_a_member_of_another_cluster_and_its_layout_are_rejected_until_the_tables_merge(node):
    assert "n2 come from another cluster" in node.merger.refusal_reason(STRANGER)
    with pytest.raises(NotReady, match="have not merged"):
        node.merger.require_reconciled(OTHER_LINEAGE)
    node.store_merge()
    assert node.reconcile()
    assert node.table.get("b").properties == REAL.properties
    assert node.merger.refusal_reason(STRANGER) == ""
    assert not node.reconcile()
    assert node.merger.check_pending(replace(STRANGER, name="n3"))
    node.merger.require_reconciled(OTHER_LINEAGE)


def test_a_handshake_stores_nothing_of_a_store_that_collides(node):
    with pytest.raises(NotReady, match="n2 belongs to a store that collides"):
        node.reconcile()
    assert (node.list_names(), node.table.get("b")) == (["b"], REAL)
    assert node.merger.check_pending(STRANGER)
    assert not node.merger.has_merged_with(OTHER_LINEAGE)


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


@pytest.mark.parametrize("page_size", [1, 2])
def test_every_page_of_both_tables_is_reconciled(monkeypatch, page_size):
    monkeypatch.setattr(bucket, "PAGE_BUCKETS_MAX", page_size)
    monkeypatch.setattr(cluster_merge, "PAGE_BUCKETS_MAX", page_size)
    local = [play(name, "c", REAL_MS) for name in "bcdef"]
    remote = [play(name, "c", INTERIM_MS) for name in "abcdefg"]
    node = MergingNode(local, remote)
    node.store_merge()
    assert node.list_names() == [RECORD, *"abcdefg"]
    assert {node.table.get(state.name).properties for state in local} == {REAL.properties}
    assert node.view.clock.seconds() == 0


def test_a_state_that_is_only_in_memory_is_reconciled_too():
    node = MergingNode([], [play("b", "cpc", INTERIM_MS)])
    node.table.apply_uncommitted([REAL])
    node.store_merge()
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
    done = Deferred.fromCoroutine(node.merger.reconcile_with(node.peer, STRANGER, HISTORY))
    node.view.layout = replace(node.view.layout, birth=OTHER_LINEAGE)
    reply.callback(BucketsReply((INTERIM,), True))
    assert now(done)
    assert node.list_names() == ["b"]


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


@pytest.mark.parametrize("is_local_kept", [False, True])
@pytest.mark.parametrize(
    ("names", "ending"),
    [([KEY], " stay."), ([KEY, "a", "b"], "now apply to the files of both in 'a' and 'b'.")],
)
def test_the_warning_names_the_side_that_stays_its_buckets_and_no_key(names, ending, is_local_kept):
    tables = [[play(name, "c", time_ms) for name in names] for time_ms in (REAL_MS, INTERIM_MS)]
    node = MergingNode(*(tables if is_local_kept else reversed(tables)))
    events = []
    with hearing(events.append):
        node.store_merge(terms=Terms.REPLACEMENT)
        node.reconcile()
    (text,) = (event["text"] for event in events if "text" in event)
    kept = "this node's store" if is_local_kept else "the store of n2"
    assert f"credentials of {kept} stay" in text
    assert text.endswith(ending)


def test_the_log_names_what_each_store_gives_up():
    grant = play(permissions_prefix(create(1).bucket_id) + "app/read/", "c", INTERIM_MS)
    interim = [create(INTERIM_MS, public="read", n=5), play(KEY, "c", INTERIM_MS), grant]
    node = MergingNode([create(REAL_MS, lifecycle="a"), play(KEY, "c", REAL_MS)], interim)
    events = []
    with hearing(events.append):
        node.store_merge()
    assert [event["node"] for event in events if "lost" in event] == ["this node", "n2"]
    assert [event["lost"] for event in events if "lost" in event] == [
        "lifecycle of the bucket 'b'",
        "public of the bucket 'b', the access key 'root', the grant 'app/read/'",
    ]


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("used_ids", [None, frozenset()])
def test_the_survey_of_the_younger_cluster_decides_whether_a_rule_stays(is_older, used_ids):
    tables = [create(REAL_MS, lifecycle="a", n=4)], [create(INTERIM_MS)]
    node = MergingNode(*(tables if is_older else reversed(tables)))
    node.table.default_copies = 5
    usage = node.merger.usage
    (usage.query_peer if is_older else usage.query_members).return_value = used_ids
    node.store_merge()
    peer, hello = usage.query_peer.call_args.args
    assert (peer.name, hello) == ("n2", STRANGER)
    assert describe(node.table.get("b"))[0] == (
        {} if used_ids is None else {"lifecycle": "a", "n": 4}
    )


def test_the_recorded_terms_count_for_a_creation_in_flight():
    node = MergingNode([create(REAL_MS, lifecycle="a")], [])
    node.reconcile()
    node.reconcile(replace(STRANGER, name="n3"))
    now(node.table.merge([create(NOW_MS)]))
    assert describe(node.table.get("b"))[0] == {"lifecycle": "a"}


def test_a_member_that_only_receives_the_merge_adds_what_it_has_missed():
    older = create(REAL_MS)
    node = MergingNode([edit(older, REAL_MS + 1, n=9)])
    result = plan([older], [create(INTERIM_MS)])
    now(node.table.merge([*result.entries, play(MERGE_PREFIX + "8/9", "c", 1), *result.reconciled]))
    assert describe(node.table.get("b")) == ({"n": 9}, [("n", 9, None, 9)])


@pytest.mark.parametrize(("birth", "times"), [(0, []), (OTHER_LINEAGE, []), (BIRTH, [NOW_MS])])
def test_only_the_layout_of_another_cluster_counts_as_a_merge(node, monkeypatch, birth, times):
    monkeypatch.setattr(cluster_merge, "log", log := Mock())
    saving = Deferred()
    node.identity.standing = Mock(**{"record_merge.return_value": saving})
    node.view.layout = replace(node.view.layout, birth=birth)
    node.merger.record_adoption(OTHER_LINEAGE, is_founder=False)
    assert [call.args[0] for call in node.identity.standing.record_merge.mock_calls] == times
    if times:
        saving.errback(error := OSError())
        log.debug.assert_called_once_with("The merge was not stored: {f}", f=error)


class LateNode(MergingNode):
    """The cluster of n2 has merged with this node's. Its replay is a mock."""

    def __init__(self, monkeypatch, record=RECORD):
        super().__init__(remote=[play(record, "c", INTERIM_MS)])
        self.identity.records = object()
        self.identity.node_state.start_precautionary_epoch = AsyncMock()
        self.run = AsyncMock(side_effect=lambda journals: journals[0].coverage)
        self.replay = Mock(return_value=SimpleNamespace(run=self.run))
        monkeypatch.setattr(cluster_merge, "JournalReplay", self.replay)
        self.list_table = self.view.responders["n2"]
        self.add_member("n2", 5)

    def add_member(self, name, after, lineage=OTHER_LINEAGE):
        self.view.peers.by_name[name] = SimpleNamespace(
            replica=self.view.replica(name),
            is_running=True,
            member=SimpleNamespace(lineage=lineage),
        )
        reply = JournalReply(JournalCoverage(after, after))
        self.view.responders[name] = lambda request: (
            reply if isinstance(request, JournalRead) else self.list_table(request)
        )

    def meet(self, **changes):
        hello = replace(STRANGER, standing=Standing(OTHER_LINEAGE, 1), layout=9)
        self.reconcile(replace(hello, **changes))
        return [call.args[0][0].coverage.after for call in self.run.call_args_list]


def test_a_late_node_replays_the_longest_journal_of_the_other_cluster_once(monkeypatch):
    node = LateNode(monkeypatch)
    node.add_member("longer", 1)
    node.add_member("own", 0, lineage=BIRTH)
    node.add_member("stopped", 0)
    node.view.peers.by_name["stopped"].is_running = False
    assert node.meet() == node.meet(name="n3") == [1]
    node.replay.assert_called_once_with(node.identity.records, HISTORY, OTHER_LINEAGE)
    assert node.identity.node_state.start_precautionary_epoch.call_args.args[0]
    node.add_member("stopped", 0)
    assert node.meet(name="n4") == [1, 0]


@pytest.mark.parametrize(
    ("record", "changes"),
    [
        (ADMIN, {}),  # A blank store, without a record.
        (RECORD, {"standing": Standing(OTHER_LINEAGE)}),
        (RECORD, {"layout": 1}),
    ],
)
def test_a_node_that_has_missed_no_purge_replays_nothing(monkeypatch, record, changes):
    assert LateNode(monkeypatch, record).meet(**changes) == []


def test_a_late_node_waits_for_the_journal_of_its_peer(monkeypatch):
    node = LateNode(monkeypatch)
    node.view.responders["n2"] = lambda request: (
        Deferred() if isinstance(request, JournalRead) else node.list_table(request)
    )
    with pytest.raises(NotReady, match="n2 did not send"):
        node.meet()


@pytest.mark.parametrize("is_local", [False, True])
def test_a_merge_between_two_pages_of_a_listing_is_not_repeated(monkeypatch, is_local):
    monkeypatch.setattr(bucket, "PAGE_BUCKETS_MAX", 1)
    local, remote = ([play(name, "c", time) for name in "abc"] for time in (REAL_MS, INTERIM_MS))
    first_node = MergingNode(local, remote)
    first_node.store_merge()
    results = list(first_node.table.scan(first_node.table.engine.view()))

    def list_and_merge(table, after):
        page = handle_bucket_list(table, after)
        now(table.merge(results))
        return page

    node = MergingNode(local, remote)
    if is_local:
        monkeypatch.setattr(cluster_merge, "handle_bucket_list", list_and_merge)
    else:
        remote_table = make_table(remote)
        node.view.responders["n2"] = lambda request: list_and_merge(remote_table, request.after)
    node.reconcile()
    assert list(node.table.scan(node.table.engine.view())) == results
