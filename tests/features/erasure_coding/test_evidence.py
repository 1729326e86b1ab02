"""Fragments are freed on evidence of a delete or with consent, and never for a missing record."""

from functools import partial
from unittest.mock import ANY, AsyncMock, Mock

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.api.erasure_coding import OrphanEntry
from dynamo.errors import PeerProtocolError
from dynamo.features.erasure_coding import evidence, garbage_collection, messages, orphans
from dynamo.features.erasure_coding.checkpoint import CHECKPOINT
from dynamo.features.erasure_coding.rules.evidence import ContentState, combine_states
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.model.formats.versions import make_version_id, record_key
from dynamo.kernel.model.record import EMPTY, Record, Version
from dynamo.kernel.replica.tombstone_responder import ring_id
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import fragment_rows, record_rows, set_aside, superseded_contents
from tests.features.erasure_coding.cluster import CodedCluster, content
from tests.features.erasure_coding.test_full_cluster import begin_removal
from tests.support.set_aside import remove_all
from tests.support.surveys import survey

BODY = content(500)
CONTEXTS = st.dictionaries(st.sampled_from("ab"), st.integers(1, 2))


class OneFile(CodedCluster):
    """Has the encoded file "k"."""

    def __init__(self, size: int = 3) -> None:
        super().__init__(size, "2+1")
        self.store(body=BODY)
        self.leader, self.second, self.third, *_ = self.ranking("k")
        node = self.nodes[self.leader]
        self.record = node.owned("k")
        self.bucket_id = node.buckets.get("b").bucket_id
        self.content = (self.bucket_id, b"k", content_id(self.record.versions[0].chunks))
        self.prefix = fragment_rows.row_key_prefix(*self.content)
        self.freeing = node.erasure_coding.freeing

    def commit(self, name, job):
        return self.wait(self.nodes[name].records.submit(job, frees_space=True))

    def ask(self, name, op):
        return self.wait(self.nodes[name].local.call(op))

    def lose_records(self) -> None:
        for name in self.names:
            self.commit(name, partial(remove_all, record_rows.delete_record))

    def return_record(self, name: str) -> None:
        self.wait(self.nodes[name].records.merge(self.bucket_id, b"k", self.record))

    def remove(self) -> None:
        self.delete(self.leader, "k")
        self.pass_time(1)

    def collect(self) -> int:
        """Run the garbage collection, and return the number of members with a fragment."""
        self.pass_time(1)
        self.work("freeing")
        return len(self.placed())

    def list_orphans(self, after: str = ""):
        return self.ask(self.leader, messages.ListOrphans(after)).entries

    def discard(self, entries) -> tuple[bool, ...]:
        return self.ask(self.leader, messages.DiscardOrphans(tuple(e.id for e in entries))).yes

    def read_evidence(self, name: str):
        return superseded_contents.read_evidence(self.nodes[name].engine.view(), self.prefix)

    def fill_stores(self) -> None:
        for node in self.up:
            node.engine.free_space = lambda: -1


def with_an_orphan(size: int = 3) -> OneFile:
    cluster = OneFile(size)
    cluster.lose_records()
    assert cluster.collect() == 3
    return cluster


@given(st.lists(st.tuples(CONTEXTS, st.none() | CONTEXTS), max_size=3))
def test_a_content_is_deleted_if_some_member_has_evidence_for_each_dot(members):
    contexts = [context for _, context in members if context is not None]
    is_covered = all(
        any(context.get(actor, 0) >= counter for context in contexts)
        for dots, _ in members
        for actor, counter in dots.items()
    )
    states = [ContentState(dots=dots, evidence=context) for dots, context in members]
    assert combine_states(states).is_deleted == (bool(contexts) and is_covered)


def test_the_holders_of_an_orphan_stay_known_if_its_leader_restarts_without_one_of_them():
    cluster = with_an_orphan()
    shards = cluster.freeing.orphans.list_shards()
    ((shard_set,),) = shards[cluster.bucket_id]
    placed = sorted((index, name) for name, ((_, index),) in cluster.placed().items())
    assert (shard_set.needed, sorted(shard_set.holders)) == (2, placed)
    cluster.cut(cluster.third)
    cluster.restart(cluster.leader)
    assert survey(cluster, cluster.second).reports[cluster.leader].orphans == shards


