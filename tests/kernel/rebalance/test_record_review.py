"""What an outdated node does with each record, given the replies of the other owners."""

import math
from collections import Counter
from functools import partial

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.isolated_writes import mark_isolated
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.rebalance import record_review
from dynamo.kernel.rebalance.record_review import RecordReviewer, RecordVerdict
from dynamo.kernel.rebalance.witnesses import WitnessPanel
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.records import proposal_rows, set_aside
from dynamo.kernel.wire.peer_messages import Read, ReadReply
from tests.support.disk import BUCKET_ID, Disk, draft, now
from tests.support.stub_members import REFILL, StubView, hang, refuse

KEEP, UNVERIFIED, SET_ASIDE, WAIT, RETRY = RecordVerdict
KEY = b"key"
STAMP = 10
FILE = EMPTY.put(draft("file", b"body"), actor="n1", stamp=STAMP)
DELETE = FILE.put(None, actor="n1", stamp=STAMP + 1, latest=True)


def make_rival(stamp):
    """Return a file that was written in ignorance of `FILE`."""
    return EMPTY.put(draft("rival", b"other"), actor="n2", stamp=stamp)


class OutdatedNode:
    """A node that was rolled back. The owners n1 to n3 are witnesses, and have no records."""

    def __init__(self, name="n1", **properties):
        self.view = StubView("n1", "n2", "n3", name=name)
        self.view.identity.lost = ("boot", 9)
        self.disk = Disk()
        self.records = self.disk.records
        buckets = self.records.buckets
        properties = BucketProperties(**{"n": 3, **properties})
        buckets.by_id[BUCKET_ID] = Bucket("bucket", 1, False, properties=properties)
        self.records.merkle_index.copies_of = partial(buckets.copies_of, default=2)
        for owner in self.view.peers.by_name:
            self.set_reply(owner, EMPTY)
        panel = WitnessPanel(self.view, {}, self.view.ring)
        self.reviewer = RecordReviewer(
            self.view, self.records, self.view.clock, panel, math.inf, False, {}
        )

    def set_reply(self, owner, record, awaiting=()):
        self.view.responders[owner] = lambda read: ReadReply(record, awaiting)

    def store_hints(self, *targets, key=KEY):
        for target in targets:
            now(self.records.store_hint(target, BUCKET_ID, key))

    def remove_witnesses(self):
        for name in ("n2", "n3"):
            self.view.add_peer(name, standing=None)

    def review(self):
        self.view.run(self.reviewer.run())
        return self.reviewer.verdicts

    def judge(self, record=FILE):
        """Return the verdict on the only record, and check that the store has followed it."""
        self.disk.merge(KEY, record)
        (verdict,) = self.review().elements()
        assert self.disk.read(KEY) == (EMPTY if verdict is SET_ASIDE else record)
        assert self.list_aside() == ([KEY] if verdict is SET_ASIDE and record.siblings() else [])
        return verdict

    def list_aside(self):
        return [file.key for _, file in set_aside.walk_files(self.disk.engine.view())]


@pytest.fixture
def node():
    return OutdatedNode()


@pytest.mark.parametrize("batch", [1, 2, 3])
def test_the_records_of_every_batch_are_reviewed_once(node, monkeypatch, batch):
    monkeypatch.setattr(record_review, "BATCH", batch)
    deleted_keys = [b"a", b"a\0#version", b"a\1", b"c", b"e"]
    kept_keys = [b"b", b"d"]
    for key in deleted_keys + kept_keys:
        node.disk.merge(key, FILE)
    node.view.responders["n2"] = lambda read: ReadReply(FILE if read.key in kept_keys else EMPTY)
    assert node.review() == {SET_ASIDE: 5, KEEP: 2}
    assert sorted(node.list_aside()) == deleted_keys
    assert node.disk.keys() == kept_keys
    assert not node.reviewer.unverified_buckets


def test_the_successors_of_removed_owners_cannot_hide_the_files_of_a_missing_volume(node):
    node.view.identity.lost = None
    former_ring = Ring([RingMember("n1"), RingMember("removed")], 8, 3)
    node.reviewer.witnesses = WitnessPanel(node.view, {}, former_ring)
    assert node.judge() is UNVERIFIED


def test_only_one_batch_of_reads_is_in_flight(node, monkeypatch):
    monkeypatch.setattr(record_review, "BATCH", 2)
    for key in (b"a", b"b", b"c"):
        node.disk.merge(key, FILE)
    node.view.responders["n2"] = hang
    assert node.review() == {RETRY: 3}
    assert node.view.clock.seconds() == 2 * record_review.REPLY_TIMEOUT_S


