"""Models of purging tombstones: no dot is used twice, and no deleted version comes back."""

from collections.abc import Iterator
from random import Random

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.quorum.barriers import KeyWatches, WorkInFlight
from dynamo.kernel.replica.fences import RequestFenceTable
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from tests.kernel.model.test_record import REPLICAS, History, World
from tests.support.examples import examples

Step = tuple[str, str, str, int | None, int]
KINDS = ["put", "put", "delete", "delete", "merge", "merge", "read", "lose", "send", "come", "reap"]
STEPS = st.lists(
    st.tuples(
        st.sampled_from(KINDS),
        st.sampled_from(REPLICAS),
        st.sampled_from(REPLICAS),
        st.one_of(st.none(), st.integers(-1, 5)),
        st.integers(0, 7),
    ),
    max_size=60,
)


@attrs.define
class Reaped:
    """A run in which tombstones are purged."""

    world: World
    gone: int = 0
    """Number of purged records."""
    flying: list[tuple[Record, History]] = attrs.field(factory=list)
    """Records that were sent and have not arrived, with their histories."""

    def play(self, step: Step) -> None:
        kind, at, other, token, number = step
        world = self.world
        if kind in ("put", "delete"):
            world.put(at, token, number, delete=kind == "delete")
        elif kind == "merge":
            world.merge(at, other)
        elif kind == "read":
            world.read(at)
        elif kind == "lose":
            world.lose(at)
        elif kind == "send":
            self.flying.append((world.records[at], world.histories[at]))
        elif kind == "come" and self.flying:
            record, history = self.flying.pop(number % len(self.flying))
            world.records[at] = world.records[at].merge(record, latest=world.latest)
            world.histories[at] = world.histories[at].joined(history)
        elif kind == "reap":
            self.reap(number)

    def reap(self, where: int) -> None:
        """Purge the tombstone from some replicas, if all replicas hold the same one or nothing.

        Records that were sent before are dropped. The second model shows that none of them can
        arrive.
        """
        world = self.world
        known = [r for r in world.records.values() if r.has_history()]
        if not known or not known[0].is_tombstone() or any(r != known[0] for r in known):
            return
        self.flying.clear()
        for i, at in enumerate(REPLICAS):
            if where & (1 << i) and world.records[at].has_history():
                actor = f"{at}~{world.hands[at]}"
                own = known[0].context.get(actor, 0)
                world.floors[actor] = max(world.floors.get(actor, 0), own)
                world.records[at] = EMPTY
                self.gone += 1


@pytest.mark.slow
@settings(max_examples=examples(600))
@given(STEPS, st.integers(1, 7))
def test_a_key_can_be_written_again_after_its_tombstone_was_purged(
    steps: list[Step], where: int
) -> None:
    """No dot is given out twice, and each replica shows the right versions. This holds with old
    contexts of clients, with replicas that lose records, and if only some replicas purged the
    tombstone."""
    run = Reaped(World())
    for at in REPLICAS:
        run.play(("put", at, at, None, 0))
    for _ in range(2):
        for at in REPLICAS:
            for other in REPLICAS:
                run.play(("merge", at, other, None, 0))
    run.play(("read", "a", "a", None, 0))
    run.play(("delete", "a", "a", None, 0))
    for at in REPLICAS:
        run.play(("merge", at, "a", None, 0))
    run.play(("reap", "a", "a", None, where))
    assert run.gone
    for step in steps:
        run.play(step)
        run.world.check()


# The leader's questions, while other messages arrive in any order.

OLD, DELETED = 1, 2
"""States of the key on a member. 0 means no record. The highest state wins a merge."""


@attrs.define(eq=False)
class Work:
    """Work of a member that has read the key, and will send the state that it read."""

    at: int
    since: int
    state: int
    messages: int = 0


@attrs.define(eq=False)
class Letter:
    """A merge request on its way."""

    to: int
    sent: MessageOrigin
    state: int
    work: Work | None
    """The work that sent it, None if the sender no longer waits."""


@attrs.define(eq=False)
class Member:
    number: int
    holds: int
    in_flight: WorkInFlight = attrs.field(factory=WorkInFlight)
    fences: RequestFenceTable = attrs.field(factory=RequestFenceTable)
    watches: KeyWatches = attrs.field(factory=KeyWatches)
    messages: int = 0

    def origin(self) -> MessageOrigin:
        self.messages += 1
        return MessageOrigin(f"n{self.number}", 1, "boot", 1, 1, self.messages)


