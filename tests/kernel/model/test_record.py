"""Records, compared with an oracle that keeps whole histories, and the laws of their merge."""

import itertools
from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import EMPTY, REPLACED_MAX, RETRIED_MS, Record, Version, make_draft
from dynamo.kernel.storage.row_codec import Codec
from tests.support.examples import examples

REPLICAS = ("a", "b", "c")
RECORD = Codec(Record)


def draft(number: int, body: bytes = b"") -> Version:
    return make_draft(write=b"w%d" % number, size=len(body), etag=str(number), body=body)


def keyed(number: int) -> bytes:
    """Return the id of a write with a retry key."""
    return b"w%015d" % number


def remembered(record: Record) -> dict[bytes, int]:
    """Return the replaced writes without the marks."""
    return {write: stamp for write, stamp in record.replaced.items() if len(write) == len(keyed(0))}


@dataclass
class History:
    """The writes that a replica knows, as the oracle sees them."""

    known: frozenset[bytes] = frozenset()
    gone: frozenset[bytes] = frozenset()
    """Writes that were replaced or deleted."""

    def alive(self) -> set[bytes]:
        return set(self.known - self.gone)

    def joined(self, other: History) -> History:
        return History(self.known | other.known, self.gone | other.gone)


@dataclass
class World:
    """Several replicas of one key, each with its record and the oracle's history."""

    latest: bool = False
    records: dict[str, Record] = field(default_factory=lambda: dict.fromkeys(REPLICAS, EMPTY))
    histories: dict[str, History] = field(
        default_factory=lambda: dict.fromkeys(REPLICAS, History())
    )
    tokens: list[tuple[dict[str, int], History]] = field(default_factory=list)
    floors: dict[str, int] = field(default_factory=dict)
    hands: dict[str, int] = field(default_factory=lambda: dict.fromkeys(REPLICAS, 1))
    dots: set[tuple[str, int]] = field(default_factory=set)
    stamps: dict[bytes, tuple[int, str, int]] = field(default_factory=dict)
    numbers: Any = field(default_factory=lambda: itertools.count(1))

    def put(self, at: str, token: int | None, stamp: int, *, delete: bool = False) -> None:
        """Write with the context of an earlier read, which `token` selects.

        None means no context. -1 means an empty context, as for a write that creates the file.
        """
        old, history = self.records[at], self.histories[at]
        context: dict[str, int] | None
        if token is None:
            context, seen = None, history
        elif token < 0 or not self.tokens:
            context, seen = {}, History()
        else:
            context, seen = self.tokens[token % len(self.tokens)]
        number = next(self.numbers)
        stamp = max([stamp, *(v.stamp + 1 for v in old.versions)])
        actor = f"{at}~{self.hands[at]}"
        new = old.put(
            None if delete else draft(number),
            actor=actor,
            min_counter=self.floors.get(actor, 0),
            stamp=stamp,
            context=context,
            latest=self.latest,
        )
        made = {(v.actor, v.counter) for v in new.versions} - {
            (v.actor, v.counter) for v in old.versions
        }
        assert not made & self.dots, "a dot was given out twice"
        self.dots |= made
        self.records[at] = new
        known = history.known | seen.known
        if not delete:
            known |= {b"w%d" % number}
        self.histories[at] = History(known, history.gone | seen.known)

    def merge(self, at: str, other: str) -> None:
        self.records[at] = self.records[at].merge(self.records[other], latest=self.latest)
        self.histories[at] = self.histories[at].joined(self.histories[other])

    def read(self, at: str) -> None:
        """Let a client read here and keep the context."""
        self.tokens.append((dict(self.records[at].context), self.histories[at]))

    def lose(self, at: str) -> None:
        """Remove the record from this replica's disk. The replica uses another actor from then
        on."""
        self.hands[at] += 1
        self.records[at], self.histories[at] = EMPTY, History()

    def check(self) -> None:
        for at in REPLICAS:
            held = {v.write for v in self.records[at].versions}
            assert held == self.histories[at].alive()


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["put", "put", "delete", "merge", "merge", "read", "lose"]),
        st.sampled_from(REPLICAS),
        st.sampled_from(REPLICAS),
        st.one_of(st.none(), st.integers(-1, 5)),
        st.integers(0, 5),
    ),
    max_size=30,
)


def play(world: World, steps: list[Any], *, lossy: bool) -> None:
    for kind, at, other, token, stamp in steps:
        if kind in ("put", "delete"):
            world.put(at, token, stamp, delete=kind == "delete")
        elif kind == "merge":
            world.merge(at, other)
        elif kind == "read":
            world.read(at)
        elif lossy:
            world.lose(at)


