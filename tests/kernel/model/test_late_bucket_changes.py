"""Random histories of one bucket name: each request takes effect once, even if messages are late.

Members sleep while messages for them wait. Messages arrive late, twice and in any order, and
clients give up. The judge knows only what clients asked and were told, and the final state of all
members.
"""

from random import Random
from typing import Any

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.model.bucket import Bucket, BucketLeaseTable, BucketProperties

MEMBERS = 5
MOST = 3
NEVER = 10**9


@attrs.define(eq=False)
class Request:
    """A request of a client."""

    kind: str
    n: int
    issued: int
    over: int = NEVER
    """Time when the client got its answer or gave up."""
    done: bool = False
    """True if the client was told that the request succeeded."""
    state: Bucket | None = None
    """The bucket state that the entry node made for the request."""
    heard: set[int] = attrs.field(factory=set)


class Story:
    """One history. `flaw` names a rule that is left out."""

    def __init__(self, seed: int, flaw: str = "") -> None:
        self.rng, self.flaw, self.now = Random(seed), flaw, 0
        self.known = [Bucket("b")] * MEMBERS
        self.awake = [True] * MEMBERS
        self.requests: list[Request] = []
        self.messages: list[tuple[int, Request]] = []

    def run(self) -> list[str]:
        for _ in range(self.rng.randrange(30, 120)):
            self.now += 1
            self.rng.choice((self.ask, self.deliver, self.deliver, self.give_up, self.nap))()
        self.awake = [True] * MEMBERS
        while self.messages:
            self.now += 1
            self.deliver()
        last = self.known[0]
        for state in self.known:
            last = last.merge(state)
        return list(self.judge(last))

    # Events.

    def ask(self) -> None:
        """Let a client ask an entry node, which asks a majority of the members and fixes the new
        state."""
        kind = self.rng.choice(("create", "change", "delete"))
        request = Request(kind, len(self.requests), self.now)
        awake = [i for i in range(MEMBERS) if self.awake[i]]
        if len(awake) < MOST or sum(r.over == NEVER for r in self.requests) > 2:
            return
        asked = self.rng.sample(awake, MOST)
        known = self.merged(asked)
        if known.exists == (kind == "create"):
            return  # 404 or 409
        for i in asked:
            self.known[i] = known
        wanted = BucketProperties(n=request.n)
        if kind == "create":
            told = self.rng.sample(awake, self.rng.choice((1, MOST, MOST, MOST)))
            for i in told if self.flaw != "no intent" else ():
                self.known[i] = self.known[i].merge(known.with_intent(self.now))
            if len(told) < MOST or self.merged(told).generation > known.generation:
                return  # The node has failed, or another request was faster.
            request.state = known.create(self.now, self.now, wanted)
        else:
            gone = kind == "delete"
            request.state = known.delete(self.now) if gone else known.change(self.now, wanted)
        self.requests.append(request)
        self.messages += [
            (i, request) for i in range(MEMBERS) for _ in range(self.rng.choice((1, 1, 2)))
        ]

    def deliver(self) -> None:
        """Deliver a random request to a member that is awake."""
        ready = [m for m in self.messages if self.awake[m[0]]]
        if not ready:
            return
        message = self.rng.choice(ready)
        self.messages.remove(message)
        member, request = message
        self.known[member] = self.known[member].merge(self.meant(member, request))
        request.heard.add(member)
        if len(request.heard) >= MOST and request.over == NEVER:
            request.over, request.done = self.now, True

    def give_up(self) -> None:
        """Let a client stop waiting. Its request may still reach some members."""
        waiting = [r for r in self.requests if r.over == NEVER]
        if waiting and self.rng.random() < 0.3:
            self.rng.choice(waiting).over = self.now

    def nap(self) -> None:
        member = self.rng.randrange(MEMBERS)
        self.awake[member] = not self.awake[member]

    def merged(self, members: list[int]) -> Bucket:
        known = self.known[members[0]]
        for i in members:
            known = known.merge(self.known[i])
        return known

    def meant(self, member: int, request: Request) -> Bucket:
        """Return the state that a request names.

        With a flaw, the state is made from what the member holds now.
        """
        held, state = self.known[member], request.state
        assert state is not None
        if self.flaw == "delete takes what there is" and request.kind == "delete":
            return held.delete(self.now)
        if self.flaw == "create is named anew" and request.kind == "create" and not held.exists:
            return held.create(self.now, self.now, state.properties)
        if self.flaw == "change is stamped anew" and request.kind == "change":
            return held if held.deleted else held.change(self.now, state.properties)
        return state

    # Checks.

    def judge(self, last: Bucket) -> Any:
        done = [r for r in self.requests if r.done]
        creates = [r for r in self.requests if r.kind == "create"]
        deletes = [r for r in self.requests if r.kind == "delete"]
        if last.deleted:
            for r in creates:
                if r.done and all(d.over < r.issued for d in deletes):
                    yield "an older delete removed a bucket"
            return
        for r in deletes:
            if r.done and all(c.over < r.issued for c in creates):
                yield "a deleted bucket is back"
        shown = next(r for r in self.requests if r.n == last.properties.n)
        if any(shown.over < r.issued for r in done if r.kind != "delete"):
            yield "older properties replaced newer ones"


