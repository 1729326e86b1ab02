"""Which journal an outdated node replays, and what that frees."""

from functools import partial
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
from msgspec.structs import replace
from twisted.logger import capturedLogs

from dynamo.errors import NotReady
from dynamo.kernel.membership.directory_history import DirectoryHistory, Rollback
from dynamo.kernel.membership.journal_replay import (
    SETS_ASIDE,
    JournalReplay,
    find_journals,
    list_journal_keepers,
)
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.purge_evidence import (
    JournalCoverage,
    JournalRound,
    make_evidence,
    pack_entries,
)
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.rebalance.journal_inheritance import JournalInheritance
from dynamo.kernel.storage.records import (
    proposal_rows,
    purge,
    purge_journal,
    record_rows,
    set_aside,
)
from dynamo.kernel.wire.control_messages import JournalReply
from dynamo.kernel.wire.standing import Standing
from tests.support.disk import BUCKET_ID, Disk, draft, now
from tests.support.stub_members import BIRTH, PREPARED, StubView, hang, refuse

KEY = b"key"
PURGED = PREPARED + 3
PURGE_STAMP = 100
COMPLETE = JournalCoverage(PREPARED, PURGED)
PARTIAL = JournalCoverage(PREPARED + 1, PURGED)
FILE = EMPTY.put(draft("file", b"body"), actor="n1", stamp=10)
RIVAL = EMPTY.put(draft("rival", b"other"), actor="n2", stamp=5)
TOMBSTONE = FILE.put(None, actor="n1", stamp=20)


def make_round(generation, *keys, tombstone=TOMBSTONE):
    entries = [(BUCKET_ID, key, make_evidence(tombstone)) for key in keys]
    return JournalRound(generation, 1, PURGE_STAMP, pack_entries(entries))


def as_inherited(rounds):
    return [replace(each, is_inherited=True) for each in rounds]


class OutdatedNode:
    """A node that has missed the purges after `PREPARED`."""

    def __init__(self):
        self.view = StubView("n1", "n2", "n3")
        self.disk = Disk()
        standing = Standing(BIRTH, PREPARED, PURGED)
        self.replay = JournalReplay(self.disk.records, DirectoryHistory(standing=standing), BIRTH)
        self.inheritance = JournalInheritance(
            self.view, self.disk.records, Mock(current=standing), self.view.clock
        )

    def inherit(self):
        """Return the generation after which the journal is then complete."""
        self.view.sent.clear()
        self.view.run(self.inheritance.run(AsyncMock()))
        return purge_journal.read_header(self.disk.engine.view()).coverage.after

    def set_history(self, **facts):
        self.replay.history = attrs.evolve(self.replay.history, **facts)

    def offer(self, name, coverage, *rounds, first_page_coverage=None):
        """Give a member a journal with one round on each page."""

        def respond(read):
            if read.start is None:
                return JournalReply(coverage)
            assert read.takes_inherited
            remaining = [each for each in rounds if each.generation >= int.from_bytes(read.start)]
            next_start = remaining[1].generation.to_bytes(8) if remaining[1:] else None
            is_first = len(remaining) == len(rounds)
            page_coverage = (is_first and first_page_coverage) or coverage
            return JournalReply(page_coverage, remaining[:1], next_start)

        self.view.responders[name] = respond

    def run(self):
        view = self.view
        self.search = view.run(find_journals(view.clock, list_journal_keepers(view), PURGED))
        return view.run(self.replay.run(self.search.journals))

    def purge(self, *keys, tombstone=TOMBSTONE):
        self.offer("n2", COMPLETE, make_round(PURGED, *keys, tombstone=tombstone))
        assert self.run() == COMPLETE

    def list_sources(self):
        return list(dict.fromkeys(name for name, read in self.view.sent if read.start))

    def read_row(self):
        return record_rows.read_stored(self.disk.engine.view(), record_rows.RECORDS, BUCKET_ID, KEY)


@pytest.fixture
def node():
    return OutdatedNode()


def test_every_missed_round_is_replayed_and_copied(node):
    for key in (b"before", b"a", b"b", b"c", b"kept"):
        node.disk.merge(key, FILE)
    missed_rounds = [make_round(PREPARED + 1, b"absent", b"a", b"b"), make_round(PURGED, b"c")]
    node.offer("n2", COMPLETE, make_round(PREPARED, b"before"), *missed_rounds)
    assert node.run() == COMPLETE
    assert node.disk.keys() == [b"before", b"kept"]
    assert node.disk.rows(record_rows.RECORDS) == 2
    assert node.replay.freed_count == 3
    assert purge_journal.read_page(node.disk.engine.view(), b"")[1] == missed_rounds