def test_a_file_that_the_witnesses_lack_is_set_aside_with_its_body_even_on_a_full_disk(node):
    node.disk.merge(KEY, FILE)
    node.disk.engine.free_space = lambda: -1
    assert node.review() == {SET_ASIDE: 1}
    ((_, file),) = set_aside.walk_files(node.disk.engine.view())
    assert (file.bucket_id, file.key, file.version.body) == (BUCKET_ID, KEY, b"body")
    read = Read(BUCKET_ID, KEY, full=False, strict=True, is_background=True)
    assert node.view.sent == [("n2", read), ("n3", read)]


@pytest.mark.parametrize("owner", ["n2", "n3"])
def test_a_file_that_one_owner_has_is_kept(node, owner):
    node.set_reply(owner, FILE)
    assert node.judge() is KEEP


@pytest.mark.parametrize("health", [PeerHealth.READY, PeerHealth.SUSPECTED])
@pytest.mark.parametrize("responder", [hang, refuse])
def test_nothing_is_set_aside_while_an_owner_that_is_up_does_not_respond(node, responder, health):
    node.view.responders["n3"] = responder
    node.view.set_health("n3", health)
    assert node.judge() is RETRY
    assert node.reviewer.unverified_buckets == {"bucket"}


def test_one_witness_suffices_while_the_other_owner_is_down(node):
    node.view.mark_down("n3")
    assert node.judge() is SET_ASIDE


def test_a_file_waits_while_all_other_owners_are_down(node):
    node.view.mark_down("n2")
    node.view.mark_down("n3")
    assert node.judge() is WAIT


def test_a_recovering_owner_is_not_awaited_but_may_have_had_the_second_copy(node):
    node.view.add_peer("n3", refill=REFILL)
    node.view.responders["n3"] = refuse
    assert node.judge() is UNVERIFIED


@pytest.mark.parametrize(
    ("n2_awaits", "n3_awaits", "verdict"),
    [
        (("n4",), ("n4",), RETRY),
        (("n4",), (), SET_ASIDE),
        (("n2", "n3"), ("n4",), SET_ASIDE),
    ],
)
def test_a_witness_counts_only_with_the_members_that_it_awaits(node, n2_awaits, n3_awaits, verdict):
    node.set_reply("n2", EMPTY, n2_awaits)
    node.set_reply("n3", EMPTY, n3_awaits)
    assert node.judge() is verdict


def test_without_a_witness_a_file_is_served_unless_a_member_is_down(node):
    node.remove_witnesses()
    assert node.judge() is UNVERIFIED
    node.reviewer.verdicts.clear()
    node.view.mark_down("n3")
    assert node.judge() is WAIT


@pytest.mark.parametrize("decision", [UNVERIFIED, SET_ASIDE])
def test_the_operators_decision_replaces_a_retry(node, decision):
    node.view.responders["n3"] = refuse
    node.reviewer.fallbacks = {RETRY: decision}
    assert node.judge() is decision


def test_only_the_owners_for_the_buckets_replica_count_are_asked():
    ring = StubView("n1", "n2", "n3").ring
    keys = [b"%d" % number for number in range(8)]
    node = OutdatedNode("n4", n=1)
    for key in keys:
        node.disk.merge(key, FILE)
    node.review()
    owners = [ring.owners(ring.partition(BUCKET_ID, key), 1)[0] for key in keys]
    assert [name for name, _ in node.view.sent] == owners


@pytest.mark.parametrize(("conflicts", "verdict"), [("latest", KEEP), ("siblings", SET_ASIDE)])
def test_an_older_file_is_harmless_only_if_the_last_write_wins(conflicts, verdict):
    node = OutdatedNode(conflicts=conflicts)
    node.set_reply("n2", make_rival(STAMP + 1))
    assert node.judge() is verdict


def test_the_replies_merge_by_the_rule_of_the_bucket():
    node = OutdatedNode(conflicts="latest")
    node.set_reply("n2", FILE)
    node.set_reply("n3", make_rival(STAMP + 1))
    assert node.judge() is KEEP


@pytest.mark.parametrize(
    ("record", "rival_stamp", "verdict"),
    [
        (DELETE, STAMP + 2, SET_ASIDE),
        (DELETE, STAMP + 1, UNVERIFIED),
        (FILE, STAMP + 2, UNVERIFIED),
    ],
)
def test_only_a_tombstone_below_a_newer_file_goes_without_a_witness(
    node, record, rival_stamp, verdict
):
    node.remove_witnesses()
    node.set_reply("n2", make_rival(rival_stamp))
    assert node.judge(record) is verdict


def test_a_write_that_no_other_owner_had_received_is_served_at_once(node):
    node.store_hints("n2", "n3")
    node.view.mark_down("n3")
    assert node.judge() is UNVERIFIED