KEY = (b"incarnat", b"k")
CARE = frozenset({"settle", "fence", "watch"})
"""The precautions of the protocol."""


class Town:
    """Four members. The first two own the key, and the others may keep a copy of it."""

    def __init__(self, rng: Random, care: frozenset[str] = CARE) -> None:
        self.rng = rng
        self.care = care
        self.members = [Member(i, DELETED if i == 0 else rng.choice([0, 1, 2])) for i in range(4)]
        self.work: list[Work] = []
        self.letters: list[Letter] = []
        self.buried = 0
        self.leader = self.lead()

    def happen(self) -> None:
        """Let one random event happen."""
        rng = self.rng
        what = rng.randrange(9)
        if what == 0 and len(self.work) < 6:
            member = rng.choice(self.members)
            self.work.append(Work(member.number, member.in_flight.enter(), 0))
        elif what == 1 and self.work:
            work = rng.choice(self.work)
            work.state = max(work.state, rng.choice(self.members).holds)
        elif what == 2 and self.work:
            work = rng.choice(self.work)
            work.messages += 1
            origin = self.members[work.at].origin()
            self.letters.append(Letter(rng.randrange(4), origin, work.state, work))
        elif what == 3 and self.letters:
            self.arrive(self.letters.pop(rng.randrange(len(self.letters))))
        elif what == 4 and self.letters:
            self.end_of(rng.choice(self.letters))
        elif what == 5:
            done = [work for work in self.work if not work.messages]
            for work in done[:1]:
                self.work.remove(work)
                self.members[work.at].in_flight.leave(work.since)
        elif what == 6:
            self.members[rng.choice([2, 3])].holds = 0
        else:
            next(self.leader)

    def arrive(self, letter: Letter) -> None:
        member = self.members[letter.to]
        if member.fences.admit(letter.sent):
            if "watch" in self.care:
                member.watches.record_write(*KEY)
            member.holds = max(member.holds, letter.state)
        self.end_of(letter)

    def end_of(self, letter: Letter) -> None:
        """Note that the request was answered, or that its sender no longer waits."""
        if letter.work is not None:
            letter.work.messages -= 1
            letter.work = None

    def lead(self) -> Iterator[None]:
        """Ask the leader's questions, one member at a time, in one round after the other."""
        number = 0
        while True:
            number += 1
            yield from self.round(number)
            yield

    def order(self) -> list[Member]:
        return self.rng.sample(self.members, 4)

    def round(self, number: int) -> Iterator[None]:
        for member in self.order():
            member.watches.watch("n0", number, [KEY])
            yield
            if member.holds not in (0, DELETED) or (member.number > 1 and member.holds):
                return
        fences = []
        for member in self.order() if "settle" in self.care else []:
            mark = member.in_flight.advance_epoch()
            while not member.in_flight.has_passed(mark):
                yield
            fence, mark = member.origin(), member.in_flight.advance_epoch()
            yield
            while not member.in_flight.has_passed(mark):
                yield
            fences.append(fence)
        for member in self.order():
            for fence in fences if "fence" in self.care else []:
                member.fences.raise_fence(fence)
            if not member.watches.is_untouched("n0", number, KEY):
                return
            yield
        for member in self.order():
            if member.watches.is_untouched("n0", number, KEY) and member.holds == DELETED:
                member.holds = 0
                self.buried += 1
            yield


def run(town: Town, steps: int) -> None:
    for _ in range(steps):
        town.happen()
        if town.buried:
            held = [member.holds for member in town.members]
            assert OLD not in held, "a deleted version came back"


@pytest.mark.slow
@settings(max_examples=examples(400), deadline=None)
@given(st.integers(0, 2**32))
def test_a_version_never_comes_back_after_its_tombstone_was_purged(seed: int) -> None:
    run(Town(Random(seed)), 400)


def test_the_model_does_purge_tombstones() -> None:
    towns = [Town(Random(seed)) for seed in range(100)]
    for town in towns:
        run(town, 600)
    assert sum(town.buried > 0 for town in towns) > 20


@pytest.mark.parametrize("care", sorted(CARE))
def test_each_precaution_is_needed(care: str) -> None:
    """Without it, a deleted version comes back. So the model can notice such a fault."""
    with pytest.raises(AssertionError, match="came back"):
        _run_many(5000, CARE - {care})


def _run_many(seeds: int, care: frozenset[str]) -> None:
    for seed in range(seeds):
        run(Town(Random(seed), care), 400)
