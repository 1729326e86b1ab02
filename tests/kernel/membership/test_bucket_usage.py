"""A bucket counts as empty only if every member of its cluster says so."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.membership.merging.bucket_usage import BucketUsageSurvey
from dynamo.kernel.wire.control_messages import BucketUsageRead, BucketUsageReply
from tests.kernel.membership.test_cluster_merger import make_table
from tests.support.bucket_tables import REAL_MS, play
from tests.support.disk import now
from tests.support.stub_members import BIRTH, StubView, hang, make_hello, refuse

USED = play("used", "c", REAL_MS)
RECREATED = play("recreated", "cdc", REAL_MS)
LOCAL_IDS = {USED.bucket_id, RECREATED.bucket_id}


def make_survey(has_hints=False):
    view = StubView("n1", "n2")
    view.add_peer("stranger")
    view.responders["n2"] = lambda request: BucketUsageReply([b"remote"])
    table = make_table([USED, RECREATED, play("empty", "c", REAL_MS)])
    now(table.committer.submit(lambda txn: txn.put("records", USED.bucket_id + b"key", b"row")))
    identity = SimpleNamespace(
        layout_store=view,
        config=SimpleNamespace(node=view),
        protocol=view.protocol,
        clock=view.clock,
        buckets=table,
        records=SimpleNamespace(hints=SimpleNamespace(has_any=lambda: has_hints)),
    )
    return view, BucketUsageSurvey(identity, view.peers)


def ask(survey, request):
    return now(Deferred.fromCoroutine(survey.handle_read(request)))


def test_a_node_answers_for_itself_or_for_its_whole_cluster():
    view, survey = make_survey()
    assert ask(survey, BucketUsageRead(BIRTH + 1)).ids is None
    assert set(ask(survey, BucketUsageRead(BIRTH)).ids) == LOCAL_IDS
    assert set(ask(survey, BucketUsageRead(BIRTH, True)).ids) == {*LOCAL_IDS, b"remote"}
    assert view.sent == [("n2", BucketUsageRead(BIRTH))]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda view: view.mark_down("n2"),
        lambda view: view.peers.by_name.clear(),
        lambda view: view.responders.update(n2=hang),
        lambda view: view.responders.update(n2=refuse),
        lambda view: view.responders.update(n2=lambda request: BucketUsageReply(None)),
    ],
)
def test_one_member_that_cannot_tell_leaves_the_usage_unknown(spoil):
    view, survey = make_survey()
    spoil(view)
    assert view.run(survey.query_members()) is None


def test_a_node_with_hints_cannot_tell():
    _, survey = make_survey(has_hints=True)
    assert ask(survey, BucketUsageRead(BIRTH, True)).ids is None


@pytest.mark.parametrize(("ids", "result"), [(None, None), ([b"a"], {b"a"})])
def test_a_peer_is_asked_for_its_whole_cluster(ids, result):
    view, survey = make_survey()
    view.responders["n2"] = lambda request: BucketUsageReply(ids)
    assert view.run(survey.query_peer(view.replica("n2"), make_hello("n2"))) == result
    assert view.sent == [("n2", BucketUsageRead(BIRTH, True))]