@given(st.integers(0, 2**32))
def test_a_request_takes_effect_once(seed: int) -> None:
    """This holds however often and late the members receive it."""
    assert Story(seed).run() == []


@pytest.mark.parametrize(
    ("flaw", "fault"),
    [
        ("delete takes what there is", "an older delete removed a bucket"),
        ("create is named anew", "a deleted bucket is back"),
        ("change is stamped anew", "older properties replaced newer ones"),
        ("no intent", "older properties replaced newer ones"),
    ],
)
def test_checker_detects_an_omitted_rule(flaw: str, fault: str) -> None:
    """With each of these flaws, a member decides what a request means when it arrives. Then late
    requests do harm."""
    assert any(fault in Story(seed, flaw).run() for seed in range(2000))


@pytest.mark.parametrize("is_intended", [True, False])
def test_a_late_rival_creation_undoes_no_change(is_intended: bool) -> None:
    """Two creations failed half-way. The first was found and changed, and then the second comes."""
    first = Bucket("b").create(1, 1, BucketProperties(n=1))
    rival = Bucket("b").create(5, 5, BucketProperties(n=2))
    found = first.merge(Bucket("b").with_intent(5)) if is_intended else first
    changed = found.change(9, BucketProperties(n=3))
    tagged = found.change(found.stamp, found.properties.with_documents(9, {"tags": "a"}))
    last = changed.merge(tagged).merge(rival).properties
    assert (last.n, last.document("tags")) == ((3, "a") if is_intended else (2, ""))


@given(st.lists(st.tuples(st.integers(1, 3), st.sampled_from("abc"), st.floats(0, 1)), max_size=30))
def test_only_one_request_at_a_time_can_claim_a_generation(
    asked: list[tuple[int, str, float]],
) -> None:
    """The same request may ask again. A claim ends after some time, or when a later generation is
    claimed."""
    claims, now = BucketLeaseTable(2.0), 0.0
    held: dict[int, tuple[str, float]] = {}
    for generation, request, later in asked:
        now += later
        held = {g: (r, end) for g, (r, end) in held.items() if end > now}
        free = max(held, default=0) < generation
        mine = held.get(generation, ("", 0.0))[0] == request and generation == max(held)
        assert claims.grant("b", generation, request, now) == (free or mine)
        if free:
            held = {generation: (request, now + 2.0)}


def test_expired_claims_are_forgotten() -> None:
    claims = BucketLeaseTable(2.0)
    for i in range(100):
        assert claims.grant(f"b{i}", 1, "r", i * 0.1)
    assert claims.lease_count <= 21
