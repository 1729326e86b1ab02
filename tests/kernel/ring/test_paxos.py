"""Agreement on the next layout: each version gets one value, although messages and nodes fail.

The model has acceptors that keep their promises on disk, and proposers that forget everything when
they crash. Messages are lost, repeated or late. The test sees from the acceptors' votes which
values were chosen, even if no proposer learns of it.
"""

from collections.abc import Iterable, Sequence
from random import Random

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.ring.layout.layout import NONE, Layout, replace_host_members, without_members
from dynamo.kernel.ring.layout.paxos import (
    NO_BALLOT,
    AcceptorState,
    Ballot,
    LayoutProposal,
    acceptors,
    exempt_acceptors,
    next_ballot,
)
from dynamo.kernel.ring.ring import RingMember
from tests.support.examples import examples

properties = settings(deadline=None, max_examples=examples(300))
seeds = st.integers(0, 2**32)


def layout_of(names: Iterable[str]) -> Layout:
    return NONE.bootstrap([RingMember(name) for name in names], 7)


def joined_by(base: Layout, name: str) -> Layout:
    """Return the layout by which a new node starts to join."""
    changed = base.change(replace_host_members(base.next_members, RingMember(name)))
    assert changed is not None
    return changed


def left_by(base: Layout, name: str) -> Layout:
    changed = base.change(without_members(base.next_members, name))
    assert changed is not None
    return changed


@attrs.define(eq=False)
class Proposer:
    """The state of a proposer process."""

    name: str
    value: Layout
    seen: Ballot = NO_BALLOT
    proposal: LayoutProposal | None = None
    attempt: int = 0
    """Number of the present ballot. Answers to earlier ones are ignored."""
    asking: str = ""


@attrs.frozen
class Message:
    """A question to an acceptor, or the answer to its proposer."""

    proposer: str
    acceptor: str
    attempt: int
    op: str
    ballot: Ballot
    value: Layout | None = None
    answer: tuple[AcceptorState, bool, bool] | None = None
    """The acceptor's state, True if it agreed, and True if it had forgotten something. None for a
    question."""
    ends_wait: bool = False
    """True if the proposer sent this to itself, to wait no longer for further promises."""


