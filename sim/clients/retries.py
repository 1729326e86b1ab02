"""Generates retry-heavy plans.

Nodes are repeatedly paused, partitioned or killed in mid-request. Clients time out within
milliseconds, retry on another node, and keep using the same files, so attempts overlap and the
first often arrives last. One clock is skewed by less than the cluster corrects.

The plans also delete versions by id, and resend acknowledged writes both inside and outside the
idempotency window.
"""

from collections.abc import Sequence
from random import Random
from typing import Any

from dynamo.kernel.model.record import REPLACED_MAX, RETRIED_MS
from sim.clients.races import LINEARIZABLE_BUCKETS
from sim.world.plan import (
    UNTIL_END_S,
    Plan,
    PlanBuilder,
    PlannedFault,
    sort_operations,
)

SECONDS = 40.0
FIRST_FAULT_S = 6.0
CLIENTS = 6
SIZES = (3, 3, 4, 5, 5)
CLOCK_ERRORS_S = (0.3, 0.3, 0.9, -0.3, 0.0)
BUCKET_WEIGHTS = {"exact": 2, "versioned": 3, "suspended": 1, "latest": 1, "plain": 3, "strict": 2}
"""Bucket selection weights."""

DEDUPLICATING_BUCKETS = ("exact", "versioned", "suspended", "strict")
"""The buckets that guarantee deduplication of acknowledged writes."""

CLIENT_TIMEOUTS_S = (0.01, 0.03, 0.1)
KEY_EXPIRY_SHARE = 0.25
"""Fraction of runs that end by advancing all clocks past the idempotency window."""


def draw_retry_plan(seed: int, *, links_only: bool) -> Plan:
    """Generate a seed's plan. If `links_only`, use only network faults."""
    rng = Random(f"{seed}:retries")
    names = [f"n{number}" for number in range(1, rng.choice(SIZES) + 1)]
    script = _RetryPlanBuilder(rng, names, CLIENTS)
    error_s = rng.choice(CLOCK_ERRORS_S)
    script.faults.append(PlannedFault(0.0, "clock_jump", ("n1",), SECONDS, error_s))
    start_s = FIRST_FAULT_S
    while start_s < SECONDS - 6.0:
        start_s += script.add_brief_fault(start_s, links_only=links_only) + 1.5
    script.add_evicted_resend(rng.uniform(0.0, SECONDS - 10.0))
    if rng.random() < KEY_EXPIRY_SHARE:
        script.add_expired_resends(SECONDS - 1.0)
    return Plan(
        seed=seed,
        size=len(names),
        clients=CLIENTS,
        seconds=SECONDS,
        operations=sort_operations(script.operations),
        faults=tuple(script.faults),
    )


