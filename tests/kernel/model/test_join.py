"""Merging is a join, on the records that writes, retries, conditions and locks make."""

from functools import reduce
from itertools import permutations
from random import Random

import pytest
from msgspec.structs import replace

from dynamo.features.conditional_writes.rules.proposals import propose_refusal, propose_version
from dynamo.kernel.model.documents import Document
from dynamo.kernel.model.formats.merge_attributes import LOCKS, REMOVED
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import (
    EMPTY,
    IDEMPOTENT_ID_BYTES,
    REPLACED_MAX,
    RETRIED_MS,
    WRITE_BYTES,
    Record,
    join_contexts,
    make_draft,
)
from tests.support.examples import examples

NODES = ("a", "b", "c")
PLAIN = ("put", "put", "retry", "retry", "delete", "merge", "merge", "read", "note")
KINDS = {
    "siblings": (*PLAIN, "claim"),
    "latest": PLAIN,
    "conditions": (*PLAIN, "condition", "condition", "refusal"),
    "locks": ("put", "merge", "merge", "note", "lock", "lock", "remove", "remove"),
    "everything": (*PLAIN, "condition", "refusal", "lock", "remove"),
}


def draft(name: str, size: int = IDEMPOTENT_ID_BYTES):
    return make_draft(write=name.encode().ljust(size), size=1, etag=name, body=name.encode())


class Story:
    """Three nodes with wrong clocks that write one file. `made` has every record that they held."""

    def __init__(self, seed: int, kind: str, steps: int, step_ms: int = 1) -> None:
        self.rng, self.latest = Random(seed), kind != "siblings"
        self.held = dict.fromkeys(NODES, EMPTY)
        self.made, self.contexts, self.sent = [EMPTY], [None, None, {}], []
        errors = {node: self.rng.randint(0, 8) for node in NODES}
        for self.number in range(1, steps + 1):
            at = self.rng.choice(NODES)
            self.stamp = (self.number + errors[at]) * step_ms << LOGICAL_BITS
            step = getattr(self, "do_" + self.rng.choice(KINDS[kind]))
            self.held[at] = step(at, self.held[at]) or self.held[at]
            self.made.append(self.held[at])

    def join(self, *records: Record) -> Record:
        return reduce(lambda a, b: a.merge(b, latest=self.latest), records)

    def store(self, at, old, new, context=None, write=b""):
        stamp = max([self.stamp, *(version.stamp + 1 for version in old.versions)])
        return old.put(new, actor=at, stamp=stamp, context=context, latest=self.latest, write=write)

    def new_draft(self):
        return draft(f"w{self.number}", self.rng.choice((WRITE_BYTES, *[IDEMPOTENT_ID_BYTES] * 3)))

    def send(self, at, old, new, write=b""):
        request = (new, self.rng.choice(self.contexts), write)
        if len(write or new.write) == IDEMPOTENT_ID_BYTES:
            self.sent.append(request)
        return self.store(at, old, *request)

    def change(self, at, old, make):
        for version in old.siblings()[:1]:
            seen = {version.actor: version.counter}
            return self.store(at, old, make(version, self.new_draft().write), seen)
        return None

    def do_put(self, at, old):
        return self.send(at, old, self.new_draft())

    def do_delete(self, at, old):
        return self.send(at, old, None, self.new_draft().write)

    def do_retry(self, at, old):
        return self.sent and self.store(at, old, *self.rng.choice(self.sent[-3:]))

    def do_claim(self, at, old):
        """Replace versions that are still on their way."""
        claimed = join_contexts(old.context, self.rng.choice(self.made).context)
        return self.store(at, old, self.new_draft(), claimed)

    def do_merge(self, at, old):
        return self.join(old, self.rng.choice([*self.held.values(), self.rng.choice(self.made)]))

    def do_read(self, at, old):
        self.contexts.append(old.context)

    def do_note(self, at, old, names=("tags",)):
        note = (Document(self.rng.choice(names), self.stamp, str(self.number)),)
        return self.change(at, old, lambda version, write: version.change(write, note))

    def do_lock(self, at, old):
        return self.do_note(at, old, LOCKS)

    def do_remove(self, at, old):
        return self.change(at, old, lambda version, write: version.removal(write, self.stamp))

    def decide(self, old, proposal):
        self.made.append(proposal.decision()[0][1])
        return self.join(old, self.made[-1])

    def do_condition(self, at, old):
        blank = Proposal(b"b", b"k", self.number)
        return self.decide(old, propose_version(blank, self.new_draft(), self.stamp, old))

    def do_refusal(self, at, old):
        blank, write = Proposal(b"b", b"k", self.number), draft(f"r{self.number}").write
        return self.decide(old, propose_refusal(blank, write, "differs", self.stamp))


