"""Other repairs leave a backlog to hinted handoff, but only while it shrinks."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from dynamo.kernel.replica import incoming_backlog, tree_responder
from dynamo.kernel.replica.incoming_backlog import HINTS_MIN, STALL_S, IncomingBacklog
from dynamo.kernel.wire.tree_messages import TreeLevel
from dynamo.ops.redundancy.rules import is_settled
from tests.kernel.redundancy.test_inventory import checked
from tests.kernel.repair.test_anti_entropy import write
from tests.kernel.repair.test_hinted_handoff import away, missing
from tests.support.cluster import GossipCluster, TestCluster
from tests.support.surveys import survey

WRITES = 8


def test_only_a_new_low_prolongs_the_wait():
    counts = {}
    clock = Clock()
    backlog = IncomingBacklog(SimpleNamespace(count_incoming_hints=counts.copy), clock)
    for surplus, is_shrinking in [(5, True), (4, True), (9, False), (4, False), (3, True)] * 2:
        counts["n1"] = HINTS_MIN + surplus
        assert backlog.check_shrinking() == is_shrinking
        if surplus == 3:
            counts["n1"] = HINTS_MIN - 1
            assert not backlog.check_shrinking()
        clock.advance(STALL_S)


@pytest.fixture
def cluster(monkeypatch):
    """Return a cluster in which n1 has a backlog for n3, of which n2 knows nothing."""
    monkeypatch.setattr(incoming_backlog, "HINTS_MIN", WRITES)
    cluster = TestCluster(3, partitions=8)
    away(cluster, "n3", WRITES)
    report_hints(cluster, lambda: {name: hints["n3"] for name, hints in cluster.hints().items()})
    return cluster


def report_hints(cluster, count_hints):
    cluster.nodes["n3"].keeper.backlog.reports = SimpleNamespace(count_incoming_hints=count_hints)


def list_descents(cluster):
    return [{sender, target} for sender, target, op in cluster.sent if isinstance(op, TreeLevel)]


def test_anti_entropy_takes_over_only_when_handoff_stalls(cluster):
    cluster.compare_all()
    assert not list_descents(cluster)
    cluster.pass_time(STALL_S)
    cluster.compare_all()
    assert missing(cluster, "n3", WRITES) == 0


def test_many_differences_wait_until_all_members_have_reported_their_hints(cluster, monkeypatch):
    monkeypatch.setattr(tree_responder, "OUTAGE_PARTITIONS", 0)
    report_hints(cluster, lambda: {"n1": 0})
    cluster.compare_all()
    assert 0 < missing(cluster, "n3", WRITES) < WRITES, "only n3 has initiated repairs"


def test_surveys_compare_the_other_owners_now_and_the_returned_one_afterwards(cluster):
    write(cluster, "n2", "unhinted")
    result = checked(cluster)
    assert not is_settled(result)
    assert result.reports["n1"].behind
    assert result.reports["n3"].uncompared
    assert not any("n3" in pair for pair in list_descents(cluster))
    cluster.hand_off()
    assert survey(cluster).reports["n3"].behind
    cluster.compare_all()
    assert survey(cluster).grade == ("healthy", 2)


def test_a_postponed_comparison_does_not_vouch_for_the_returned_owner(cluster):
    assert checked(cluster).grade.spare == 1
    assert cluster.nodes["n3"].kernel.redundancy.comparison.may_have_missed_writes("n2")


@pytest.mark.parametrize("is_stalled", [False, True])
def test_purges_wait_until_the_backlog_ends_or_stalls(cluster, is_stalled):
    cluster.put("n1", "deleted")
    cluster.delete("n1", "deleted")
    cluster.pass_time(1)
    assert cluster.reap() == 3
    if is_stalled:
        cluster.pass_time(STALL_S)
    else:
        cluster.hand_off()
    assert cluster.reap() == 0


def test_handshakes_report_the_backlog():
    cluster = GossipCluster()
    holder, target = cluster.form("n1", "n2")
    holder.records.hints.counts["n2"] = HINTS_MIN
    target.view.handshakes.expect_hints_from_all()
    cluster.until(target.keeper.backlog.check_shrinking, "the backlog is known")
    holder.records.hints.counts.clear()
    cluster.pass_time(1)
    assert not target.keeper.backlog.check_shrinking()
