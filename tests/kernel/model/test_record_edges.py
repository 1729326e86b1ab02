"""Exact results of record operations. All replicas and releases must compute the same ones."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model.documents import Document, join_documents, make_documents
from dynamo.kernel.model.formats.merge_attributes import LOCKS, REMOVED, SETTLED
from dynamo.kernel.model.formats.metadata import AUTHOR_META
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import (
    CONTEXT_LONG,
    DECIDED,
    EMPTY,
    IDEMPOTENT_ID_BYTES,
    REFUSAL_BYTES,
    REPLACED_IF_DECIDED_MAX,
    REPLACED_MAX,
    RETRIED_MS,
    UNREADABLE,
    Record,
    Version,
    make_draft,
)

ONE, TWO, GONE = (letter * IDEMPOTENT_ID_BYTES for letter in (b"1", b"2", b"g"))
OLD = Version("a", 1, 10, ONE, 1, "old")
NEW = Version("b", 1, 20, TWO, 1, "new")
RETRY = replace(NEW, write=ONE)
BOTH = Record({"a": 1, "b": 1}, (OLD, NEW), {GONE: 5})
CHUNKED = replace(OLD, chunk_size=2, chunks=(b"x", b"y"), sizes=(1, 1))
TAG = Document("tags", 3, "x")
LOCK = Document(min(LOCKS), 4, "on")


def record_of(*versions):
    return Record({each.actor: each.counter for each in versions}, versions)


def test_the_newest_document_wins_in_either_order():
    older = make_documents({"tags": "y"})
    assert older == (Document("tags", 0, "y"),)
    assert join_documents([TAG], older) == join_documents(older, [TAG]) == (TAG,)


def test_drafts_have_no_dot_until_they_are_named():
    draft = make_draft(write=ONE, size=1, etag="old")
    assert draft == Version("", 0, 0, ONE, 1, "old")
    assert draft.with_dot("a", 1, 10) == OLD
    assert OLD.place == OLD.order[0] == (10, "old", 0)
    assert (OLD.is_readable, UNREADABLE.versions[0].is_readable) == (True, False)
    changed = replace(OLD, notes=(TAG,)).change(TWO, (LOCK,))
    assert changed == Version("", 0, 10, TWO, 1, "old", notes=join_documents([TAG, LOCK]))


def test_only_replicated_chunks_are_referenced_and_stripping_drops_their_list():
    record = replace(BOTH, versions=(CHUNKED, NEW))
    stripped = replace(OLD, chunk_size=2, stripped=True)
    assert record.strip() == replace(BOTH, versions=(stripped, NEW))
    assert record.version_of(ONE) == stripped
    assert record_of(replace(CHUNKED, coded=True), NEW).chunk_lists() == []
    assert CHUNKED.spans(0, 1) == [(0, 0, 1)]
    assert replace(CHUNKED, sizes=()).spans(1, 3) == [(0, 1, 2), (1, 0, 1)]


def test_a_removal_deletes_all_content_unless_it_has_missed_a_lock():
    locked = replace(CHUNKED, notes=join_documents([TAG, LOCK]), follows=(1, "", 2))
    removal = locked.removal(b"w", 30)
    seen = [Document(REMOVED, 30, ""), replace(LOCK, name=f"{REMOVED} {LOCK.name}")]
    notes = join_documents(locked.notes, seen)
    assert removal == Version(
        "", 0, 10, b"w", 0, "old", deleted=True, notes=notes, follows=(1, "", 2)
    )
    removed = record_of(removal.with_dot("b", 1, 30))
    later = replace(locked, actor="c", write=b"w", body=b"x", coded=True, stripped=True)
    assert removed.merge(record_of(later), latest=True).versions == (removal.with_dot("c", 1, 30),)
    relocked = replace(locked, notes=(replace(LOCK, stamp=5),))
    stripped = removed.merge(record_of(relocked), latest=True).strip()
    merged = stripped.merge(record_of(relocked), latest=True)
    assert [version.chunks for version in merged.siblings()] == [CHUNKED.chunks]


def test_siblings_hide_deletes_and_the_older_attempts_of_a_write():
    assert record_of(replace(OLD, deleted=True), NEW).siblings() == (NEW,)
    assert record_of(RETRY, replace(OLD, actor="c")).siblings() == (RETRY,)


def test_only_tombstones_and_long_contexts_with_unused_entries_are_purgeable():
    versions = [replace(OLD, actor=f"n{n}") for n in range(CONTEXT_LONG + 1)]
    full = replace(record_of(*versions), replaced={GONE: 5})
    long = replace(full, versions=full.versions[:1])
    short = replace(long, context=record_of(*versions[:-1]).context)
    assert [each.is_purgeable() for each in (long, short, full)] == [True, False, False]
    assert long.with_trimmed_context() == replace(long, context={"n0": 1})
    assert not long.is_tombstone()


def test_settling_only_adds_its_flag():
    delete = replace(OLD, deleted=True, notes=(TAG,))
    settled = replace(delete, notes=join_documents([TAG, Document(SETTLED, 0, "true")]))
    assert replace(BOTH, versions=(delete,)).as_settled() == replace(BOTH, versions=(settled,))


def test_the_timestamps_that_retries_depend_on():
    record = replace(BOTH, versions=(OLD, replace(NEW, write=b"random")))
    assert (record.newest_repeatable(), record.newest_stamp()) == (10, 20)
    assert (EMPTY.newest_repeatable(), EMPTY.newest_stamp()) == (0, 0)
    history = Record(replaced={GONE: 5, b"r" * REFUSAL_BYTES: 9})
    assert [history.may_have_forgotten(stamp, 1) for stamp in (4, 5)] == [True, False]


@pytest.mark.parametrize("options", [{}, {"author": "me"}])
def test_a_delete_keeps_the_history_and_never_lowers_the_context(options):
    history = {ONE: 10, TWO: 20, GONE: 5}
    record = replace(BOTH, context={"a": 1, "b": 1, "c": 9})
    assert record.put(None, actor="c", stamp=30) == Record(record.context, (), history)
    delete = Version(
        "c", 2, 30, b"", 0, "", meta={AUTHOR_META: "me"} if options else {}, deleted=True
    )
    deleted = record.put(None, actor="c", stamp=30, counter=2, latest=True, **options)
    assert deleted == Record(record.context, (delete,), history)


def test_only_attempts_with_a_key_and_the_same_context_are_duplicates():
    def tag(draft=OLD, **options):
        return EMPTY.put(draft, actor="a", stamp=1, **options).versions[0].twin

    assert tag() == tag() != tag(context={"b": 1})
    assert tag(latest=True) == tag(replace(OLD, write=b"random")) == b""


def test_versions_that_are_dropped_enter_the_history():
    rest = Record(BOTH.context, (NEW,), {ONE: 10, GONE: 5})
    assert BOTH.without({"a": 1}) == BOTH.newest() == rest
    assert BOTH.without({}, latest=True) == Record(BOTH.context, (), rest.replaced | {TWO: 20})
    assert record_of(replace(OLD, stamp=0)).without({"a": 1}).without({}).replaced == {ONE: 0}


def test_a_write_whose_retry_wins_does_not_count_as_superseded():
    attempts = record_of(OLD, RETRY)
    winner = Record(attempts.context, (RETRY,))
    assert attempts.newest() == record_of(OLD).merge(record_of(RETRY), latest=True) == winner
    loser = make_draft(write=b"random", size=0, etag="")
    assert attempts.put(loser, actor="c", stamp=1, latest=True).replaced == {}


def test_a_first_merge_is_normalized_too():
    second = replace(NEW, actor="a", counter=2)
    assert EMPTY.merge(record_of(OLD, second), latest=True).versions == (second,)
    assert list(EMPTY.merge(Record({"b": 1, "a": 1})).context) == ["a", "b"]
    assert BOTH.without({"unknown": 0}) == BOTH


def test_the_conflict_policy_decides_what_a_context_covers():
    newer, older = (Record(BOTH.context, (replace(v, write=b"w"),)) for v in (NEW, OLD))
    assert newer.covers(older, latest=True)
    assert not newer.covers(older)
    assert Record(BOTH.context).merge(newer, latest=True).versions == ()


@pytest.mark.parametrize(
    ("follows", "history", "stamp", "winner"),
    [
        ((10, "old", 1), {TWO: 20}, 20, "old"),
        ((10, "old", 1), {TWO: 19}, 20, "new"),
        ((0, "old", 1), {}, 1, "new"),
        (None, {TWO: 20}, 20, "new"),
    ],
)
def test_a_conditional_write_wins_over_an_attempt_that_it_has_dropped(
    follows, history, stamp, winner
):
    decided = Record({"a": 1, DECIDED: 1}, (replace(OLD, follows=follows),), history)
    merged = decided.merge(record_of(replace(NEW, stamp=stamp)), latest=True)
    assert [version.etag for version in merged.versions] == [winner]


@pytest.mark.parametrize(
    ("actor", "limit"), [("a", REPLACED_MAX), (DECIDED, REPLACED_IF_DECIDED_MAX)]
)
def test_the_history_forgets_the_oldest_write_and_breaks_ties_by_id(actor, limit):
    newest = 1 + (RETRIED_MS << LOGICAL_BITS)
    kept = {b"%016d" % number: newest for number in range(limit - 1)} | {TWO: 1}
    assert Record({actor: 1}, (), kept | {ONE: 1}).without({}).replaced == kept