def is_same(a: Record, b: Record) -> bool:
    """Return True if two records are equal.

    If a lock has saved a version from its removal, any of its states may have given it its name.
    """
    if not any(note.name == REMOVED for version in a.siblings() for note in version.notes):
        return a == b

    def unnamed(record: Record):
        (version,) = record.versions
        writes = {each for each in (version.write, *record.replaced) if len(each) != WRITE_BYTES}
        return record.context, replace(version, actor="", counter=0, write=b""), writes

    return unnamed(a) == unnamed(b)


@pytest.mark.parametrize("kind", KINDS)
def test_merging_is_associative_commutative_and_idempotent(kind: str) -> None:
    for seed in range(examples(400)):
        story = Story(seed, kind, 20)
        for _ in range(5):
            three = story.rng.choices(story.made, k=3)
            results = [story.join(*each) for each in permutations(three)]
            whole = story.join(*results)
            assert all(is_same(each, whole) for each in results), seed
            assert all(story.join(whole, each) == whole for each in (whole, *three)), seed


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("steps", "step_ms"), [(8 * REPLACED_MAX, 1), (40, RETRIED_MS // 5)])
def test_replicas_agree_although_their_records_forget_writes(kind, steps, step_ms) -> None:
    """The order of merges may then decide what is remembered, until replicas meet again."""
    for seed in range(examples(40)):
        story = Story(seed, kind, steps, step_ms)
        ends = [story.join(*each) for each in permutations(story.rng.choices(story.made, k=3))]
        whole = story.join(*ends)
        assert all(story.join(whole, end) == whole == story.join(end, whole) for end in ends), seed


@pytest.mark.parametrize("kind", ["siblings", "latest", "conditions"])
def test_no_file_vanishes_without_a_delete(kind: str) -> None:
    """Whatever the clocks say, and whichever records meet."""
    kinds = {kind: tuple(step for step in KINDS[kind] if step != "delete")}
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(KINDS, kind, kinds[kind])
        stories = [Story(seed, kind, 14) for seed in range(examples(800))]
    for seed, story in enumerate(stories):
        if any(record.versions for record in story.made):
            assert story.join(*story.made).siblings(), seed


def test_a_late_attempt_a_condition_and_a_plain_write_merge_to_one_result() -> None:
    """The condition follows the retry. So it cannot also be behind a first try with a higher stamp:
    the plain write lies behind the condition, and before that try."""
    first, retry = (
        EMPTY.put(draft("try"), actor=at, stamp=stamp, latest=True)
        for at, stamp in (("a", 30), ("b", 10))
    )
    condition = propose_version(Proposal(b"b", b"k", 2), draft("condition"), 15, retry).record
    plain = condition.put(draft("plain"), actor="b", stamp=20, latest=True)
    for order in permutations((first, condition, plain)):
        merged = reduce(lambda a, b: a.merge(b, latest=True), order)
        assert [version.etag for version in merged.versions] == ["try"]


def test_an_attempt_stays_dropped_if_a_node_of_an_older_release_has_dropped_it() -> None:
    """That node would never take it back, so the replicas would differ until its upgrade."""
    first, retry = (
        EMPTY.put(draft("try"), actor=at, stamp=stamp, latest=True)
        for at, stamp in (("a", 30), ("b", 10))
    )
    ((_, decided),) = propose_version(Proposal(b"b", b"k", 2), draft("if"), 15, retry).decision()
    here = decided.merge(first, latest=True)
    there = Record(here.context, decided.versions, {draft("try").write: 30})
    assert here.versions == first.versions
    assert here.merge(there, latest=True) == there.merge(here, latest=True) == there