@pytest.mark.parametrize(("hinted_key", "verdict"), [(KEY, WAIT), (b"other", SET_ASIDE)])
def test_an_owner_that_had_missed_the_write_is_no_witness(node, hinted_key, verdict):
    node.store_hints("n2", key=hinted_key)
    node.view.mark_down("n3")
    assert node.judge() is verdict


def test_the_one_owner_that_had_received_the_write_is_a_witness(node):
    node.store_hints("n2")
    assert node.judge() is SET_ASIDE


@pytest.mark.parametrize(
    ("targets", "verdict"), [(("n1", "n2"), SET_ASIDE), (("n1", "n2", "n3"), UNVERIFIED)]
)
def test_a_fallback_replica_stays_if_all_owners_had_missed_it(targets, verdict):
    node = OutdatedNode("n4")
    for target in targets:
        node.disk.hold(target, KEY, FILE)
    assert node.review() == {verdict: 1}
    assert node.disk.read(KEY) == (EMPTY if verdict is SET_ASIDE else FILE)


@pytest.mark.parametrize(
    ("was_evicted", "is_isolated", "verdict"),
    [(True, True, UNVERIFIED), (True, False, SET_ASIDE), (False, True, SET_ASIDE)],
)
def test_a_write_from_a_minority_survives_an_eviction(node, was_evicted, is_isolated, verdict):
    node.view.layouts.was_evicted = was_evicted
    isolated_file = EMPTY.put(mark_isolated(draft("file", b"body")), actor="n1", stamp=STAMP)
    assert node.judge(isolated_file if is_isolated else FILE) is verdict


@pytest.mark.parametrize(("gap_stamp", "verdict"), [(STAMP - 1, KEEP), (STAMP, SET_ASIDE)])
def test_a_file_that_is_newer_than_the_gap_in_the_journal_is_kept(node, gap_stamp, verdict):
    node.reviewer.gap_stamp = gap_stamp
    assert node.judge() is verdict


def test_a_record_without_versions_is_kept_without_a_question(node):
    assert node.judge(FILE.put(None, actor="n1", stamp=STAMP + 1)) is KEEP
    assert not node.view.sent


@pytest.mark.parametrize(
    ("copies", "has_lost_deletes", "verdicts"),
    [(1, True, {WAIT: 1, KEEP: 1}), (1, False, {}), (2, True, {})],
)
def test_only_the_operator_can_judge_sole_replicas_after_lost_deletes(
    copies, has_lost_deletes, verdicts
):
    node = OutdatedNode(n=copies)
    node.disk.merge(KEY, FILE)
    node.disk.merge(b"deleted", DELETE)
    node.disk.hold("n2", b"held", FILE)
    node.reviewer.gap_stamp = 0
    node.reviewer.has_lost_sole_deletes = has_lost_deletes
    assert node.review() == Counter(verdicts)
    assert not node.view.sent


@pytest.mark.parametrize(("gap_stamp", "remaining_count"), [(0, 3), (STAMP, 0)])
def test_a_gap_discards_all_proposals_even_on_a_full_disk(
    node, monkeypatch, gap_stamp, remaining_count
):
    monkeypatch.setattr(proposal_rows, "DELETE_BATCH_ROWS", 1)
    for key in (b"a", b"b", b"c"):
        job = partial(proposal_rows.put_proposal, old=None, new=Proposal(BUCKET_ID, key, 1, FILE))
        now(node.records.submit(job, frees_space=False))
    node.disk.engine.free_space = lambda: -1
    node.reviewer.gap_stamp = gap_stamp
    node.review()
    assert node.disk.rows(proposal_rows.PROPOSALS) == remaining_count


def test_a_bucket_that_disappears_during_the_review_is_not_reported(node):
    def drop_bucket(read):
        del node.records.buckets.by_id[BUCKET_ID]
        refuse(read)

    node.view.responders["n2"] = drop_bucket
    node.disk.merge(KEY, FILE)
    assert node.review() == {RETRY: 1}
    assert not node.reviewer.unverified_buckets


def test_a_node_that_stops_ends_its_review(node):
    node.disk.merge(KEY, FILE)
    node.reviewer.is_stopped = True
    with pytest.raises(NotReady, match="stopping"):
        node.review()
    assert node.disk.read(KEY) == FILE


@pytest.mark.parametrize("written_ms", [1, 3_600_000])
@pytest.mark.parametrize(("merged_ms", "verdict"), [(1000, UNVERIFIED), (0, SET_ASIDE)])
def test_a_file_stays_during_an_unverified_merge_whatever_the_clock(
    node, written_ms, merged_ms, verdict
):
    node.view.identity.standing.merged_at_ms = merged_ms
    assert node.judge(make_rival(written_ms << LOGICAL_BITS)) is verdict
