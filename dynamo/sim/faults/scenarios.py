"""Scripted combinations of faults and requests that random scheduling rarely produces.

Bugs in hinted handoff and ring changes usually need several events in a specific order. Some seeds
therefore repeat a scenario, with random variations, instead of using independent faults.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from random import Random
from typing import Any

from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.sim.clients.workload import KNOWN, SMALL
from dynamo.sim.faults.ring_changes import STAYING_MIN
from dynamo.sim.world.plan import Script, rounded_fault

RETURNING_SHARE = 0.25
"""Probability that a run without ring changes uses the scenario `SITUATIONS["returning"]`."""
SHARES = {"absent": 0.3, "follower": 0.1, "rivals": 0.1}
"""Scenario probabilities in runs with ring changes."""
STAGED_SHARES = {"orphans": 0.03, "stalled": 0.03}
"""Probabilities of additional ring change scenarios, which take precedence over `SHARES`."""
PARTITIONS = {"orphans": 16}
"""Partition count overrides. With few partitions, a ring change leaves some nodes unaffected."""

SITUATIONS = {
    "absent": "A member is down or partitioned before a ring change, and returns after it.",
    "follower": "A member that clients write through is slow to follow a change of the ring.",
    "rivals": "Two changes of the ring are requested at the same moment, on members that cannot "
    "reach each other or only slowly.",
    "orphans": "A member leaves while the node that holds hints for it is partitioned, or "
    "shortly after it missed writes.",
    "stalled": "A member's disk stalls while it handles writes or a change of the ring, and others "
    "request a change as well.",
    "returning": "A member is repeatedly partitioned, also during hinted handoff.",
}

ALL = ("plain", "strict", "wide", "fast", "single")
LAST_S = 34.0
"""Length of the final period of a run, in which the "absent" scenario starts no new round."""
KEYS, MANY_KEYS = 8, 40
"""Default and increased number of distinct keys per scenario round."""
ZONE, COPIES = "z1", 3
"""The zone and replication factor in every simulated node's configuration."""
AGREEING_MIN = 5
"""The smallest ring that keeps a majority if two members are down."""


def situation(seed: int, changes: bool) -> str:
    """Return the name of a seed's scenario, or "". Set `changes` for a run with ring changes."""
    rng = Random(f"{seed}:situation")
    if not changes:
        return "returning" if rng.random() < RETURNING_SHARE else ""
    # A separate generator keeps the other seeds' scenarios stable if these probabilities change.
    shares = STAGED_SHARES
    scenario_rng = Random(f"{seed}:chosen scenes")
    staged = scenario_rng.choices(("", *shares), (1.0 - sum(shares.values()), *shares.values()))[0]
    return staged or rng.choices(("", *SHARES), (1.0 - sum(SHARES.values()), *SHARES.values()))[0]


def draw(
    rng: Random,
    what: str,
    *,
    names: Sequence[str],
    founders: int,
    clients: int,
    seconds: float,
    links: bool,
) -> Script:
    """Generate the scenario `what`, a key of `SITUATIONS`, with operations numbered from 0.

    `founders` is the initial ring size, or 0 for all nodes. If `links`, no node is killed.
    """
    stage = _Stage(rng, list(names), founders or len(names), clients, seconds, links)
    getattr(stage, what)()
    stage.faults = sorted((f for f in stage.faults if f.at < seconds), key=lambda fault: fault.at)
    return stage