@pytest.mark.parametrize("has_record", [False, True])
def test_an_orphan_protects_no_holder_once_it_is_resolved(has_record):
    cluster = with_an_orphan()
    if has_record:
        cluster.return_record(cluster.leader)
    else:
        cluster.discard(cluster.list_orphans())
    cluster.pass_time(garbage_collection.REVIEW_INTERVAL_S)
    cluster.collect()
    cluster.cut(cluster.third)
    assert cluster.freeing.orphans.list_shards() == {}


def test_the_evidence_of_one_member_frees_an_overwritten_file_after_crashes():
    cluster = OneFile()
    cluster.put(cluster.leader, "k", b"small")
    cluster.pass_time(1)
    cluster.forget_evidence(cluster.leader, cluster.second)
    for name in cluster.names:
        cluster.restart(name)
    cluster.work()
    assert not cluster.stored_bytes()
    assert cluster.read_evidence(cluster.second) == cluster.record.context


@pytest.mark.parametrize("was_purged", [False, True])
def test_an_earlier_delete_does_not_free_equal_content_whose_records_are_missing(was_purged):
    cluster = OneFile()
    cluster.remove()
    if was_purged:
        assert cluster.collect() == 0
    cluster.store(body=BODY)
    cluster.lose_records()
    assert (cluster.collect(), len(cluster.list_orphans())) == (3, 1)


def test_full_stores_keep_the_evidence_and_free_the_fragments():
    cluster = OneFile()
    cluster.fill_stores()
    cluster.remove()
    assert cluster.collect() == 0
    assert cluster.ask("n1", messages.BucketsFreed((cluster.bucket_id,))).yes == (False,)


def test_a_fragment_that_is_committed_after_the_purge_is_freed():
    cluster = OneFile()
    (fragment,) = cluster.fragments(cluster.third)
    cluster.remove()
    assert cluster.collect() == 0
    row = fragment_rows.row_key(*cluster.content, fragment.k, fragment.index)
    cluster.commit(cluster.third, partial(fragment_rows.put_fragment, row=row, fragment=fragment))
    assert cluster.ask(cluster.leader, messages.NameFragments((cluster.content,))).yes == (False,)
    assert (cluster.collect(), cluster.freeing.progress()) == (0, (2, 0))


def test_a_set_aside_file_keeps_its_fragments_despite_evidence():
    cluster = OneFile()
    cluster.commit(cluster.third, partial(remove_all, set_aside.set_aside))
    cluster.remove()
    assert (cluster.collect(), cluster.list_orphans(), cluster.freeing.candidates) == (3, (), {})
    cluster.forget_evidence(*cluster.names)
    cluster.freeing.set_aside.release(cluster.commit(cluster.third, set_aside.discard_rows))
    assert cluster.collect() == 0


def test_an_orphan_is_reported_with_its_size_and_freed_on_consent():
    cluster = with_an_orphan()
    (entry,) = cluster.list_orphans()
    assert entry == OrphanEntry(entry.id, "b", "k", None, cluster.stored_bytes())
    assert (len(entry.id), cluster.freeing.orphans.list_sizes()) == (32, [entry.size])
    assert (cluster.list_orphans(entry.id), cluster.freeing.candidates) == ((), {})
    assert (cluster.discard([entry]), cluster.list_orphans()) == ((True,), ())
    assert cluster.run(cluster.freeing.step())
    assert (cluster.placed(), list(cluster.freeing.orphans)) == ({}, [])


def test_consent_lapses_when_a_record_turns_up():
    cluster = with_an_orphan()
    cluster.discard(cluster.list_orphans())
    cluster.return_record(cluster.third)
    assert (cluster.collect(), cluster.list_orphans()) == (3, ())
    cluster.lose_records()
    assert (cluster.collect(), len(cluster.list_orphans())) == (3, 1)


def test_consent_does_not_cover_a_later_upload():
    cluster = with_an_orphan()
    entries = cluster.list_orphans()
    cluster.discard(entries)
    cluster.put(cluster.second, "k", BODY)
    cluster.work("coding")
    cluster.lose_records()
    assert (cluster.collect(), cluster.discard(entries)) == (3, ())