@pytest.mark.slow
@settings(max_examples=examples(500))
@given(STEPS)
def test_a_version_stays_until_a_client_read_and_replaced_it(steps: list[Any]) -> None:
    """This also holds if records leave a disk and come back from other replicas."""
    world = World()
    for step in steps:
        play(world, [step], lossy=True)
        world.check()


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(STEPS, st.booleans())
def test_dots_are_never_reused(steps: list[Any], latest: bool) -> None:
    """A replica that loses a record must change its actor for this."""
    play(World(latest=latest), steps, lossy=True)


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(STEPS)
def test_replicas_agree_after_merging_in_any_order(steps: list[Any]) -> None:
    """Even the encoded bytes of their records are equal."""
    world = World()
    play(world, steps, lossy=False)
    ends = set()
    for order in itertools.permutations(REPLICAS):
        merged = EMPTY
        for at in order:
            merged = merged.merge(world.records[at])
        ends.add(RECORD.encode(merged))
    assert len(ends) == 1


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(STEPS, st.booleans())
def test_merging_is_associative_commutative_and_idempotent(steps: list[Any], latest: bool) -> None:
    """A merge also keeps everything that either context contains."""
    world = World(latest=latest)
    play(world, steps, lossy=False)
    a, b, c = (world.records[at] for at in REPLICAS)

    def join(x: Record, y: Record) -> Record:
        return x.merge(y, latest=latest)

    assert join(a, b) == join(b, a)
    assert join(join(a, b), c) == join(a, join(b, c))
    assert join(a, a) == a
    assert join(join(a, b), b) == join(a, b)
    assert all(join(a, b).context.get(k, 0) >= v for k, v in a.context.items())


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(STEPS)
def test_an_lww_bucket_keeps_only_the_version_with_the_highest_timestamp(steps: list[Any]) -> None:
    world = World(latest=True)
    best: dict[str, tuple[int, str, int]] = {}
    for kind, at, other, token, stamp in steps:
        play(world, [(kind, at, other, token, stamp)], lossy=False)
        if kind == "merge" and other in best:
            best[at] = max(best.get(at, best[other]), best[other])
        if kind in ("put", "delete"):
            best[at] = max(v.order for v in world.records[at].versions)
        held = [v.order for v in world.records[at].versions]
        assert held == ([best[at]] if at in best else [])


@given(STEPS, st.booleans())
def test_equal_records_have_equal_bytes(steps: list[Any], latest: bool) -> None:
    """The way in which a record came about does not change its encoding."""
    world = World(latest=latest)
    play(world, steps, lossy=False)
    for x, y in itertools.product(world.records.values(), repeat=2):
        one, other = x.merge(y, latest=latest), y.merge(x, latest=latest)
        assert RECORD.encode(one) == RECORD.encode(other)
        assert RECORD.decode(RECORD.encode(one)) == one


@given(STEPS, st.lists(st.booleans(), min_size=3, max_size=3), st.booleans())
def test_a_version_without_its_body_never_replaces_a_complete_one(
    steps: list[Any], stripped: list[bool], latest: bool
) -> None:
    """A merge in any order keeps the body if any of the records had it."""
    world = World(latest=latest)
    play(world, steps, lossy=False)
    given_bytes = {
        at: Record(r.context, tuple(with_body(v) for v in r.versions))
        for at, r in world.records.items()
    }
    mixed = [
        record.strip() if strip else record
        for record, strip in zip(given_bytes.values(), stripped, strict=True)
    ]
    whole = {v.id for r, s in zip(mixed, stripped, strict=True) if not s for v in r.versions}
    for order in itertools.permutations(mixed):
        merged = EMPTY
        for record in order:
            merged = merged.merge(record, latest=latest)
        for version in (v for v in merged.versions if not v.deleted):
            assert version.stripped is (version.id not in whole)
            assert version.body == (b"" if version.stripped else body_of(version))


def body_of(version: Version) -> bytes:
    return b"body of " + version.id.encode()


def with_body(version: Version) -> Version:
    if version.deleted:
        return version
    return Version(
        version.actor,
        version.counter,
        version.stamp,
        version.write,
        version.size,
        version.etag,
        body=body_of(version),
    )


def test_retry_at_the_same_replica_gets_no_second_dot() -> None:
    """The record does not change at all, even though the retry has the context of the first try."""
    first = EMPTY.put(draft(1), actor="a", stamp=1, context={})
    again = first.put(draft(1), actor="a", stamp=2, context={})
    assert again is first


def test_a_retry_at_another_replica_makes_no_sibling() -> None:
    """The write then has two dots, but clients see one version. The next write replaces both."""
    here = EMPTY.put(draft(1), actor="a", stamp=1, context={})
    there = EMPTY.put(draft(1), actor="b", stamp=2, context={})
    merged = here.merge(there)
    assert [v.id for v in merged.siblings()] == ["b.1"]
    after = merged.put(draft(2), actor="c", stamp=3, context=merged.context)
    assert [v.write for v in after.versions] == [b"w2"]