class Congress:
    """Acceptors, proposers, and the messages between them."""

    def __init__(self, rng: Random, members: int, proposers: int) -> None:
        self.rng = rng
        self.base = layout_of(f"m{i}" for i in range(members))
        self.names = [m.name for m in self.base.members]
        self.version = self.base.version + 1
        self.disks = {name: AcceptorState() for name in self.names}
        self.proposers = {
            f"p{i}": Proposer(f"p{i}", joined_by(self.base, f"j{i}")) for i in range(proposers)
        }
        self.wires: list[Message] = []
        self.attempts = self.restarts = 0
        self.dropped = 0
        """How often a proposer dropped a value that some acceptor had accepted."""
        self.accepted: dict[tuple[Ballot, str], set[str]] = {}
        self.counted: dict[tuple[Ballot, str], set[str]] = {}
        self.values: dict[str, Layout] = {}
        self.told: list[Layout] = []
        self.forgetful: set[str] = set()
        self.earlier: dict[str, list[AcceptorState]] = {
            name: [AcceptorState()] for name in self.names
        }

    # Proposers.

    def begin(self, proposer: Proposer) -> None:
        names, needed = acceptors(self.base, proposer.value, proposer.name)
        ballot = next_ballot(proposer.name, [proposer.seen])
        proposer.seen = ballot
        self.attempts += 1
        proposer.attempt, proposer.asking = self.attempts, "prepare"
        proposer.proposal = LayoutProposal(self.version, ballot, proposer.value, names, needed)
        self._ask(proposer, None)

    def _ask(self, proposer: Proposer, value: Layout | None) -> None:
        assert proposer.proposal is not None
        for name in sorted(proposer.proposal.acceptor_names):
            ballot = proposer.proposal.ballot
            self.wires.append(
                Message(proposer.name, name, proposer.attempt, proposer.asking, ballot, value)
            )

    def crash(self, proposer: Proposer) -> None:
        """Restart the proposer. It has forgotten all ballots and proposes another value."""
        proposer.seen, proposer.proposal, proposer.attempt = NO_BALLOT, None, 0
        self.restarts += 1
        proposer.value = joined_by(self.base, f"{proposer.name}-{self.restarts}")

    def put_back(self, acceptor: str) -> None:
        """Restore the acceptor's disk to an earlier state. The acceptor knows that this
        happened."""
        self.disks[acceptor] = self.rng.choice(self.earlier[acceptor])
        self.forgetful.add(acceptor)

    # Messages.

    def deliver(self, message: Message) -> None:
        if message.ends_wait:
            proposer = self.proposers[message.proposer]
            if proposer.attempt == message.attempt:
                self._end_first_phase(proposer)
        elif message.answer is None:
            self._vote(message)
        else:
            self._heard(message, *message.answer)

    def _vote(self, message: Message) -> None:
        was = self.disks[message.acceptor].for_version(self.version)
        if message.op == "prepare":
            new = was.prepare(message.ballot)
        else:
            assert message.value is not None
            new = was.add_accept(message.ballot, message.value)
            if new is not None:
                self._note(message.acceptor, message.ballot, message.value)
        if new is not None:
            self.disks[message.acceptor] = new
            self.earlier[message.acceptor].append(new)
        answer = (new or was, new is not None, message.acceptor in self.forgetful)
        self.wires.append(attrs.evolve(message, value=None, answer=answer))

    def _note(self, acceptor: str, ballot: Ballot, value: Layout) -> None:
        self.values[repr(value)] = value
        self.accepted.setdefault((ballot, repr(value)), set()).add(acceptor)
        if acceptor not in self.forgetful:
            self.counted.setdefault((ballot, repr(value)), set()).add(acceptor)

    def _heard(self, message: Message, promise: AcceptorState, yes: bool, forgot: bool) -> None:
        proposer = self.proposers[message.proposer]
        proposal = proposer.proposal
        if proposal is None or proposer.attempt != message.attempt:
            return
        if not yes:
            proposer.seen = max(proposer.seen, promise.promised)
        elif message.op == "prepare":
            proposal.add_promise(message.acceptor, promise, forgot=forgot)
            if proposal.can_use_own_value:
                self._end_first_phase(proposer)
            elif proposal.has_promise_quorum:
                self.wires.append(attrs.evolve(message, answer=None, ends_wait=True))
        else:
            proposal.add_accept(message.acceptor, forgot=forgot)
            if proposal.decided:
                assert proposal.chosen is not None
                self.told.append(proposal.chosen)

    def _end_first_phase(self, proposer: Proposer) -> None:
        if proposer.asking == "prepare":
            assert proposer.proposal is not None
            promises = proposer.proposal.promises.values()
            proposer.asking, value = "accept", proposer.proposal.choose()
            self.dropped += value not in [said.value for said in promises] and any(
                said.value for said in promises
            )
            self._ask(proposer, value)

    # Results.

    def chosen(self) -> list[Layout]:
        """Return all values that were chosen at any time.

        A value is chosen if a majority accepted it in one ballot. Votes of acceptors that have
        forgotten something count only if all voted for it.
        """
        most, everybody = len(self.names) // 2 + 1, set(self.names)
        texts = {text for (_, text), who in self.counted.items() if len(who) >= most}
        texts |= {text for (_, text), who in self.accepted.items() if who == everybody}
        return [self.values[text] for text in sorted(texts)]

    def turmoil(self, steps: int, putting_back: Sequence[str] = ()) -> None:
        """Start ballots, crash proposers, and lose, repeat or reorder messages at random.

        The disks of the acceptors in `putting_back` are restored to earlier states now and then.
        """
        for _ in range(steps):
            dice = self.rng.random()
            if putting_back and dice < 0.04:
                self.put_back(self.rng.choice(putting_back))
            elif dice < 0.12:
                self.begin(self.proposers[self.rng.choice(sorted(self.proposers))])
            elif dice < 0.2:
                self.crash(self.proposers[self.rng.choice(sorted(self.proposers))])
            elif self.wires:
                at = self.rng.randrange(len(self.wires))
                if dice < 0.28:
                    del self.wires[at]
                elif dice < 0.37:
                    self.deliver(self.wires[at])
                else:
                    self.deliver(self.wires.pop(at))
            self.check()

    def one_by_one(self, ballots: int, putting_back: Sequence[str] = ()) -> None:
        """Run ballots one after the other. Most requests to accept a value are lost, or are late.

        So values are often accepted by a few acceptors only, and then dropped.
        """
        late: list[Message] = []
        for _ in range(ballots):
            if putting_back and self.rng.random() < 0.3:
                self.put_back(self.rng.choice(putting_back))
            proposer = self.proposers[self.rng.choice(sorted(self.proposers))]
            if self.rng.random() < 0.3:
                self.crash(proposer)
            self.begin(proposer)
            while self.wires:
                message = self.wires.pop(self.rng.randrange(len(self.wires)))
                is_vote = message.op == "accept" and message.answer is None
                if self.rng.random() < (0.7 if is_vote else 0.05):
                    late.append(message)
                else:
                    self.deliver(message)
                if late and self.rng.random() < 0.1:
                    self.deliver(late.pop(self.rng.randrange(len(late))))
                self.check()

    def check(self) -> None:
        chosen = self.chosen()
        assert len(chosen) <= 1, "two values were decided for one version"
        assert all(value == chosen[0] for value in self.told), (
            "a proposer was told another value than the chosen one"
        )