@pytest.mark.parametrize(
    ("n2_coverage", "n3_coverage", "source"),
    [
        (PARTIAL, COMPLETE, "n3"),
        (COMPLETE, COMPLETE, "n2"),
        (PARTIAL, PARTIAL, "n2"),
        (JournalCoverage(0, PURGED - 1), PARTIAL, "n3"),
    ],
)
def test_only_the_longest_journal_with_the_last_purge_is_replayed(
    node, n2_coverage, n3_coverage, source
):
    coverages = {"n2": n2_coverage, "n3": n3_coverage}
    for name, coverage in coverages.items():
        node.offer(name, coverage)
    assert node.run() == coverages[source]
    assert node.list_sources() == [source]


@pytest.mark.parametrize("second_coverage", [COMPLETE, PARTIAL])
def test_a_corrupt_page_is_a_gap_that_only_a_complete_journal_closes(node, second_coverage):
    gap = JournalCoverage(PURGED, PURGED)
    rounds = [make_round(PREPARED + 1), make_round(PURGED)]
    node.offer("n2", COMPLETE, *rounds, first_page_coverage=gap)
    node.offer("n3", second_coverage, *rounds)
    assert node.run() == (COMPLETE if second_coverage == COMPLETE else gap)


def test_a_member_is_silent_only_if_it_is_up(node):
    node.view.responders["n2"] = hang
    node.offer("n3", JournalCoverage())
    assert node.run() is None
    assert node.search.silent_members == ["n2"]
    node.view.mark_down("n2")
    node.view.mark_down("n3")
    node.view.sent.clear()
    assert node.run() is None
    assert (node.search.silent_members, node.view.sent) == ([], [])


def test_a_node_that_stops_ends_its_replay(node):
    node.disk.merge(KEY, FILE)
    node.replay.is_stopped = True
    with pytest.raises(NotReady, match="stopping"):
        node.purge(KEY)
    assert node.disk.read(KEY) == FILE


@pytest.mark.parametrize("owned_record", [None, RIVAL, FILE])
def test_a_fallback_replica_is_freed_too_even_on_a_full_disk(node, owned_record):
    node.disk.hold("n3", KEY, FILE)
    if owned_record:
        node.disk.merge(KEY, owned_record)
    node.disk.engine.free_space = lambda: -1
    node.purge(KEY)
    assert node.disk.read(KEY) == (RIVAL if owned_record is RIVAL else EMPTY)
    assert node.replay.freed_count == 1 + (owned_record is FILE)


def test_a_sibling_that_the_delete_did_not_see_stays(node):
    digest = node.disk.chunk(b"x")
    large_file = EMPTY.put(draft("file", b"", digest), actor="n1", stamp=10)
    node.disk.merge(KEY, large_file.merge(RIVAL))
    node.purge(KEY)
    assert node.disk.read(KEY).versions == RIVAL.versions
    assert node.disk.references(digest) == [0]
    assert node.replay.freed_count == 1


@pytest.mark.parametrize(
    ("conflicts", "was_absent", "is_freed"),
    [("latest", True, True), ("latest", False, False), ("siblings", True, False)],
)
def test_an_unseen_older_write_is_freed_only_after_an_absence_if_the_last_write_wins(
    node, conflicts, was_absent, is_freed
):
    properties = BucketProperties(conflicts=conflicts)
    node.disk.records.buckets.by_id[BUCKET_ID] = Bucket("bucket", 1, False, properties=properties)
    node.disk.merge(KEY, RIVAL)
    node.set_history(was_evicted=was_absent)
    node.purge(KEY, tombstone=FILE.put(None, actor="n1", stamp=20, latest=True))
    assert node.disk.read(KEY) == (EMPTY if is_freed else RIVAL)


def test_a_corrupt_row_loses_the_purged_version_and_stays_corrupt(node):
    def corrupt(txn, effects):
        stored = record_rows.StoredRecord(EMPTY, b"damaged")
        table = record_rows.RECORDS
        record_rows.put_corrupted_row(txn, effects, table, BUCKET_ID, KEY, stored, known)

    known = FILE.merge(RIVAL)
    now(node.disk.records.submit(corrupt, frees_space=False))
    node.purge(KEY)
    row = node.read_row()
    assert (row.record.versions, row.corrupt_bytes) == (RIVAL.versions, b"damaged")