def test_a_delete_leaves_a_tombstone() -> None:
    """A tombstone has a context, but no version. So it also removes late copies of the deleted
    version."""
    before = EMPTY.put(draft(1), actor="a", stamp=1)
    after = before.put(None, actor="b", stamp=2)
    assert after.has_history()
    assert after.siblings() == ()
    assert before.merge(after) == after
    assert not EMPTY.has_history()


def test_a_concurrent_write_survives_a_delete() -> None:
    """The delete only removes versions that its client had seen."""
    one = EMPTY.put(draft(1), actor="a", stamp=1)
    both = one.merge(EMPTY.put(draft(2), actor="b", stamp=2, context={}))
    after = both.put(None, actor="a", stamp=3, context=one.context)
    assert [v.write for v in after.siblings()] == [b"w2"]


def test_the_later_of_a_write_and_a_delete_wins_in_an_lww_bucket() -> None:
    """This is so on every replica, if neither of them had seen the other."""
    write = EMPTY.put(draft(1), actor="a", stamp=5, context={}, latest=True)
    early = EMPTY.put(None, actor="b", stamp=4, context={}, latest=True)
    late = EMPTY.put(None, actor="b", stamp=6, context={}, latest=True)
    assert [v.write for v in write.merge(early, latest=True).siblings()] == [b"w1"]
    assert write.merge(late, latest=True).siblings() == ()
    assert late.merge(write, latest=True).siblings() == ()


@pytest.mark.parametrize("writes", [(1, 1), (1, 2)], ids=["two tries", "two writes"])
def test_own_records_that_cover_each_other_keep_the_latest_version(writes: tuple[int, int]) -> None:
    """With siblings, the same records mean that a client has deleted each version."""
    context = {"a": 1, "b": 1}
    old, new = (
        Record(
            context, (make_draft(write=keyed(write), size=0, etag="").with_dot(actor, 1, stamp),)
        )
        for write, actor, stamp in zip(writes, "ab", (1, 2), strict=True)
    )
    for one, other in ((old, new), (new, old)):
        assert one.merge_local(other, may_be_latest=True).versions == new.versions
        assert one.merge_local(other, may_be_latest=False).versions == ()


def test_own_records_keep_their_siblings_even_if_the_bucket_may_keep_the_latest() -> None:
    one, other = (EMPTY.put(draft(n), actor=f"a{n}", stamp=n) for n in (1, 2))
    assert len(one.merge_local(other, may_be_latest=True).siblings()) == 2


def test_a_new_dot_is_higher_than_all_dots_that_the_client_has_seen() -> None:
    """The client may know dots that this record does not contain."""
    assert EMPTY.put(draft(1), actor="a", stamp=1).context == {"a": 1}
    assert EMPTY.put(draft(1), actor="a", stamp=1, context={"a": 9}).context == {"a": 10}


def test_an_actor_that_continues_after_a_loss_would_drop_versions() -> None:
    """A context claims all earlier dots of its actor. Therefore a replica that lost a record has
    to use a new actor."""
    lost = EMPTY.put(draft(1), actor="a", stamp=1, context={})
    counted_on = EMPTY.put(draft(2), actor="a", stamp=2, context={"a": 1})
    assert [v.write for v in lost.merge(counted_on).siblings()] == [b"w2"]
    other_hand = EMPTY.put(draft(2), actor="a~1~2", stamp=2, context={})
    assert [v.write for v in lost.merge(other_hand).siblings()] == [b"w2", b"w1"]


@pytest.mark.parametrize("latest", [False, True])
def test_versions_come_newest_first(latest: bool) -> None:
    """Versions with the same stamp are ordered by their ETags. A `latest` record has only one
    version."""
    record = EMPTY
    for number, actor in enumerate("cab"):
        other = EMPTY.put(draft(number), actor=actor, stamp=3, context={}, latest=latest)
        record = record.merge(other, latest=latest)
    assert [v.actor for v in record.siblings()] == (["b"] if latest else ["b", "a", "c"])


@given(
    st.lists(st.integers(1, 4), min_size=1, max_size=6),
    st.booleans(),
    st.integers(0, 24),
    st.integers(0, 24),
)
def test_spans_are_the_parts_of_chunks_with_the_wanted_bytes(
    sizes: list[int], is_uniform: bool, start: int, stop: int
) -> None:
    """All chunks but the last have the same size if the version does not name their sizes."""
    if is_uniform:
        sizes = [4] * (len(sizes) - 1) + sizes[-1:]
    bytes_of = [(number, at) for number, size in enumerate(sizes) for at in range(size)]
    named = () if is_uniform else tuple(sizes)
    version = Version("a", 1, 1, b"", len(bytes_of), "", chunk_size=4, sizes=named)
    stop = min(stop, len(bytes_of))
    spans = version.spans(start, stop)
    assert [(n, at) for n, low, high in spans for at in range(low, high)] == bytes_of[start:stop]
    assert all(low < high for _, low, high in spans)