@pytest.mark.parametrize(("news", "holders"), [("record", 3), ("evidence", 0)])
def test_an_orphan_ends_without_an_operator_when_a_member_learns_more(news, holders):
    cluster = with_an_orphan()
    if news == "record":
        cluster.return_record(cluster.leader)
    else:
        cluster.commit(
            cluster.third, lambda txn, _: evidence.adopt_evidence(txn, [cluster.content])
        )
    assert (cluster.collect(), cluster.list_orphans()) == (holders, ())


def test_the_list_of_orphans_is_bounded_and_names_versions(monkeypatch):
    monkeypatch.setattr(orphans, "QUEUE_MAX", 2)
    cluster = OneFile()
    version_id = make_version_id(1, 0)
    key = b"\xff" + record_key("k", version_id).encode()
    contents = [(cluster.bucket_id, key, b"%d" % number) for number in range(4)]
    for fragments, each in enumerate(contents):
        cluster.freeing.orphans.update(each, ContentState(fragments=((2, 0),) * fragments))
    assert cluster.freeing.orphans.list_stalest(1) == [contents[1]]
    assert [(e.key, e.version_id) for e in cluster.list_orphans()] == [("\ufffdk", version_id)] * 2


@pytest.mark.long
def test_a_leaving_member_hands_over_an_orphan_with_its_dots():
    cluster = with_an_orphan(4)
    staying = cluster.ranking("k")[1:]
    cluster.change(*staying)
    cluster.work()
    assert not cluster.nodes[cluster.leader].erasure_coding.rebalance.stay_reason()
    dots = [dict(fragment.dots) for name in staying for fragment in cluster.fragments(name)]
    assert dots == [cluster.record.context] * 3


@pytest.mark.parametrize("is_readable", [False, True])
def test_only_a_leaving_member_drops_its_fragment_and_only_of_an_unreadable_orphan(is_readable):
    cluster = OneFile()
    lost = [cluster.second] if is_readable else [cluster.second, cluster.leader]
    for name in lost:
        rows = list(cluster.nodes[name].engine.view().keys(fragment_rows.FRAGMENTS, b""))
        cluster.commit(name, partial(fragment_rows.delete_fragments, rows))
    row = fragment_rows.row_key(*cluster.content, 9, 8)
    stray = Fragment(b"k", (b"a", b"b"), 9, 8)
    cluster.commit(cluster.second, partial(fragment_rows.put_fragment, row=row, fragment=stray))
    cluster.lose_records()
    cluster.change(cluster.leader, cluster.second)
    assert cluster.collect() == (3 if is_readable else 1)
    assert cluster.fragments(cluster.second) == [stray]


def test_another_content_of_the_key_has_its_own_state():
    cluster = OneFile()
    other = (cluster.bucket_id, b"k", bytes(16))
    row = fragment_rows.row_key(*other, 4, 3)
    empty_fragment = Fragment(b"k", (b"a", b"b"), 4, 3)
    cluster.commit("n1", partial(fragment_rows.put_fragment, row=row, fragment=empty_fragment))
    assert cluster.run(cluster.freeing.survey.collect([other])) == {
        other: ContentState(fragments=((4, 3),), holders=(ANY,))
    }


def test_a_record_that_only_leaves_a_member_is_no_evidence():
    version = Version("a", 1, 1, b"", 2, "", chunk_size=1, chunks=(b"x", b"y"))
    dropped = evidence.list_dropped_contents(b"b", b"k", Record({"a": 1}, (version,)), EMPTY)
    assert list(dropped.values()) == [False]


def test_an_incomplete_reply_is_an_error():
    cluster = OneFile()
    handlers = cluster.nodes[cluster.third].local.handlers
    handlers[messages.ReadContentStates] = lambda _: messages.ContentStatesReply(())
    with pytest.raises(PeerProtocolError, match=f"{cluster.third}.*about fragments"):
        cluster.run(cluster.freeing.survey.collect([cluster.content]))