@pytest.mark.parametrize(("stamp", "is_kept"), [(PURGE_STAMP, False), (PURGE_STAMP + 1, True)])
def test_a_proposal_from_before_the_purge_is_discarded(node, stamp, is_kept):
    record = EMPTY.put(draft("file", b"", node.disk.chunk(b"x")), actor="n1", stamp=stamp)
    job = partial(proposal_rows.put_proposal, old=None, new=Proposal(BUCKET_ID, KEY, 1, record))
    now(node.disk.records.submit(job, frees_space=False))
    node.purge(KEY)
    assert proposal_rows.has_proposal(node.disk.engine.view(), BUCKET_ID, KEY) == is_kept


def test_a_node_that_is_late_for_a_merge_replays_every_page_and_frees_only_seen_versions(node):
    properties = BucketProperties(conflicts="latest")
    node.disk.records.buckets.by_id[BUCKET_ID] = Bucket("bucket", 1, False, properties=properties)
    tombstone = FILE.put(None, actor="n1", stamp=20, latest=True)
    files = [(1, b"a", FILE), (PREPARED, b"unseen", RIVAL), (PREPARED + 1, b"b", FILE)]
    for _, key, record in files:
        node.disk.merge(key, record)
    rounds = [make_round(generation, key, tombstone=tombstone) for generation, key, _ in files]
    node.offer("n2", JournalCoverage(0, PURGED), *rounds)
    node.replay.lineage = BIRTH + 1
    node.set_history(was_evicted=True)
    node.run()
    assert node.disk.keys() == [b"unseen"]
    assert purge_journal.read_page(node.disk.engine.view(), b"")[1] == rounds[:2]


@pytest.mark.parametrize(
    ("facts", "is_set_aside"),
    [
        ({}, False),
        ({"served_at_ms": 1}, True),
        ({"served_at_ms": 1, "was_evicted": True}, False),
        ({"served_at_ms": 1, "was_evicted": True, "rollback": Rollback.RESTORED}, True),
    ],
)
def test_what_a_restored_node_has_served_since_the_purge_is_set_aside(node, facts, is_set_aside):
    for key in (b"a", b"b"):
        node.disk.merge(key, FILE.merge(RIVAL))
    node.set_history(**facts)
    node.offer("n2", COMPLETE, make_round(PURGED - 1, b"a"), make_round(PURGED, b"b"))
    node.run()
    files = [file for _, file in set_aside.walk_files(node.disk.engine.view())]
    expected_files = [set_aside.SetAsideFile(BUCKET_ID, k, *FILE.versions) for k in (b"a", b"b")]
    assert files == (expected_files if is_set_aside else [])
    assert node.disk.read(b"a").versions == RIVAL.versions
    assert (node.replay.aside_count, node.replay.freed_count) == (len(files), 2 - len(files))


@pytest.mark.parametrize(
    ("fault", "after"),
    [("", 0), ("expiry", PURGED - 2), ("corrupt", PURGED), ("full", PURGED), ("gap", PURGED + 1)],
)
def test_an_inherited_journal_claims_only_what_it_has_and_frees_nothing(
    node, monkeypatch, fault, after
):
    view = node.view
    records = node.disk.records
    node.disk.merge(KEY, FILE)
    now(purge.store_gap(records, PURGED, None))
    rounds = [make_round(generation, KEY) for generation in range(1, PURGED + 2)]
    gap = JournalCoverage(PURGED, PURGED) if fault == "corrupt" else None
    node.offer("n2", JournalCoverage(PURGED, PURGED))
    node.offer("n3", JournalCoverage(0, PURGED + 1), *rounds, first_page_coverage=gap)
    pace = AsyncMock()
    if fault == "expiry":
        other_disk = Disk()
        view.run(purge.store_round(other_disk.records, rounds[0]))
        size = purge_journal.read_header(other_disk.engine.view()).size
        monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 3 * size)
    elif fault == "full":
        node.disk.engine.free_space = lambda: -1
    elif fault == "gap":
        pace.throttle.side_effect = lambda: now(purge.store_gap(records, PURGED + 1, None))
    standing = Mock(current=Standing(BIRTH, PURGED, PURGED))
    inheritance = JournalInheritance(view, records, standing, view.clock)
    view.run(inheritance.run(pace))
    coverage, stored_rounds, _ = purge_journal.read_page(node.disk.engine.view(), b"")
    assert (coverage.after, coverage.through) == (after, max(after, PURGED))
    claimed_rounds = [each for each in stored_rounds if each.generation > after]
    assert claimed_rounds == as_inherited(rounds[after:PURGED])
    assert node.disk.read(KEY) == FILE
    view.sent.clear()
    view.run(inheritance.run(pace))
    assert view.sent == []


