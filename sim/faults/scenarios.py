"""Scripted combinations of faults and requests that random scheduling rarely produces.

Bugs in hinted handoff and ring changes usually need several events in a specific order. Some seeds
therefore repeat a scenario, with random variations, instead of using independent faults.
"""

from collections.abc import Sequence
from random import Random
from typing import Any

from dynamo.kernel.ring.ring import Ring, RingMember
from sim.clients.workload import CAUSAL_PREFIX, SMALL_SIZES
from sim.faults.ring_changes import RING_HOSTS_MIN
from sim.world.plan import PlanBuilder, PlanParameters, rounded_fault

RETURNING_SHARE = 0.25
"""Probability that a run without ring changes uses the scenario `SCENARIOS["returning"]`."""
SHARES = {"absent": 0.3, "follower": 0.1, "rivals": 0.1}
"""Scenario probabilities in runs with ring changes."""
PRIORITY_SHARES = {"orphans": 0.03, "stalled": 0.03}
"""Probabilities of additional ring change scenarios, which take precedence over `SHARES`."""
PARTITIONS = {"orphans": 16}
"""Partition count overrides. With few partitions, a ring change leaves some nodes unaffected."""

SCENARIOS = {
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

WRITE_BUCKETS = ("plain", "strict", "wide", "fast", "single")
QUIET_TAIL_S = 34.0
"""Length of the final period of a run, in which the "absent" scenario starts no new round."""
KEYS = 8
MANY_KEYS = 40
"""Default and increased number of distinct keys per scenario round."""
ZONE = "z1"
COPIES = 3
"""The zone and replication factor in every simulated node's configuration."""
MAJORITY_RING_MIN = 5
"""The smallest ring that keeps a majority if two members are down."""


def choose_scenario(seed: int, has_ring_changes: bool) -> str:
    """Return the name of a seed's scenario, or ""."""
    rng = Random(f"{seed}:situation")
    if not has_ring_changes:
        return "returning" if rng.random() < RETURNING_SHARE else ""
    # A separate generator keeps the other seeds' scenarios stable if these probabilities change.
    return _choose(Random(f"{seed}:chosen scenes"), PRIORITY_SHARES) or _choose(rng, SHARES)


def _choose(rng: Random, shares: dict[str, float]) -> str:
    return rng.choices(("", *shares), (1.0 - sum(shares.values()), *shares.values()))[0]


def draw_scenario(rng: Random, scenario: str, params: PlanParameters) -> PlanBuilder:
    """Generate `scenario`, a key of `SCENARIOS`, with operations numbered from 0."""
    script = _ScenarioPlanBuilder(rng, params)
    getattr(script, scenario)()
    script.faults = sorted((f for f in script.faults if f.at < params.seconds), key=lambda f: f.at)
    return script


class _ScenarioPlanBuilder(PlanBuilder):
    """A plan builder with one method per scenario."""

    def __init__(self, rng: Random, params: PlanParameters) -> None:
        super().__init__(rng, params.names, params.clients, first=0)
        self._members = list(params.names[: params.founders or None])
        self._spare_nodes = list(params.names[len(self._members) :])
        self._seconds = params.seconds
        self._links_only = params.links_only
        self._round = 0

    # The scenarios, which `SCENARIOS` explains.

    def absent(self) -> None:
        rng = self.rng
        start_s = self.rng.uniform(2.0, 6.0)
        while start_s + QUIET_TAIL_S < self._seconds:
            victim = rng.choice(self._members)
            fault_kind = (
                "partition" if self._links_only else rng.choice(("partition", "pause", "kill"))
            )
            end_s = start_s + rng.uniform(15.0, 20.0)
            self._add_fault(start_s, fault_kind, (victim,), end_s - start_s)
            other_nodes = [name for name in self._members if name != victim]
            self._add_writes(start_s - 1.5, 1.5, 6, other_nodes)
            self._add_writes(start_s + 1.0, 5.0, 14, other_nodes)
            leaving_nodes = self._add_ring_change(
                start_s + 6.0, other_nodes, self._possible_changes("remove" if self._round else "")
            )
            self._add_writes(
                start_s + 6.5, 5.0, 16, [name for name in other_nodes if name not in leaving_nodes]
            )
            self._add_writes(end_s - 1.5, 3.0, 9, [victim], ("strict",))
            self._add_reads(end_s, 5.0, 8, [victim])
            start_s = end_s + rng.uniform(14.0, 18.0)
            self._round += 1

    def follower(self) -> None:
        rng = self.rng
        start_s = self.rng.uniform(2.0, 6.0)
        while start_s + 20.0 < self._seconds:
            victim = rng.choice(self._members)
            self._add_fault(start_s, "latency", (victim,), 8.0, 0.15 * 5.0 ** rng.random())
            self._add_writes(start_s + 0.3, 6.0, 24, [victim])
            self._add_writes(start_s + 0.3, 6.0, 8, self._members)
            other_nodes = [name for name in self._members if name != victim]
            self._add_ring_change(start_s + 1.0, other_nodes, self._possible_changes("remove"))
            start_s += rng.uniform(20.0, 26.0)
            self._round += 1

    def rivals(self) -> None:
        rng = self.rng
        start_s = self.rng.uniform(2.0, 6.0)
        while start_s + 20.0 < self._seconds:
            members = rng.sample(self._members, len(self._members))
            half = members[: len(members) // 2]
            sides = (half, [name for name in members if name not in half])
            gap_s = 0.05
            if rng.random() < 0.5:
                self._add_fault(start_s, "partition", tuple(half), 12.0)
            else:
                # The second change is proposed by a member that does not yet know that the first
                # one was decided.
                latency_s = 0.03 * 10.0 ** rng.random()
                self._add_fault(start_s, "latency", tuple(self.names), 12.0, latency_s)
                gap_s = 6.0 * latency_s
            for side, is_second in zip(sides, (False, True), strict=True):
                delay_s = max(gap_s / 3, rng.uniform(0.0, 1.0) * gap_s)
                change_s = start_s + 0.5 + (delay_s if is_second else 0.0)
                self._add_ring_change(change_s, side, self._possible_changes("remove"), 1)
            self._add_writes(start_s, 10.0, 10, self._members)
            start_s += rng.uniform(22.0, 28.0)
            self._round += 1

    def orphans(self) -> None:
        """Leave some keys stored only on a fallback, then remove their owner from the ring.

        The fallback must redirect its hints to the new owners.
        """
        rng = self.rng
        start_s = self.rng.uniform(2.0, 4.0)
        # With more members, it is more likely that some are not affected when one leaves.
        self._add_ring_change(start_s, self._members, ("join",) if self._spare_nodes else ())
        start_s += 8.0
        while start_s + 24.0 < self._seconds and len(self._members) > RING_HOSTS_MIN + 1:
            leaver, fallback = rng.choice(
                self._unaffected_pairs() or [tuple(rng.sample(self._members, 2))]
            )
            other_nodes = [name for name in self._members if name not in (leaver, fallback)]
            if self._links_only or not self._round % 2:
                # Start writing once the isolated node considers all others dead.
                self._add_fault(start_s, "partition", (fallback,), rng.uniform(18.0, 20.0))
                self._add_writes(
                    start_s + 9.0, 8.0, 70, [fallback], ("single", "fast", "plain"), MANY_KEYS
                )
                self._add_ring_change(start_s + 4.0, [leaver], ("leave",))
            else:
                self._add_fault(start_s, "partition", (leaver,), 8.0)
                self._add_writes(
                    start_s + 2.0, 5.0, 60, [*other_nodes, fallback], ("single",), MANY_KEYS
                )
                self._add_writes(start_s + 2.0, 5.0, 12, [leaver], ("plain", "fast"))
                self._add_fault(start_s + 7.0, "remove", (leaver,), 28.0, rng.uniform(0.0, 0.59))
                self._members = [name for name in self._members if name != leaver]
            self._add_writes(start_s + 9.5, 8.0, 12, other_nodes, ("single", "fast"), MANY_KEYS)
            self._add_reads(start_s + 20.0, 5.0, 10, [*other_nodes, fallback])
            start_s += rng.uniform(26.0, 28.0)
            self._round += 1

    def _unaffected_pairs(self) -> list[tuple[str, ...]]:
        """Return node pairs (a, b) where decommissioning a does not change b's partitions at N=1.

        The ring change then completes without waiting for b.
        """
        old_owners = self._primary_owners(self._members)
        pairs: list[tuple[str, ...]] = []
        for leaver in self._members:
            new_owners = self._primary_owners([name for name in self._members if name != leaver])
            changes = [{a, b} for a, b in zip(old_owners, new_owners, strict=True) if a != b]
            affected_nodes = {leaver}.union(*changes)
            pairs += [(leaver, name) for name in self._members if name not in affected_nodes]
        return pairs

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
        start_s = self.rng.uniform(2.0, 6.0)
        while start_s + 20.0 < self._seconds and len(self._members) > RING_HOSTS_MIN:
            victim, rival = rng.sample(self._members, 2)
            self._add_fault(start_s, "disk_stalled", (victim,), rng.uniform(3.0, 4.5))
            if self._round % 2:
                # Both decommissions are cancelled shortly afterwards.
                self._add_fault(start_s - 0.4, "leave", (victim,), 8.0, 0.1 * rng.random())
                self._add_fault(
                    start_s + rng.uniform(0.0, 1.0), "leave", (rival,), 8.0, 0.1 * rng.random()
                )
            else:
                self._add_ring_change(start_s - 0.4, [rival], ("leave",))
                self._spare_nodes.append(rival)
            other_nodes = [name for name in self._members if name != victim]
            self._add_writes(start_s + 0.3, 2.5, 40, [victim], keys=MANY_KEYS)
            self._add_writes(start_s, 6.0, 6, other_nodes)
            if len(self._members) < MAJORITY_RING_MIN:
                self._add_ring_change(start_s + 9.0, other_nodes, ("join",))
            start_s += rng.uniform(17.0, 20.0)
            self._round += 1

    def returning(self) -> None:
        rng = self.rng
        start_s = self.rng.uniform(2.0, 6.0)
        count = rng.choice((1, 1, 2)) if len(self._members) > 3 else 1
        isolated_nodes = rng.sample(self._members, count)
        other_nodes = [name for name in self._members if name not in isolated_nodes]
        while start_s + 20.0 < self._seconds:
            duration_s = rng.uniform(5.0, 7.0)
            self._add_fault(start_s, "partition", tuple(isolated_nodes), duration_s)
            self._add_outage_writes(start_s + 2.5, duration_s - 2.5, 12, other_nodes)
            start_s += duration_s
            if rng.random() < 0.6:
                self._interrupt_handoff(start_s, isolated_nodes[0], other_nodes)
            start_s += rng.uniform(7.0, 11.0)

    def _interrupt_handoff(self, start_s: float, victim: str, other_nodes: Sequence[str]) -> None:
        """Stall and pause a member during hinted handoff, so it acks after being marked down."""
        pause_start_s = start_s + self.rng.uniform(0.5, 2.5)
        pause_end_s = pause_start_s + 3.0
        self._add_fault(start_s - 0.3, "disk_stalled", (victim,), pause_end_s + 0.1 - start_s + 0.3)
        self._add_fault(pause_start_s, "pause", (victim,), 3.0)
        self._add_outage_writes(pause_start_s + 1.5, 1.5, 14, other_nodes)

    # Building blocks.

    def _possible_changes(self, excluded_kind: str = "") -> tuple[str, ...]:
        """Return the ring change types that are currently possible, excluding `excluded_kind`."""
        leave_kinds = [kind for kind in ("leave", "remove", "remove") if kind != excluded_kind]
        can_shrink = len(self._members) > RING_HOSTS_MIN
        kinds = [*(leave_kinds if can_shrink else ()), *(("join",) if self._spare_nodes else ())]
        return tuple(kind for kind in kinds if not (self._links_only and kind == "remove"))

    def _add_ring_change(
        self, start_s: float, candidates: Sequence[str], kinds: Sequence[str], joins_max: int = 2
    ) -> list[str]:
        """Add a random ring change from `kinds`, and return the members that it removes."""
        rng = self.rng
        if not kinds or not candidates:
            return []
        kind = rng.choice(kinds)
        if kind == "join":
            joining_nodes = self._spare_nodes[: rng.randint(1, joins_max)]
            self._spare_nodes = self._spare_nodes[len(joining_nodes) :]
            self._members = [*self._members, *joining_nodes]
            self._add_fault(start_s, kind, tuple(joining_nodes), 10.0)
            return []
        name = rng.choice(candidates)
        self._members = [n for n in self._members if n != name]
        # An `amount` below 0.3 would cancel the change.
        amount = rng.uniform(0.0, 0.9) if kind == "remove" else rng.uniform(0.3, 1.0)
        self._add_fault(start_s, kind, (name,), 28.0 if kind == "remove" else 18.0, amount)
        return [name]

    def _add_fault(
        self, start_s: float, kind: str, targets: Sequence[str], seconds: float, amount: float = 0.0
    ) -> None:
        self.faults.append(rounded_fault(max(start_s, 0.0), kind, targets, seconds, amount))

    def _add_writes(
        self,
        start_s: float,
        span_s: float,
        count: int,
        coordinators: Sequence[str],
        buckets: Sequence[str] = WRITE_BUCKETS,
        keys: int = KEYS,
    ) -> None:
        """Add creates, updates and deletes that carry a causal context."""
        rng = self.rng
        for _ in range(count):
            key = f"{CAUSAL_PREFIX}{self._round}scene{rng.randrange(keys)}"
            kind = rng.choice(("create", "create", "update", "delete"))
            self._add_operation(
                start_s + rng.uniform(0.0, span_s), kind, rng.choice(coordinators), buckets, key
            )

    def _add_outage_writes(
        self, start_s: float, span_s: float, count: int, coordinators: Sequence[str]
    ) -> None:
        """Add creates and deletes on a few keys that all rounds share."""
        rng = self.rng
        for _ in range(count):
            key = f"{CAUSAL_PREFIX}away{rng.randrange(KEYS)}"
            kind = rng.choice(("create", "create", "delete"))
            due_s = start_s + rng.uniform(0.0, span_s)
            coordinator = rng.choice(coordinators)
            self._add_operation(due_s, kind, coordinator, ("single", "plain", "plain", "fast"), key)

    def _add_reads(
        self, start_s: float, span_s: float, count: int, coordinators: Sequence[str]
    ) -> None:
        rng = self.rng
        for _ in range(count):
            key = f"{CAUSAL_PREFIX}{self._round}scene{rng.randrange(KEYS)}"
            due_s = start_s + rng.uniform(0.0, span_s)
            coordinator = rng.choice(coordinators)
            self._add_operation(due_s, "get", coordinator, WRITE_BUCKETS, key, options={"r": "1"})

    def _add_operation(
        self,
        start_s: float,
        kind: str,
        coordinator: str,
        buckets: Sequence[str],
        key: str,
        **fields: Any,
    ) -> None:
        fields |= {"client": self.pick_client(), "bucket": self.rng.choice(buckets), "key": key}
        size = 0 if kind in ("delete", "get") else self.rng.randint(*SMALL_SIZES)
        self.add(
            start_s, kind, entry=coordinator, seen=kind in ("update", "delete"), size=size, **fields
        )