def test_old_evidence_expires_unless_its_fragment_is_still_here(monkeypatch):
    monkeypatch.setattr(superseded_contents, "ENTRIES_MAX", 3)
    cluster = OneFile()

    def job(txn, _):
        def add(*prefixes):
            for prefix in prefixes:
                superseded_contents.add_evidence(txn, prefix, {"a": 1})
            return superseded_contents.list_prefixes(txn)

        assert add(b"1", b"2", b"1", b"3") == [b"1", b"2", b"3"]
        assert next(txn.keys("superseded", b"q")) == b"q" + (2).to_bytes(8)
        superseded_contents.delete_corrupt_row(b"n", txn, None)
        assert txn.get("superseded", b"n") is None
        assert add(b"4") == [b"1", b"3", b"4"]
        txn.put("superseded", next(txn.keys("superseded", b"q")), b"corrupt")
        superseded_contents.withdraw_evidence(txn, b"1")
        superseded_contents.add_evidence(txn, cluster.prefix, {"b": 1})
        add(cluster.prefix, *(b"%d" % number for number in range(20)))
        assert len(list(txn.keys("superseded", b""))) <= 9

    cluster.commit("n1", job)
    assert cluster.read_evidence("n1") == {"a": 1, "b": 1}


def test_a_replayed_delete_is_evidence_for_what_may_have_fragments():
    cluster = OneFile()
    (coded,) = cluster.record.versions
    plain = msgspec.structs.replace(coded, coded=False)

    def replay(key, version, *survivors):
        old = msgspec.structs.replace(cluster.record, versions=(version,))

        def job(txn, _):
            superseded_contents.record_deleted(txn, cluster.bucket_id, key, old, survivors)
            return len(superseded_contents.list_prefixes(txn))

        return cluster.commit("n1", job)

    assert (replay(b"k", coded, plain), replay(b"other", plain)) == (0, 0)
    assert (replay(b"k", plain), replay(b"other", coded)) == (1, 2)
    assert cluster.read_evidence("n1") == cluster.record.context


def begin_round(cluster: OneFile, name: str, contents) -> None:
    ring = ring_id(cluster.nodes[name].view)
    cluster.ask(name, messages.FragmentCheck(cluster.leader, ring, 1, contents))


def test_a_purge_spares_a_key_that_was_written_since_the_check():
    cluster = OneFile()
    contents = (cluster.content,)
    begin_round(cluster, "n1", contents)
    assert cluster.content in cluster.nodes["n1"].erasure_coding.freeing.reminders
    cluster.return_record("n1")
    assert cluster.ask("n1", messages.FragmentPurge(cluster.leader, 1, contents)).yes == (False,)
    assert (len(cluster.placed()), cluster.read_evidence("n1")) == (3, None)


def test_a_purge_that_a_holder_cuts_short_is_repeated(monkeypatch):
    monkeypatch.setattr(garbage_collection, "BATCH_CHUNKS_MAX", 1)
    monkeypatch.setattr(garbage_collection, "BATCH", 3)
    cluster = CodedCluster(3, "2+1")
    for seed in "abcd":
        cluster.put("n1", "k", content(200, seed), context={})
    cluster.work("coding")
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    freeing = cluster.nodes[cluster.ranking("k")[0]].erasure_coding.freeing
    *_, third, fourth = freeing.candidates
    assert cluster.run(freeing.step())
    assert (list(freeing.candidates), len(cluster.fragments("n1"))) == ([fourth, third], 2)
    assert cluster.run(freeing.step())
    assert cluster.placed() == {}


def test_no_orphan_is_reported_while_a_member_that_may_have_the_record_is_down():
    cluster = OneFile()
    cluster.lose_records()
    cluster.cut(cluster.third)
    assert cluster.collect() == 3
    assert f"{cluster.third} must be up" in cluster.freeing.failure_reason()
    begin_removal(cluster, cluster.third)
    cluster.run(cluster.freeing.step())
    assert "removal must end" in cluster.freeing.wait_reason()
    assert cluster.list_orphans() == ()