class _Stage(Script):
    """A plan builder with one method per scenario."""

    def __init__(
        self,
        rng: Random,
        names: list[str],
        founders: int,
        clients: int,
        seconds: float,
        links: bool,
    ) -> None:
        super().__init__(rng, names, clients, first=0)
        self._inside = names[:founders]
        self._outside = names[founders:]
        self._seconds = seconds
        self._links = links
        self._round = 0

    # The scenarios, which `SITUATIONS` explains.

    def absent(self) -> None:
        rng = self.rng
        at = self.rng.uniform(2.0, 6.0)
        while at + LAST_S < self._seconds:
            who = rng.choice(self._inside)
            how = "partition" if self._links else rng.choice(("partition", "pause", "kill"))
            end = at + rng.uniform(15.0, 20.0)
            self._fault(at, how, (who,), end - at)
            rest = [name for name in self._inside if name != who]
            self._writes(at - 1.5, 1.5, 6, rest)
            self._writes(at + 1.0, 5.0, 14, rest)
            going = self._change(at + 6.0, rest, self._kinds("remove" if self._round else ""))
            self._writes(at + 6.5, 5.0, 16, [name for name in rest if name not in going])
            self._writes(end - 1.5, 3.0, 9, [who], ("strict",))
            self._reads(end, 5.0, 8, [who])
            at = end + rng.uniform(14.0, 18.0)
            self._round += 1

    def follower(self) -> None:
        rng = self.rng
        at = self.rng.uniform(2.0, 6.0)
        while at + 20.0 < self._seconds:
            who = rng.choice(self._inside)
            self._fault(at, "latency", (who,), 8.0, 0.15 * 5.0 ** rng.random())
            self._writes(at + 0.3, 6.0, 24, [who])
            self._writes(at + 0.3, 6.0, 8, self._inside)
            self._change(at + 1.0, [n for n in self._inside if n != who], self._kinds("remove"))
            at += rng.uniform(20.0, 26.0)
            self._round += 1

    def rivals(self) -> None:
        rng = self.rng
        at = self.rng.uniform(2.0, 6.0)
        while at + 20.0 < self._seconds:
            inside = rng.sample(self._inside, len(self._inside))
            half = inside[: len(inside) // 2]
            sides = (half, [name for name in inside if name not in half])
            apart = 0.05
            if rng.random() < 0.5:
                self._fault(at, "partition", tuple(half), 12.0)
            else:
                # The second change is proposed by a member that does not yet know that the first
                # one was decided.
                slow = 0.03 * 10.0 ** rng.random()
                self._fault(at, "latency", tuple(self.names), 12.0, slow)
                apart = 6.0 * slow
            for side, least in zip(sides, (0.0, apart / 3), strict=True):
                then = at + 0.5 + max(least, rng.uniform(0.0, 1.0) * apart * (least > 0.0))
                self._change(then, side, self._kinds("remove"), 1)
            self._writes(at, 10.0, 10, self._inside)
            at += rng.uniform(22.0, 28.0)
            self._round += 1

    def orphans(self) -> None:
        """Leave some keys stored only on a fallback, then remove their owner from the ring.

        The fallback must redirect its hints to the new owners.
        """
        rng = self.rng
        at = self.rng.uniform(2.0, 4.0)
        # With more members, it is more likely that some are not affected when one leaves.
        self._change(at, self._inside, ("join",) if self._outside else ())
        at += 8.0
        while at + 24.0 < self._seconds and len(self._inside) > STAYING_MIN + 1:
            gone, keeper = rng.choice(self._unconcerned() or [tuple(rng.sample(self._inside, 2))])
            rest = [name for name in self._inside if name not in (gone, keeper)]
            if self._links or not self._round % 2:
                # Start writing once the isolated node considers all others dead.
                self._fault(at, "partition", (keeper,), rng.uniform(18.0, 20.0))
                self._writes(at + 9.0, 8.0, 70, [keeper], ("single", "fast", "plain"), MANY_KEYS)
                self._change(at + 4.0, [gone], ("leave",))
            else:
                self._fault(at, "partition", (gone,), 8.0)
                self._writes(at + 2.0, 5.0, 60, [*rest, keeper], ("single",), MANY_KEYS)
                self._writes(at + 2.0, 5.0, 12, [gone], ("plain", "fast"))
                self._fault(at + 7.0, "remove", (gone,), 28.0, rng.uniform(0.0, 0.59))
                self._inside = [name for name in self._inside if name != gone]
            self._writes(at + 9.5, 8.0, 12, rest, ("single", "fast"), MANY_KEYS)
            self._reads(at + 20.0, 5.0, 10, [*rest, keeper])
            at += rng.uniform(26.0, 28.0)
            self._round += 1

    def _unconcerned(self) -> list[tuple[str, ...]]:
        """Return node pairs (a, b) where decommissioning a does not change b's partitions at N=1.

        The ring change then completes without waiting for b.
        """
        now = self._primary_owners(self._inside)
        found: list[tuple[str, ...]] = []
        for gone in self._inside:
            then = self._primary_owners([name for name in self._inside if name != gone])
            changes = [pair for pair in zip(now, then, strict=True) if pair[0] != pair[1]]
            busy = {gone, *itertools.chain.from_iterable(changes)}
            found += [(gone, name) for name in self._inside if name not in busy]
        return found

    def _primary_owners(self, names: Sequence[str]) -> list[str]:
        """Return the primary owner of each partition in a ring of these members."""
        partitions = PARTITIONS["orphans"]
        ring = Ring([RingMember(name, ZONE) for name in names], partitions, COPIES)
        return [ring.ranking(partition)[0] for partition in range(partitions)]

    def stalled(self) -> None:
        """Stall a member's disk while it proposes a ring change or coordinates writes.

        The member cannot announce its decided change, so others must learn it from the acceptors.
        Its writes use the old ring and arrive late.
        """
        rng = self.rng
        at = self.rng.uniform(2.0, 6.0)
        while at + 20.0 < self._seconds and len(self._inside) > STAYING_MIN:
            who, other = rng.sample(self._inside, 2)
            self._fault(at, "disk_stalled", (who,), rng.uniform(3.0, 4.5))
            if self._round % 2:
                # Both decommissions are cancelled shortly afterwards.
                self._fault(at - 0.4, "leave", (who,), 8.0, 0.1 * rng.random())
                self._fault(at + rng.uniform(0.0, 1.0), "leave", (other,), 8.0, 0.1 * rng.random())
            else:
                self._change(at - 0.4, [other], ("leave",))
                self._outside.append(other)
            rest = [name for name in self._inside if name != who]
            self._writes(at + 0.3, 2.5, 40, [who], keys=MANY_KEYS)
            self._writes(at, 6.0, 6, rest)
            if len(self._inside) < AGREEING_MIN:
                self._change(at + 9.0, rest, ("join",))
            at += rng.uniform(17.0, 20.0)
            self._round += 1

    def returning(self) -> None:
        rng = self.rng
        at = self.rng.uniform(2.0, 6.0)
        count = rng.choice((1, 1, 2)) if len(self._inside) > 3 else 1
        away = rng.sample(self._inside, count)
        rest = [name for name in self._inside if name not in away]
        while at + 20.0 < self._seconds:
            lasts = rng.uniform(5.0, 7.0)
            self._fault(at, "partition", tuple(away), lasts)
            self._outage(at + 2.5, lasts - 2.5, 12, rest)
            at += lasts
            if rng.random() < 0.6:
                self._interrupt(at, away[0], rest)
            at += rng.uniform(7.0, 11.0)

    def _interrupt(self, at: float, who: str, rest: Sequence[str]) -> None:
        """Stall and pause a member during hinted handoff, so it acks after being marked down."""
        begins = at + self.rng.uniform(0.5, 2.5)
        ends = begins + 3.0
        self._fault(at - 0.3, "disk_stalled", (who,), ends + 0.1 - at + 0.3)
        self._fault(begins, "pause", (who,), 3.0)
        self._outage(begins + 1.5, 1.5, 14, rest)

    # Building blocks.

    def _kinds(self, but: str = "") -> tuple[str, ...]:
        """Return the ring change types that are currently possible, excluding `but`."""
        going = [k for k in ("leave", "remove", "remove") if k != but]
        many = len(self._inside) > STAYING_MIN
        found = [*(going if many else ()), *(("join",) if self._outside else ())]
        return tuple(k for k in found if not (self._links and k == "remove"))

    def _change(
        self, at: float, among: Sequence[str], kinds: Sequence[str], most: int = 2
    ) -> list[str]:
        """Add a random ring change from `kinds`, and return the members that it removes."""
        rng = self.rng
        if not kinds or not among:
            return []
        kind = rng.choice(kinds)
        if kind == "join":
            come = self._outside[: rng.randint(1, most)]
            self._outside = self._outside[len(come) :]
            self._inside = [*self._inside, *come]
            self._fault(at, kind, tuple(come), 10.0)
            return []
        name = rng.choice(among)
        self._inside = [n for n in self._inside if n != name]
        # An `amount` below 0.3 would cancel the change.
        amount = rng.uniform(0.0, 0.9) if kind == "remove" else rng.uniform(0.3, 1.0)
        self._fault(at, kind, (name,), 28.0 if kind == "remove" else 18.0, amount)
        return [name]

    def _fault(
        self, at: float, kind: str, targets: tuple[str, ...], seconds: float, amount: float = 0.0
    ) -> None:
        self.faults.append(rounded_fault(max(at, 0.0), kind, targets, seconds, amount))

    def _writes(
        self,
        at: float,
        span: float,
        count: int,
        entries: Sequence[str],
        buckets: Sequence[str] = ALL,
        keys: int = KEYS,
    ) -> None:
        """Add creates, updates and deletes that carry a causal context."""
        rng = self.rng
        for _ in range(count):
            key = f"{KNOWN}{self._round}scene{rng.randrange(keys)}"
            kind = rng.choice(("create", "create", "update", "delete"))
            self._do(at + rng.uniform(0.0, span), kind, rng.choice(entries), buckets, key)

    def _outage(self, at: float, span: float, count: int, entries: Sequence[str]) -> None:
        """Add creates and deletes on a few keys that all rounds share."""
        rng = self.rng
        for _ in range(count):
            key = f"{KNOWN}away{rng.randrange(KEYS)}"
            kind = rng.choice(("create", "create", "delete"))
            then = at + rng.uniform(0.0, span)
            entry = rng.choice(entries)
            self._do(then, kind, entry, ("single", "plain", "plain", "fast"), key)

    def _reads(self, at: float, span: float, count: int, entries: Sequence[str]) -> None:
        rng = self.rng
        for _ in range(count):
            key = f"{KNOWN}{self._round}scene{rng.randrange(KEYS)}"
            then = at + rng.uniform(0.0, span)
            entry = rng.choice(entries)
            self._do(then, "get", entry, ALL, key, options={"r": "1"})

    def _do(
        self, at: float, kind: str, entry: str, buckets: Sequence[str], key: str, **more: Any
    ) -> None:
        more |= {"client": self.any_client(), "bucket": self.rng.choice(buckets), "key": key}
        size = 0 if kind in ("delete", "get") else self.rng.randint(*SMALL)
        self.add(at, kind, entry=entry, seen=kind in ("update", "delete"), size=size, **more)
