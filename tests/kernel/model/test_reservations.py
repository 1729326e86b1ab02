"""Reserved dots: none is given out twice, and none claims a version that its write has not seen."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import Overloaded
from dynamo.kernel.model import reservations
from dynamo.kernel.model.record import (
    EMPTY,
    IDEMPOTENT_ID_BYTES,
    Context,
    Record,
    Version,
    join_contexts,
    make_draft,
)
from dynamo.kernel.model.reservations import SLOTS_MAX, Reservations
from tests.support.examples import examples

PLACE = (b"bucket", b"key")
ACTOR_EPOCH = "n1~1~1"
N = st.integers(0, 30)


def draft(write: bytes) -> Version:
    return make_draft(write=write, size=1, etag="", body=b"x")


def take(
    book: Reservations, write: bytes, held: Record = EMPTY, seen: Context | None = None
) -> tuple[str, int]:
    return book.reserve(PLACE, write, held, seen, actor_epoch=ACTOR_EPOCH)


def publish(
    held: Record, write: bytes, dot: tuple[str, int], seen: Context, rest: Record = EMPTY
) -> Record:
    """Return the record after a version has arrived.

    `rest` is what the node that reserved the dot held at that time, without what the write
    replaces.
    """
    return held.merge(
        rest.put(draft(write), actor=dot[0], counter=dot[1], stamp=dot[1], context=seen)
    )


def test_a_retried_request_gets_the_same_dot() -> None:
    book = Reservations()
    assert take(book, b"1", seen={}) == take(book, b"1", seen={}) == (f"{ACTOR_EPOCH}~2", 1)
    assert len(book) == 1


def test_concurrent_writes_get_dots_of_different_actors() -> None:
    book = Reservations()
    assert take(book, b"1", seen={}) == (f"{ACTOR_EPOCH}~2", 1)
    assert take(book, b"2", seen={}) == (f"{ACTOR_EPOCH}~3", 1)


def test_a_write_without_context_may_claim_open_dots() -> None:
    book = Reservations()
    take(book, b"1")
    assert book.claims(PLACE, b"") == {f"{ACTOR_EPOCH}~2": 1}
    assert take(book, b"2") == (f"{ACTOR_EPOCH}~2", 2)


def test_a_dot_is_closed_when_its_version_arrives() -> None:
    book = Reservations()
    dot = take(book, b"1", seen={})
    held = publish(EMPTY, b"1", dot, {})
    book.release_arrived(PLACE, held)
    assert (len(book), book.claims(PLACE, b"")) == (0, {})
    assert take(book, b"2", held, held.context) == (f"{ACTOR_EPOCH}~2", 2)


def test_a_dot_is_closed_when_its_write_arrives_with_another_dot() -> None:
    book = Reservations()
    take(book, b"1", seen={})
    book.release_arrived(PLACE, publish(EMPTY, b"1", ("n2~1~1~2", 4), {}))
    assert len(book) == 0


def test_too_many_concurrent_writes_to_one_file_are_rejected() -> None:
    book = Reservations()
    for number in range(SLOTS_MAX - 1):
        take(book, b"%d" % number, seen={})
    with pytest.raises(Overloaded):
        take(book, b"one more", seen={})
    assert take(book, b"blind")[0] == f"{ACTOR_EPOCH}~2"


def test_the_number_of_open_dots_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservations, "OPEN_MAX", 2)
    book = Reservations()
    take(book, b"1")
    take(book, b"2")
    with pytest.raises(Overloaded):
        take(book, b"3")


def test_a_new_actor_epoch_forgets_the_dots_of_the_last_one() -> None:
    book = Reservations()
    take(book, b"1")
    book.reserve(PLACE, b"2", EMPTY, None, actor_epoch="n1~1~2")
    book.drop_past_epochs(current_epoch="n1~1~2")
    assert book.claims(PLACE, b"") == {"n1~1~2~2": 1}


@pytest.mark.slow
@settings(max_examples=examples(300), deadline=None)
@given(st.lists(st.tuples(st.sampled_from("ask see blind late read"), st.integers(0, 30))))
def test_a_write_replaces_only_versions_that_it_has_seen(steps: list[tuple[str, int]]) -> None:
    """Writes reserve dots and are published in any order. Some are never published.

    A published version stays until a write is published that had seen it, or that had no context.
    """
    book, held = Reservations(), EMPTY
    context: Context = {}
    waiting: list[tuple[bytes, tuple[str, int], dict[str, int], Record]] = []
    dots: set[tuple[str, int]] = set()
    replaced: Context = {}
    published: dict[bytes, tuple[str, int]] = {}
    for number, (step, at) in enumerate(steps):
        write = b"%d" % number
        if step == "r":
            context = held.context
        elif step in "sb" and len(waiting) < SLOTS_MAX - 1:
            seen = None if step == "b" else context
            claimed = dict(book.claims(PLACE, write))
            dot = take(book, write, held, seen)
            assert dot not in dots
            dots.add(dot)
            if seen is None:
                seen = join_contexts(claimed, held.context)
            waiting.append((write, dot, dict(seen), held.without(seen)))
        elif waiting:
            write, dot, seen, rest = waiting.pop(at % len(waiting))
            held = publish(held, write, dot, seen, rest)
            book.release_arrived(PLACE, held)
            replaced = join_contexts(replaced, seen)
            published[write] = dot
            there = {version.write for version in held.versions}
            for other, (actor, counter) in published.items():
                assert (other in there) == (counter > replaced.get(actor, 0))


def retried(number: int) -> bytes:
    """Return the id of a write that its client may repeat."""
    return b"%0*d" % (IDEMPOTENT_ID_BYTES, number)


def test_each_attempt_of_a_retried_write_gets_a_dot_of_its_own() -> None:
    """The versions of two tries have different stamps, so they must not share a dot."""
    book = Reservations()
    assert take(book, retried(1)) == (f"{ACTOR_EPOCH}~2", 1)
    assert take(book, retried(1)) == (f"{ACTOR_EPOCH}~3", 1)
    assert book.claims(PLACE, retried(1)) == {}
    assert book.claims(PLACE, b"other") == {f"{ACTOR_EPOCH}~2": 1, f"{ACTOR_EPOCH}~3": 1}


def test_the_dot_of_a_retried_write_stays_open_until_its_own_version_arrives() -> None:
    """Another try of the write may still publish its version, so nobody else may have the dot."""
    book = Reservations()
    take(book, retried(1), seen={})
    held = publish(EMPTY, retried(1), ("n2~1~1~2", 4), {})
    book.release_arrived(PLACE, held)
    assert take(book, b"other", held, held.context) == (f"{ACTOR_EPOCH}~3", 1)


Step = tuple[str, int]


@pytest.mark.slow
@settings(max_examples=examples(300), deadline=None)
@given(st.lists(st.tuples(st.sampled_from(["see", "blind", "again", "own", "late", "read"]), N)))
def test_no_attempt_of_a_write_deletes_another_one(steps: list[Step]) -> None:
    """A write that was published once disappears only if a later one has replaced it.

    Clients repeat their writes, also at the owner itself, and any try may arrive last.
    """
    book, held, context = Reservations(), EMPTY, {}
    seen_by: dict[bytes, Context | None] = {}
    waiting: list[tuple[bytes, Record]] = []
    published: set[bytes] = set()
    before: dict[bytes, set[bytes]] = {}
    """The writes that each write may have replaced."""
    for number, (step, at) in enumerate(steps):
        if step == "read":
            context = held.context
        elif step == "late" and waiting:
            write, record = waiting.pop(at % len(waiting))
            held = held.merge(record)
            book.release_arrived(PLACE, held)
            published.add(write)
        elif step != "late" and len(waiting) < SLOTS_MAX - 1:
            write = retried(number)
            if step in ("again", "own") and seen_by:
                write = list(seen_by)[at % len(seen_by)]
            seen = seen_by.setdefault(write, context if step == "see" else None)
            if held.has_write(write):
                continue
            before.setdefault(write, set()).update(seen_by)
            claims = book.claims(PLACE, write)
            covered = join_contexts(claims, held.context) if seen is None else seen
            rest = held.without(covered)
            dot = ("n1", 0) if step == "own" else take(book, write, held, seen)
            record = rest.put(
                draft(write), actor=dot[0], counter=dot[1], stamp=number, context=covered
            )
            if step == "own":
                held = held.merge(record)
                published.add(write)
            else:
                waiting.append((write, record))
        there = {version.write for version in held.versions}
        for write in published - there:
            assert any(write in before[other] - {other} for other in published)