class _RetryPlanBuilder(PlanBuilder):
    def add_brief_fault(self, start_s: float, *, links_only: bool) -> float:
        """Add a brief node fault with overlapping requests. Return its duration in seconds."""
        rng = self.rng
        slow_node = rng.choice(("n1", "n1", *self.names[:3]))
        other_nodes = [name for name in self.names if name != slow_node]
        duration_s = rng.choice((1.0, 1.0, 1.0, 4.0)) * rng.uniform(0.3, 1.0)
        kind = "hold" if links_only else rng.choice(("hold", "hold", "pause", "kill"))
        self.faults.append(PlannedFault(start_s, kind, (slow_node,), duration_s))
        if len(other_nodes) > 2 and rng.random() < 0.4:
            # A retry stored only on fallbacks is invisible to the first attempt.
            isolated_nodes = tuple(rng.sample(other_nodes, 2))
            partition_s = duration_s + rng.uniform(0.0, 0.5)
            self.faults.append(PlannedFault(start_s, "partition", isolated_nodes, partition_s))
        for client in range(CLIENTS - 1):
            file = self._new_file_fields(
                client, rng.choices(list(BUCKET_WEIGHTS), list(BUCKET_WEIGHTS.values()))[0]
            )
            self._add_overlapping_attempts(start_s, slow_node, other_nodes, file)
            for _ in range(2):
                self._add_operation(
                    start_s + duration_s + rng.uniform(0.0, 0.5), "get", self.names, **file
                )
        self._add_resend(
            start_s - 0.4,
            self._new_file_fields(CLIENTS - 1, rng.choice(DEDUPLICATING_BUCKETS)),
            rng.randint(0, 3),
        )
        return duration_s

    def add_evicted_resend(self, start_s: float) -> None:
        """Add a write that is resent after later writes have evicted its idempotency key."""
        file = self._new_file_fields(CLIENTS - 1, self.rng.choice(("exact", "strict", "plain")))
        self._add_resend(start_s, file, REPLACED_MAX + 2, "repeat_late")

    def add_expired_resends(self, start_s: float) -> None:
        """Add writes that are resent after their idempotency keys have expired."""
        jump_s = RETRIED_MS / 1000 + 60.0
        self.faults += [
            PlannedFault(start_s, "clock_jump", (n,), UNTIL_END_S, jump_s) for n in self.names
        ]
        for client, bucket in enumerate(DEDUPLICATING_BUCKETS):
            file = self._new_file_fields(client, bucket)
            first_number = self._add_repeatable(start_s - 1.0, "put", **file)
            last_number = self._add_repeatable(start_s + 0.1, "put", **file)
            last_number = self._add_repeatable(start_s + 0.1, "put", after=last_number, **file)
            self._add_operation(
                start_s + 0.1, "repeat_late", self.names, after=last_number, of=first_number, **file
            )

    def _add_overlapping_attempts(
        self, start_s: float, slow_node: str, other_nodes: Sequence[str], file: dict[str, Any]
    ) -> None:
        """Add a write that reaches `slow_node` just before its fault, and follow-up requests."""
        rng = self.rng
        bucket = file["bucket"]
        self._add_operation(start_s - 0.4, "put", [slow_node], **file)
        start_s -= rng.uniform(-0.002, 0.006)
        has_context = bucket not in LINEARIZABLE_BUCKETS and rng.random() < 0.5
        retry_fields = {"patience": rng.choice(CLIENT_TIMEOUTS_S), "again": rng.choice(other_nodes)}
        kind = rng.choice(("put", "put", "delete"))
        last_number = self._add_operation(
            start_s,
            kind,
            [slow_node],
            seen=has_context and rng.random() < 0.4,
            **retry_fields,
            **file,
        )
        if rng.random() < 0.3:
            self._add_repeatable(start_s + rng.uniform(0.0, 0.01), "put", **file)
        kinds = ["put", "put", "delete"]
        if bucket in LINEARIZABLE_BUCKETS:
            kinds += ["replace_if", "replace_if", "create_if"]
        if bucket == "versioned" and rng.random() < 0.5:
            kinds += ["delete_version"] * 4
        for kind in rng.choices(kinds, k=2):
            last_number = self._add_operation(
                start_s, "get", other_nodes, after=last_number, **file
            )
            retry_node = rng.choice(("", *other_nodes))
            last_number = self._add_operation(
                start_s,
                kind,
                other_nodes,
                after=last_number,
                seen=has_context,
                again=retry_node,
                **file,
            )
        self._add_operation(
            start_s,
            "versions" if bucket == "versioned" else "get",
            other_nodes,
            after=last_number,
            **file,
        )

    def _add_resend(
        self, start_s: float, file: dict[str, Any], writes_between: int, kind: str = "repeat"
    ) -> None:
        """Add a write that is resent after its acknowledgement and `writes_between` others."""
        last_number = self._add_repeatable(start_s, "put", **file)
        write_kind = self.rng.choice(("put", "put", "delete"))
        repeated_number = last_number = self._add_repeatable(
            start_s, write_kind, after=last_number, **file
        )
        for _ in range(writes_between):
            last_number = self._add_repeatable(start_s, "put", after=last_number, **file)
        last_number = self._add_operation(
            start_s + 0.5, kind, self.names, after=last_number, of=repeated_number, **file
        )
        self._add_operation(start_s + 0.5, "get", self.names, after=last_number, **file)

    def _new_file_fields(self, client: int, bucket: str) -> dict[str, Any]:
        """Return the `Operation` fields for a client and a fresh key."""
        return {"client": client, "bucket": bucket, "key": f"f/{len(self.operations)}"}

    def _add_repeatable(self, start_s: float, kind: str, **fields: Any) -> int:
        return self._add_operation(
            start_s, kind, self.names, again=self.rng.choice(self.names), **fields
        )

    def _add_operation(
        self, start_s: float, kind: str, coordinators: Sequence[str], **fields: Any
    ) -> int:
        """Add an operation through one of `coordinators`, and return its number."""
        coordinator = self.rng.choice(coordinators)
        size = 70_000 if self.rng.random() < 0.03 else 40
        return self.add(start_s, kind, entry=coordinator, size=size, **fields)