@pytest.mark.slow
@properties
@given(seeds, st.integers(1, 5), st.integers(1, 4))
@pytest.mark.long
def test_a_version_never_gets_two_values(seed: int, members: int, proposers: int) -> None:
    """No proposer is told another value than the chosen one, either."""
    Congress(Random(seed), members, proposers).turmoil(150)


@pytest.mark.slow
@properties
@given(seeds, st.integers(1, 5), st.integers(1, 4))
@pytest.mark.long
def test_a_version_never_gets_two_values_if_a_minority_forgets_its_votes(
    seed: int, members: int, proposers: int
) -> None:
    """This holds even if all members vote, including those that have forgotten something."""
    congress = Congress(Random(seed), members, proposers)
    congress.turmoil(150, congress.names[: (members - 1) // 2])


def test_the_random_runs_reach_decisions() -> None:
    """Otherwise the tests above would prove nothing."""
    worlds = [Congress(Random(seed), 3, 3) for seed in range(50)]
    for world in worlds:
        world.turmoil(150)
    assert sum(bool(world.told) for world in worlds) > 15
    assert len({repr(world.told[0]) for world in worlds if world.told}) > 1
    assert any(len({b for (b, _) in world.accepted}) > 3 for world in worlds)
    worlds = [Congress(Random(seed), 4, 3) for seed in range(50)]
    for world in worlds:
        world.one_by_one(8)
    assert sum(bool(world.told) for world in worlds) > 5
    assert sum(world.dropped for world in worlds) > 5


@pytest.mark.slow
@properties
@given(seeds, st.integers(1, 5), st.integers(2, 4), st.booleans())
def test_a_version_never_gets_two_values_if_proposers_drop_some(
    seed: int, members: int, proposers: int, forget: bool
) -> None:
    """A late message may still ask acceptors for a value that was dropped since."""
    congress = Congress(Random(seed), members, proposers)
    congress.one_by_one(8, congress.names[: (members - 1) // 2] if forget else ())


@pytest.mark.slow
@properties
@given(seeds, st.integers(1, 5), st.integers(1, 4))
def test_a_single_proposer_with_a_majority_gets_a_decision(
    seed: int, members: int, proposers: int
) -> None:
    """Three ballots are enough, whatever happened before. A value that was chosen before stays."""
    world = Congress(Random(seed), members, proposers)
    world.turmoil(80)
    before, accepted = world.chosen(), list(world.values.values())
    world.wires.clear()
    there = world.rng.sample(world.names, members // 2 + 1)
    lone = world.proposers["p0"]
    if world.rng.random() < 0.5:
        world.crash(lone)
    world.told.clear()
    for _ in range(3):
        world.begin(lone)
        while world.wires:
            message = world.wires.pop(world.rng.randrange(len(world.wires)))
            if message.acceptor in there:
                world.deliver(message)
        if world.told:
            break
    world.check()
    assert world.told
    assert world.told[0] in [lone.value, *accepted]
    assert not before or world.told[0] == before[0]


@given(seeds, st.integers(1, 5), st.integers(0, 5))
def test_all_members_must_vote_if_a_majority_forgot_its_votes(
    seed: int, members: int, missing: int
) -> None:
    """With this rule, a cluster can still change its ring after all disks were restored from
    backups."""
    world = Congress(Random(seed), members, 1)
    for name in world.names[: members // 2 + 1]:
        world.put_back(name)
    there = world.names[: max(0, members - missing)]
    world.begin(world.proposers["p0"])
    while world.wires:
        message = world.wires.pop(world.rng.randrange(len(world.wires)))
        if message.acceptor in there:
            world.deliver(message)
    assert bool(world.told) is (not missing)


def test_a_late_promise_does_not_change_the_proposed_value() -> None:
    """Here one acceptor also forgets its votes during the ballot. So its vote does not count."""
    base, names = layout_of("abc"), frozenset("abc")
    mine, theirs = joined_by(base, "d"), joined_by(base, "e")
    proposal = LayoutProposal(base.version + 1, (2, "a"), mine, names, 2)
    for name in "ab":
        proposal.add_promise(name, AcceptorState(base.version + 1))
    assert proposal.choose() == mine
    proposal.add_accept("a")
    proposal.add_accept("b", forgot=True)
    proposal.add_promise("c", AcceptorState(base.version + 1, (1, "c"), (1, "c"), theirs))
    assert proposal.chosen == proposal.value_to_accept == mine
    assert not proposal.decided
    proposal.add_accept("c")
    assert proposal.decided


def test_a_removed_member_that_is_down_need_not_vote() -> None:
    """If members forgot their votes, all others must vote. A majority is needed in any case."""
    base = layout_of("abc")
    mine, names = base.change(without_members(base.members, "c"), removed="c"), frozenset("abc")
    assert mine is not None
    gone = exempt_acceptors(mine, names, lambda name: name != "c")
    assert gone == {"c"}
    assert exempt_acceptors(mine, names, lambda name: name != "b") == frozenset(), "b stays"
    left = left_by(base, "c")
    assert exempt_acceptors(left, names, lambda name: name != "c") == frozenset(), (
        "c may be back soon"
    )
    for left_out, decided in ((gone, True), (frozenset[str](), False)):
        proposal = LayoutProposal(base.version + 1, (2, "a"), mine, names, 2, left_out)
        proposal.add_accept("a")
        assert not proposal.decided
        proposal.add_accept("b", forgot=True)
        assert proposal.decided is decided
    alone = LayoutProposal(base.version + 1, (2, "a"), mine, names, 2, frozenset("bc"))
    alone.add_accept("a")
    assert not alone.decided


def test_a_ballot_cannot_be_used_twice() -> None:
    """A proposer may crash, forget its ballot and return with another value. Acceptors that
    promised this ballot before refuse it then."""
    base = layout_of(("n1", "n2", "n3"))
    ballot = next_ballot("n1", [])
    first = AcceptorState(2).prepare(ballot)
    assert first is not None
    assert first.prepare(ballot) is None
    assert first.add_accept(ballot, joined_by(base, "n4")) is not None


def test_an_acceptor_rejects_ballots_below_its_promise() -> None:
    """A promise also contains the value that the acceptor accepted before."""
    value = joined_by(layout_of("a"), "b")
    promised = AcceptorState(2).prepare((5, "n1"))
    assert promised is not None
    assert promised.prepare((4, "n9")) is None
    assert promised.add_accept((4, "n9"), value) is None
    accepted = promised.add_accept((6, "n2"), value)
    assert accepted == AcceptorState(2, (6, "n2"), (6, "n2"), value)
    assert accepted.prepare((5, "n9")) is None
    later = accepted.prepare((7, "n3"))
    assert later is not None
    assert (later.accepted, later.value) == ((6, "n2"), value)


def test_a_promise_is_valid_for_one_version_only() -> None:
    said = AcceptorState(2, (9, "n1"), (9, "n1"), layout_of("a"))
    assert said.for_version(2) is said
    assert said.for_version(3) == AcceptorState(3)


def test_a_proposer_adopts_the_accepted_value_of_the_highest_ballot() -> None:
    """Promises that arrive after the choice change nothing, and answers of strangers do not
    count."""
    base = layout_of(("n1", "n2", "n3"))
    low, high, mine = (joined_by(base, name) for name in ("n4", "n5", "n6"))
    names = frozenset(("n1", "n2", "n3"))
    proposal = LayoutProposal(2, (9, "n1"), mine, names, 2)
    proposal.add_promise("n1", AcceptorState(2, (9, "n1"), (2, "n2"), low))
    proposal.add_promise("stranger", AcceptorState(2, (9, "n1"), (8, "n9"), high))
    assert not proposal.has_promise_quorum
    proposal.add_promise("n2", AcceptorState(2, (9, "n1"), (3, "n1"), high))
    assert proposal.has_promise_quorum
    assert proposal.choose() == high
    proposal.add_promise("n3", AcceptorState(2, (9, "n1"), (4, "n1"), low))
    assert proposal.value_to_accept == high
    proposal.add_accept("stranger")
    proposal.add_accept("n1")
    proposal.add_accept("n1")
    assert not proposal.decided
    proposal.add_accept("n3")
    assert proposal.decided


@pytest.mark.parametrize(
    ("names", "version", "silent", "forgot", "kept"),
    [
        ("abc", 2, "", "", False),
        ("abc", 2, "c", "", True),
        ("abc", 2, "", "c", True),
        ("abcd", 2, "d", "", False),
        ("abcd", 2, "", "cd", True),
        ("abcde", 2, "de", "", True),
        ("abcde", 2, "e", "", False),
        ("a", 2, "", "", True),
        ("ab", 2, "", "", True),
        ("abc", 1, "", "", True),
    ],
)
def test_a_value_is_dropped_if_too_few_can_have_accepted_it(
    names: str, version: int, silent: str, forgot: str, kept: bool
) -> None:
    """Only `a` has accepted it. Silent members, and those that forgot votes, may have done so too.

    One of two members may have decided alone, and so may fewer founders of a cluster.
    """
    base = layout_of(names)
    mine, theirs = joined_by(base, "m"), joined_by(base, "t")
    needed = len(names) // 2 + 1
    proposal = LayoutProposal(version, (2, "m"), mine, frozenset(names), needed)
    for name in sorted(set(names) - set(silent)):
        accepted = ((1, "t"), theirs) if name == "a" else (NO_BALLOT, None)
        state = AcceptorState(version, (2, "m"), *accepted)
        proposal.add_promise(name, state, forgot=name in forgot)
    assert proposal.has_promise_quorum
    assert proposal.can_use_own_value is not kept
    assert proposal.choose() == (theirs if kept else mine)


@pytest.mark.parametrize(("size", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)])
def test_a_majority_of_the_present_ring_decides(size: int, needed: int) -> None:
    """A joining node has no vote. A new cluster is founded by a majority of its founders."""
    names = [f"n{i}" for i in range(size)]
    base = layout_of(names)
    assert acceptors(NONE, base, "n0") == (frozenset(names), needed)
    coming = joined_by(base, "n9")
    assert acceptors(base, coming, "n9") == (frozenset(names), needed)
    assert acceptors(coming, coming.switch_reads(), "n0") == (frozenset(names), needed)
    going = coming.switch_reads()
    assert acceptors(going, going.finish(), "n0")[0] == {*names, "n9"}


@pytest.mark.parametrize("size", [1, 3, 4, 5])
def test_removing_a_member_needs_a_majority_of_the_ring(size: int) -> None:
    names = [f"n{i}" for i in range(size)]
    base = layout_of(names)
    if size > 1:
        for proposer in names:
            assert acceptors(base, left_by(base, "n0"), proposer) == (
                frozenset(names),
                size // 2 + 1,
            )


def test_one_of_two_members_can_remove_the_other_alone() -> None:
    """No other vote is needed for the later steps of this change, either."""
    base = layout_of(("a", "b"))
    coming = left_by(base, "b")
    going = coming.switch_reads()
    for step_from, step in ((base, coming), (coming, going), (going, going.finish())):
        assert acceptors(step_from, step, "a") == (frozenset("a"), 1)


def test_one_of_two_members_cannot_leave_without_the_others_vote() -> None:
    """Otherwise both could leave at once, each by a layout of its own."""
    base = layout_of(("a", "b"))
    assert acceptors(base, left_by(base, "b"), "b") == (frozenset("ab"), 2)
    assert acceptors(base, joined_by(base, "c"), "a") == (frozenset("ab"), 2)
    coming = left_by(base, "b")
    assert acceptors(coming, coming.switch_reads(), "b") == (frozenset("ab"), 2)


@given(st.text("abc", max_size=2), st.lists(st.tuples(st.integers(0, 9), st.text("abc"))))
def test_the_next_ballot_is_higher_than_all_seen_ones(name: str, seen: list[Ballot]) -> None:
    assert all(next_ballot(name, seen) > ballot for ballot in [NO_BALLOT, *seen])