def test_chunk_digests_cover_all_versions() -> None:
    """All these chunks must be on disk for the record to be complete."""
    one = make_draft(write=b"1", size=2, etag="", chunk_size=1, chunks=(b"x", b"y"))
    two = make_draft(write=b"2", size=2, etag="", chunk_size=1, chunks=(b"y", b"z"))
    record = EMPTY.put(one, actor="a", stamp=1).put(two, actor="a", stamp=2, context={})
    assert record.chunk_digests() == {b"x", b"y", b"z"}
    assert record.strip().chunk_digests() == set()
    assert record.strip().has_same_versions(record)


# Retries.


@pytest.mark.slow
@example(
    [
        ("write", "a", "a", 0),
        ("again", "c", "a", 0),
        ("read", "a", "a", 0),
        ("write", "a", "a", 1),
        ("again", "b", "a", 0),
        ("read", "b", "a", 0),
        ("write", "a", "a", 2),
        ("merge", "b", "c", 0),
    ]
)
@settings(max_examples=examples(500))
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["write", "again", "delete", "merge", "read"]),
            st.sampled_from(REPLICAS),
            st.sampled_from(REPLICAS),
            st.integers(0, 5),
        ),
        max_size=20,
    )
)
def test_a_late_retry_does_not_resurrect_a_replaced_version(steps: list[Any]) -> None:
    """Two tries of a write may get different dots. If a client replaces the version that it sees,
    both are gone once all replicas have merged."""
    records = dict.fromkeys(REPLICAS, EMPTY)
    tokens: list[tuple[dict[str, int], set[bytes]]] = [({}, set())]
    tries: list[tuple[bytes, int]] = []
    known: set[bytes] = set()
    gone: set[bytes] = set()
    for number, (kind, at, other, which) in enumerate(steps):
        if kind == "merge":
            records[at] = records[at].merge(records[other])
            continue
        if kind == "read":
            shown = {version.write for version in records[at].siblings()}
            tokens.append((records[at].context, shown))
            continue
        token = which % len(tokens)
        write = keyed(number)
        if kind == "again" and tries:
            write, token = tries[which % len(tries)]
        context, seen = tokens[token]
        gone |= seen
        if kind == "delete":
            records[at] = records[at].put(None, actor=at, stamp=number, context=context)
            continue
        tries.append((write, token))
        known.add(write)
        made = make_draft(write=write, size=0, etag="")
        records[at] = records[at].put(made, actor=at, stamp=number, context=context)
    ends = set()
    for order in itertools.permutations(REPLICAS):
        merged = EMPTY
        for at in (*order, *order):
            merged = merged.merge(records[at])
        ends.add(RECORD.encode(merged))
        assert {version.write for version in merged.siblings()} == known - gone
    assert len(ends) == 1


@pytest.mark.parametrize("latest", [False, True])
def test_a_replaced_write_is_remembered(latest: bool) -> None:
    """So a late retry of this write changes nothing."""
    first = make_draft(write=keyed(1), size=0, etag="")
    old = EMPTY.put(first, actor="a", stamp=5, latest=latest)
    new = old.put(draft(2), actor="a", stamp=6, latest=latest)
    assert remembered(new) == {keyed(1): 5}
    assert new.put(first, actor="a", stamp=7, latest=latest) is new
    assert old.merge(new, latest=latest) == new
    assert EMPTY.merge(new.strip(), latest=latest).replaced == new.replaced


def test_a_delete_with_an_idempotency_key_is_remembered() -> None:
    old = EMPTY.put(draft(1), actor="a", stamp=5)
    gone = old.put(None, actor="a", stamp=6, write=keyed(2))
    assert gone.replaced == {keyed(2): 6}
    again = gone.put(draft(3), actor="a", stamp=7)
    assert again.put(None, actor="a", stamp=8, write=keyed(2)) is again


def test_only_recent_writes_are_remembered() -> None:
    record = EMPTY
    for number in range(REPLACED_MAX + 5):
        made = make_draft(write=keyed(number), size=0, etag="")
        record = record.put(made, actor="a", stamp=number + 1)
    assert len(remembered(record)) == REPLACED_MAX
    assert len(record.replaced) == 2 * REPLACED_MAX
    assert keyed(REPLACED_MAX + 3) in record.replaced
    late = ((RETRIED_MS + 1) << LOGICAL_BITS) + 50
    record = record.put(make_draft(write=keyed(99), size=0, etag=""), actor="a", stamp=late)
    record = record.put(draft(100), actor="a", stamp=late + 1)
    assert remembered(record) == {keyed(99): late}