@pytest.mark.parametrize("first_page_gap", [2, PURGED])
def test_a_corrupt_journal_is_completed_from_the_next(node, first_page_gap):
    now(purge.store_gap(node.disk.records, PURGED, None))
    rounds = [make_round(generation) for generation in range(1, PURGED + 1)]
    gap = JournalCoverage(first_page_gap, PURGED)
    node.offer("n2", JournalCoverage(0, PURGED), *rounds[2:], first_page_coverage=gap)
    node.offer("n3", JournalCoverage(1, PURGED), *rounds[1:])
    assert node.inherit() == 1
    assert purge_journal.read_page(node.disk.engine.view(), b"")[1] == as_inherited(rounds[1:])


@pytest.mark.parametrize(
    ("after", "offer", "sources"),
    [
        (PURGED, COMPLETE, ["n2"]),
        (PREPARED, COMPLETE, []),
        (PURGED + 1, COMPLETE, []),
        (PREPARED, JournalCoverage(0, PURGED - 1), []),
    ],
)
def test_only_one_current_journal_is_inherited_and_only_if_it_adjoins(node, after, offer, sources):
    now(purge.store_gap(node.disk.records, after, None))
    for name in ("n2", "n3"):
        node.offer(name, offer)
    assert node.inherit() == (offer.after if sources else after)
    assert node.list_sources() == sources


def test_a_complete_journal_asks_for_no_other(node):
    assert (node.inherit(), node.view.sent) == (0, [])


def test_a_member_is_asked_for_its_journal_until_it_has_answered(node):
    now(purge.store_gap(node.disk.records, PURGED, None))
    node.offer("n2", PARTIAL)
    node.view.responders["n3"] = hang
    assert node.inherit() == PARTIAL.after
    node.offer("n3", COMPLETE)
    assert node.inherit() == COMPLETE.after
    assert (node.inherit(), node.view.sent) == (COMPLETE.after, [])


@pytest.mark.parametrize("was_evicted", [False, True])
def test_an_inherited_round_frees_nothing_unless_the_node_was_evicted(node, was_evicted):
    file = EMPTY.put(draft("file", bytes(20_000)), actor="n1", stamp=10)
    keys = (b"absent", b"a", b"b", b"c")
    for key in keys[1:]:
        node.disk.merge(key, file)
    rounds = as_inherited(make_round(number, key) for number, key in enumerate(keys, PREPARED + 1))
    node.set_history(was_evicted=was_evicted)
    node.offer("n2", COMPLETE, *rounds)
    with capturedLogs() as events:
        node.run()
    view = node.disk.engine.view()
    versions = tuple(each.version for _, each in set_aside.walk_files(view))
    assert (node.disk.keys(), versions) == ([], () if was_evicted else 3 * file.versions)
    assert [event["log_format"] for event in events] == ([] if was_evicted else [SETS_ASIDE])
    assert purge_journal.read_page(view, b"")[1] == rounds


@pytest.mark.parametrize(
    ("inherited_coverage", "coverage", "is_freed"),
    [
        (JournalCoverage(0, PURGED), COMPLETE, True),
        (PARTIAL, PARTIAL, True),
        (COMPLETE, PARTIAL, False),
        (COMPLETE, None, False),
    ],
)
def test_a_first_hand_journal_is_preferred_if_it_is_as_long_and_can_be_read(
    node, inherited_coverage, coverage, is_freed
):
    node.disk.merge(KEY, FILE)
    rounds = [make_round(PURGED, KEY)]
    node.offer("n2", inherited_coverage, *as_inherited(rounds))
    node.offer("n3", coverage, *as_inherited([make_round(PREPARED)]), *rounds)
    if coverage is None:
        node.view.responders["n3"] = lambda op: refuse(op) if op.start else JournalReply(COMPLETE)
    node.run()
    assert (node.replay.freed_count, node.replay.aside_count) == (is_freed, not is_freed)


def test_the_history_has_the_stored_facts(node):
    node.view.identity.standing.served_at_ms = 1
    node.view.identity.node_state.is_refilling = True
    history = node.view.readiness.history
    assert history.may_have_undone(make_round(PURGED))
    assert history.is_recovering
