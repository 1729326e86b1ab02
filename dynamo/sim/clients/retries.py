"""Generates retry-heavy plans.

Nodes are repeatedly paused, partitioned or killed in mid-request. Clients time out within
milliseconds, retry on another node, and keep using the same files, so attempts overlap and the
first often arrives last. One clock is skewed by less than the cluster corrects.

The plans also delete versions by id, and resend acknowledged writes both inside and outside the
idempotency window.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from dynamo.kernel.model.record import REPLACED_MAX, RETRIED_MS
from dynamo.sim.clients.races import EXACT
from dynamo.sim.world.plan import (
    LASTING_S,
    Plan,
    PlannedFault,
    Script,
    in_order,
)

SECONDS = 40.0
FIRST_S = 6.0
CLIENTS = 6
SIZES = (3, 3, 4, 5, 5)
CLOCK_ERRORS_S = (0.3, 0.3, 0.9, -0.3, 0.0)
SHARES = {"exact": 2, "versioned": 3, "suspended": 1, "latest": 1, "plain": 3, "strict": 2}
"""Bucket selection weights."""

DEDUPLICATING_BUCKETS = ("exact", "versioned", "suspended", "strict")
"""The buckets that guarantee deduplication of acknowledged writes."""

CLIENT_TIMEOUTS_S = (0.01, 0.03, 0.1)
TIME_PASSES_SHARE = 0.25
"""Fraction of runs that end by advancing all clocks past the idempotency window."""


def draw(seed: int, *, links: bool) -> Plan:
    """Generate a seed's plan. If `links`, use only network faults."""
    rng = Random(f"{seed}:retries")
    names = [f"n{number}" for number in range(1, rng.choice(SIZES) + 1)]
    drawing = _Drawing(rng, names, CLIENTS)
    error_s = rng.choice(CLOCK_ERRORS_S)
    drawing.faults.append(PlannedFault(0.0, "clock_jump", ("n1",), SECONDS, error_s))
    at = FIRST_S
    while at < SECONDS - 6.0:
        at += drawing.hitch(at, links=links) + 1.5
    drawing.outlast_by_writes(rng.uniform(0.0, SECONDS - 10.0))
    if rng.random() < TIME_PASSES_SHARE:
        drawing.outlast_by_time(SECONDS - 1.0)
    return Plan(
        seed=seed,
        size=len(names),
        clients=CLIENTS,
        seconds=SECONDS,
        operations=in_order(drawing.operations),
        faults=tuple(drawing.faults),
    )


class _Drawing(Script):
    def hitch(self, at: float, *, links: bool) -> float:
        """Add a brief node fault with overlapping requests. Return its duration in seconds."""
        rng = self.rng
        slow = rng.choice(("n1", "n1", *self.names[:3]))
        others = [name for name in self.names if name != slow]
        lasts = rng.choice((1.0, 1.0, 1.0, 4.0)) * rng.uniform(0.3, 1.0)
        kind = "hold" if links else rng.choice(("hold", "hold", "pause", "kill"))
        self.faults.append(PlannedFault(at, kind, (slow,), lasts))
        if len(others) > 2 and rng.random() < 0.4:
            # A retry stored only on fallbacks is invisible to the first attempt.
            away = tuple(rng.sample(others, 2))
            longer = lasts + rng.uniform(0.0, 0.5)
            self.faults.append(PlannedFault(at, "partition", away, longer))
        for client in range(CLIENTS - 1):
            file = self._file(client, rng.choices(list(SHARES), list(SHARES.values()))[0])
            self._overlap(at, slow, others, file)
            for _ in range(2):
                self._add(at + lasts + rng.uniform(0.0, 0.5), "get", self.names, **file)
        self._repeat(
            at - 0.4, self._file(CLIENTS - 1, rng.choice(DEDUPLICATING_BUCKETS)), rng.randint(0, 3)
        )
        return lasts

    def outlast_by_writes(self, at: float) -> None:
        """Add a write that is resent after later writes have evicted its idempotency key."""
        file = self._file(CLIENTS - 1, self.rng.choice(("exact", "strict", "plain")))
        self._repeat(at, file, REPLACED_MAX + 2, "repeat_late")

    def outlast_by_time(self, at: float) -> None:
        """Add writes that are resent after their idempotency keys have expired."""
        jump_s = RETRIED_MS / 1000 + 60.0
        self.faults += [PlannedFault(at, "clock_jump", (n,), LASTING_S, jump_s) for n in self.names]
        for client, bucket in enumerate(DEDUPLICATING_BUCKETS):
            file = self._file(client, bucket)
            first = self._add_repeatable(at - 1.0, "put", **file)
            last = self._add_repeatable(at + 0.1, "put", **file)
            last = self._add_repeatable(at + 0.1, "put", after=last, **file)
            self._add(at + 0.1, "repeat_late", self.names, after=last, of=first, **file)

    def _overlap(self, at: float, slow: str, others: Sequence[str], file: dict[str, Any]) -> None:
        """Add a write that reaches the node `slow` just before its fault, and follow-up
        requests."""
        rng = self.rng
        bucket = file["bucket"]
        self._add(at - 0.4, "put", [slow], **file)
        at -= rng.uniform(-0.002, 0.006)
        has_context = bucket not in EXACT and rng.random() < 0.5
        hasty = {"patience": rng.choice(CLIENT_TIMEOUTS_S), "again": rng.choice(others)}
        kind = rng.choice(("put", "put", "delete"))
        last = self._add(at, kind, [slow], seen=has_context and rng.random() < 0.4, **hasty, **file)
        if rng.random() < 0.3:
            self._add_repeatable(at + rng.uniform(0.0, 0.01), "put", **file)
        kinds = ["put", "put", "delete"]
        if bucket in EXACT:
            kinds += ["replace_if", "replace_if", "create_if"]
        if bucket == "versioned" and rng.random() < 0.5:
            kinds += ["delete_version"] * 4
        for kind in rng.choices(kinds, k=2):
            last = self._add(at, "get", others, after=last, **file)
            again = rng.choice(("", *others))
            last = self._add(at, kind, others, after=last, seen=has_context, again=again, **file)
        self._add(at, "versions" if bucket == "versioned" else "get", others, after=last, **file)

    def _repeat(self, at: float, file: dict[str, Any], between: int, kind: str = "repeat") -> None:
        """Add a write that is resent after its acknowledgement and `between` intervening writes."""
        last = self._add_repeatable(at, "put", **file)
        first = self.rng.choice(("put", "put", "delete"))
        repeated = last = self._add_repeatable(at, first, after=last, **file)
        for _ in range(between):
            last = self._add_repeatable(at, "put", after=last, **file)
        last = self._add(at + 0.5, kind, self.names, after=last, of=repeated, **file)
        self._add(at + 0.5, "get", self.names, after=last, **file)

    def _file(self, client: int, bucket: str) -> dict[str, Any]:
        """Return the `Operation` fields for a client and a fresh key."""
        return {"client": client, "bucket": bucket, "key": f"f/{len(self.operations)}"}

    def _add_repeatable(self, at: float, kind: str, **fields: Any) -> int:
        return self._add(at, kind, self.names, again=self.rng.choice(self.names), **fields)

    def _add(self, at: float, kind: str, entries: Sequence[str], **fields: Any) -> int:
        """Add an operation with a random coordinator from `entries`, and return its number."""
        entry = self.rng.choice(entries)
        size = 70_000 if self.rng.random() < 0.03 else 40
        return self.add(at, kind, entry=entry, size=size, **fields)