@pytest.mark.parametrize("obstacle", ["", "no leaver", "no orphan", "readable", "removal"])
def test_leavers_are_released_only_by_a_round_of_all_who_may_have_the_record(obstacle):
    cluster = with_an_orphan(4)
    freeing = cluster.freeing
    members = list(cluster.ranking("k"))
    state = ContentState(fragments=((2, 0), (2, 1))[: 1 + (obstacle == "readable")])
    if obstacle == "no orphan":
        freeing.orphans.remove(cluster.content)
    if obstacle == "removal":
        cluster.change(*members[:2], removed=members.pop())
    elif obstacle != "no leaver":
        cluster.change(*members[:2])
    freeing.rounds = Mock(run=AsyncMock())
    cluster.run(freeing.release_leavers(members, {cluster.content: state}))
    assert freeing.rounds.run.await_count == (not obstacle)


# Purged buckets.


def purge_bucket(cluster: OneFile) -> None:
    cluster.run(cluster.nodes["n1"].coordinator.delete_bucket("b", purge=True))
    for node in cluster.up:
        while cluster.run(node.background.bucket_cleanup.step()):
            pass


def test_the_sweep_of_a_purged_bucket_spares_a_set_aside_file_until_it_is_discarded():
    cluster = OneFile()
    cluster.commit(cluster.third, partial(remove_all, set_aside.set_aside))
    purge_bucket(cluster)
    sweep = cluster.freeing.purge_deleted_buckets
    assert [cluster.run(sweep()) for _ in range(4)] == [True, True, True, False]
    cluster.commit(cluster.third, set_aside.discard_rows)
    assert (cluster.run(sweep()), len(cluster.placed())) == (False, 3)
    cluster.pass_time(garbage_collection.SWEEP_INTERVAL_S)
    assert [cluster.run(sweep()) for _ in range(2)] == [True, False]
    assert cluster.fragments(cluster.leader) == []
    assert not cluster.freeing.plans.watched_buckets
    assert not cluster.freeing.drained_buckets


def test_each_step_of_a_sweep_needs_all_members_but_no_free_space():
    cluster = OneFile()
    purge_bucket(cluster)
    cluster.fill_stores()
    for holder_count in (3, 2):
        cluster.cut(cluster.third)
        assert not cluster.run(cluster.freeing.purge_deleted_buckets())
        cluster.heal(cluster.third)
        assert cluster.run(cluster.freeing.purge_deleted_buckets())
        assert len(cluster.placed()) == holder_count


def test_a_sweep_skips_no_row_and_keeps_the_progress_of_other_buckets():
    cluster = OneFile()
    freeing = cluster.freeing
    (row,) = cluster.nodes[cluster.leader].engine.view().keys(fragment_rows.FRAGMENTS, b"")
    purge_bucket(cluster)
    freeing.drained_buckets[b"other"] = garbage_collection.BucketSweep()
    assert cluster.run(freeing.purge_deleted_buckets())
    sweep = freeing.drained_buckets.pop(cluster.bucket_id)
    for start in (row + b"\0", b""):
        sweep.due_at = freeing.rounds.clock.seconds()
        assert cluster.run(freeing.sweep_bucket(cluster.bucket_id, sweep))
        assert sweep.start == start
    assert not cluster.run(freeing.purge_deleted_buckets())
    assert list(freeing.drained_buckets) == [b"other"]


def test_a_reply_without_a_vote_frees_no_bucket():
    cluster = OneFile()
    purge_bucket(cluster)
    handlers = cluster.nodes[cluster.third].local.handlers
    handlers[messages.BucketsFreed] = lambda _: messages.YesReply(())
    assert not cluster.run(cluster.freeing.purge_deleted_buckets())


def test_a_page_of_a_sweep_is_bounded_by_rows_and_chunks(monkeypatch):
    cluster = OneFile()
    rows = [fragment_rows.row_key(b"other id".ljust(16), b"k", bytes(16), 9, i) for i in range(7)]
    for row in rows:
        fragment = Fragment(b"k", (b"a",), 9, 0)
        cluster.commit("n1", partial(fragment_rows.put_fragment, row=row, fragment=fragment))
    cluster.commit("n1", lambda txn, _: txn.put(fragment_rows.FRAGMENTS, rows[1], b"corrupt"))
    bucket_id = b"other id".ljust(16)
    read = partial(garbage_collection.read_contents, cluster.nodes["n1"].engine.view(), bucket_id)
    monkeypatch.setattr(garbage_collection, "BATCH", 2)
    assert list(read(rows[2])) == rows[2:6]
    monkeypatch.setattr(garbage_collection, "BATCH_CHUNKS_MAX", 1)
    file = (bucket_id, b"k", bytes(16))
    assert read(b"") == {rows[0]: file, rows[1]: None, rows[2]: file}


def test_a_purge_is_evidence_on_a_holder_unless_it_is_only_for_leavers():
    cluster = OneFile(4)
    leaver, holder, outsider = cluster.ranking("k")[1:]
    contents = (cluster.content,)
    purge = partial(messages.FragmentPurge, cluster.leader, 1, contents)
    for name in (leaver, holder, outsider):
        begin_round(cluster, name, contents)
    assert cluster.ask(leaver, purge(is_for_leavers=True)).yes == (False,)
    cluster.change(cluster.leader, holder, outsider)
    assert cluster.ask(leaver, purge(is_for_leavers=True)).yes == (True,)
    assert (cluster.fragments(leaver), cluster.read_evidence(leaver)) == ([], None)
    assert [cluster.ask(name, purge()).yes for name in (holder, outsider)] == [(True,)] * 2
    assert cluster.read_evidence(holder) == cluster.record.context
    assert cluster.read_evidence(outsider) is None


# Stores of releases before 0.9.0.


def remove_dots(cluster: OneFile, name: str) -> None:
    (fragment,) = cluster.fragments(name)
    row = fragment_rows.row_key(*cluster.content, fragment.k, fragment.index)

    def job(txn, effects):
        fragment_rows.delete_fragment(txn, effects, row)
        fragment_rows.put_fragment(txn, effects, row, msgspec.structs.replace(fragment, dots=()))

    cluster.commit(name, job)
    assert [each.dots for each in cluster.fragments(name)] == [()]


def test_a_fragment_without_dots_gets_them_although_its_owners_have_finished_their_scans():
    cluster = OneFile()
    remove_dots(cluster, cluster.third)
    cluster.cut(cluster.leader)
    cluster.nodes[cluster.third].erasure_coding.rebalance.store_changed()
    cluster.work("rebalance", at=[cluster.third])
    cluster.heal(cluster.leader)
    cluster.work()
    (fragment,) = cluster.fragments(cluster.third)
    assert dict(fragment.dots) == cluster.record.context


def test_an_orphan_without_dots_stays_and_causes_one_request_per_scan():
    cluster = with_an_orphan()
    handler = Mock(return_value=messages.YesReply())
    cluster.nodes[cluster.leader].local.handlers[messages.FragmentsLost] = handler
    rebalance = cluster.nodes[cluster.third].erasure_coding.rebalance
    for name in cluster.names:
        remove_dots(cluster, name)
    (row,) = cluster.nodes[cluster.third].engine.view().keys(fragment_rows.FRAGMENTS, b"")
    for count in (1, 2):
        rebalance.store_changed()
        cluster.work("rebalance", at=[cluster.third])
        rebalance.schedule_repair(cluster.bucket_id, row)
        cluster.work("rebalance", at=[cluster.third])
        assert handler.call_count == count
    assert (cluster.collect(), len(cluster.list_orphans())) == (3, 1)


def test_the_checkpoint_of_0_8_adds_its_evidence_and_withdraws_what_may_be_stale():
    cluster = with_an_orphan()
    node = cluster.nodes[cluster.leader]
    cluster.run(node.erasure_coding.checkpoint.save())

    def rewrite(txn, _):
        state = msgspec.msgpack.decode(read_optional_fact(txn, CHECKPOINT))
        state["superseded"] = state.pop("orphans")
        write_fact(txn, CHECKPOINT, msgspec.msgpack.encode(state))
        for prefix in (b"purged", cluster.prefix):
            superseded_contents.add_evidence(txn, prefix, {"a": 1})

    cluster.commit(node.name, rewrite)
    node.erasure_coding.checkpoint.restore()
    assert superseded_contents.list_prefixes(node.engine.view()) == [cluster.prefix]
    assert cluster.read_evidence(node.name) == {"a": 1, **cluster.record.context}
    assert cluster.collect() == 0
