"""Generates pauses of a node or its network that leave stale requests in its sockets.

Clients use keys and buckets whose primary owner is paused, and then make newer changes through
other nodes. When the node resumes, the stale requests must not undo those changes.

The same workload accompanies gray failures: a blocked port or a completely full disk.
"""

from collections.abc import Iterator, Sequence
from itertools import count
from random import Random
from typing import Any

import attrs

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.ring.ring import Ring, RingMember
from sim.clients.workload import BUCKETS, CAUSAL_PREFIX, SMALL_SIZES
from sim.faults.faults import log_uniform
from sim.faults.network import FIREWALLS, LINK_KINDS
from sim.faults.scenarios import COPIES, ZONE
from sim.world.plan import PlanBuilder, PlanParameters, rounded_fault

PAUSE_SHARE = 0.3
"""Fraction of runs with pauses."""

NAMESPACE = b"buckets!"
"""The ring namespace in which bucket names are hashed to choose their coordinator."""

BUCKET_PREFIX = "nap"
"""Name prefix of the buckets that are changed around a pause."""

TIMEOUTS_S = (0.15, 0.3, 1.0, 2.0, 5.0, 10.0)
"""The nodes' internal timeouts. Pauses that slightly exceed one find the most bugs."""
SHORTEST_S = 0.1
LONGEST_S = 60.0

KINDS = ("pause", "pause", "pause", "pause", "hold", "hold", "disk_stalled")
"""Pause fault types, repeated for weighting."""
GRAY_FAILURES = (*FIREWALLS, "port_closed", "stream_stall", "disk_filled", "disk_filled")
"""Gray failure types, in which the node keeps running."""
GRAY_FAILURE_SHARE = 0.3
"""Fraction of runs with gray failures instead of pauses."""
CLIENT_TIMEOUTS_S = (0.2, 0.5, 1.0, 2.5)
"""Choices for the client timeout."""
KEYS = 5
"""Number of keys written around each pause."""
KEY_BUCKETS = ("plain", "latest", "latest", "strict", "single", "fast")
LEAD_S = 1.5
"""Maximum lead time for creating keys and buckets before a pause."""
QUIET_TAIL_S = 8.0
"""Length of the final period of a run, in which no new pause starts."""
RETRYABLE_KINDS = ("put", "delete")
"""Operation types that can be retried with an idempotency key."""


def choose_pause_kinds(rng: Random, *, links_only: bool) -> tuple[str, ...]:
    """Choose pauses, gray failures or neither for a run. If `links_only`, no disk is filled."""
    roll = rng.random()
    if roll < PAUSE_SHARE:
        return KINDS
    if roll < PAUSE_SHARE + GRAY_FAILURE_SHARE:
        return tuple([kind for kind in GRAY_FAILURES if kind in LINK_KINDS or not links_only])
    return ()


def draw_pauses(
    rng: Random, params: PlanParameters, partitions: int, kinds: Sequence[str], first: int
) -> PlanBuilder:
    """Generate pauses of the initial members, with concurrent client operations."""
    names = params.names[: params.founders or None]
    seconds = params.seconds
    ring = Ring([RingMember(name, ZONE) for name in names], partitions, COPIES)
    script = _PausePlanBuilder(rng, names, params.clients, first, ring=ring)
    start_s = rng.uniform(LEAD_S, 0.4 * seconds)
    while start_s < seconds - QUIET_TAIL_S:
        duration_s = _draw_duration(rng)
        script.add_pause(start_s, duration_s, kinds)
        start_s += duration_s + rng.uniform(10.0, 40.0)
    # Drop operations that would overlap the final checks.
    script.operations = [operation for operation in script.operations if operation.at < seconds]
    return script


def _draw_duration(rng: Random) -> float:
    """Choose the duration of a pause, in seconds."""
    if rng.random() < 0.7:
        return rng.choice(TIMEOUTS_S) * rng.uniform(1.0, 1.5)
    return log_uniform(rng, SHORTEST_S, LONGEST_S)


@attrs.define(eq=False, repr=False)
class _PausePlanBuilder(PlanBuilder):
    """Builds a run's pauses and the client operations around them."""

    _ring: Ring = attrs.field(kw_only=True)
    _name_counter: Iterator[int] = attrs.field(factory=lambda: count(1), init=False)
    """Counter for unique key and bucket names."""

    def add_pause(self, start_s: float, duration_s: float, kinds: Sequence[str]) -> None:
        """Add a pause of a random node, and operations that depend on that node."""
        paused_node = self.rng.choice(self.names)
        kind = self.rng.choice(kinds)
        self.faults.append(rounded_fault(start_s, kind, [paused_node], duration_s))
        for _ in range(KEYS):
            self._add_paused_owner_writes(start_s, duration_s, paused_node)
        self._add_bucket_recreation(start_s, duration_s, paused_node)

    def _add_paused_owner_writes(self, start_s: float, duration_s: float, paused_node: str) -> None:
        """Add a write whose primary owner is paused, followed by overwrites through other nodes."""
        rng = self.rng
        bucket = self.rng.choice(KEY_BUCKETS)
        is_blind = bucket == "latest" or rng.random() < 0.6
        key, other_nodes = self._new_key(bucket, "f/" if is_blind else CAUSAL_PREFIX, paused_node)
        fields = {"client": self.pick_client(), "bucket": bucket, "key": key}
        kinds = ("put", "put", "create", "delete", "erase") if is_blind else ("update", "delete")

        def add_write(due_s: float, kind: str, coordinator: str, **extra_fields: Any) -> int:
            may_have_context = kind in ("delete", "erase", "put") and rng.random() < 0.3
            has_context = kind != "create" and (not is_blind or may_have_context)
            return self._add_operation(
                at=due_s, kind=kind, entry=coordinator, seen=has_context, **fields, **extra_fields
            )

        if not is_blind or rng.random() < 0.7:
            add_write(start_s - rng.uniform(0.5, LEAD_S), "create", rng.choice(self.names))
            self._add_operation(
                at=start_s - 0.3, kind="get", entry=rng.choice(other_nodes), **fields
            )
        kind = rng.choice(kinds)
        (coordinator, timeout_s) = self._pick_coordinator(other_nodes, paused_node, 0.4)
        retry_node = rng.choice(other_nodes) if timeout_s and rng.random() < 0.5 else ""
        retry_node = retry_node if kind in RETRYABLE_KINDS else ""
        sent_s = start_s + rng.uniform(0.0, min(duration_s, 1.0))
        last_number = add_write(sent_s, kind, coordinator, patience=timeout_s, again=retry_node)
        for _ in range(rng.choice((1, 1, 2))):
            kind = kind if rng.random() < 0.3 else rng.choice(kinds)
            last_number = add_write(sent_s, kind, rng.choice(other_nodes), after=last_number)
        read_s = start_s + duration_s + rng.uniform(0.5, 3.0)
        self._add_operation(at=read_s, kind="get", entry=rng.choice(self.names), **fields)

    def _add_bucket_recreation(self, start_s: float, duration_s: float, paused_node: str) -> None:
        """Delete, recreate and write to a bucket whose coordinator is paused."""
        rng = self.rng
        name = self._new_bucket_name(paused_node)
        fields = {"client": self.pick_client(), "bucket": name}
        other_nodes = [node for node in self.names if node != paused_node]

        def add_request(due_s: float, kind: str, coordinator: str, **extra_fields: Any) -> int:
            key = "" if kind.startswith("bucket_") else f"f/{rng.randrange(2)}"
            return self._add_operation(
                at=due_s, kind=kind, entry=coordinator, key=key, **fields, **extra_fields
            )

        if rng.random() < 0.8:
            last_number = add_request(start_s - LEAD_S, "bucket_put", rng.choice(self.names))
            add_request(start_s - LEAD_S, "put", rng.choice(self.names), after=last_number)
        coordinator, timeout_s = self._pick_coordinator(other_nodes, paused_node, 0.3)
        sent_s = start_s + rng.uniform(0.0, min(duration_s, 1.0))
        last_number = add_request(sent_s, "bucket_delete", coordinator, patience=timeout_s)
        repeated_kinds = ("bucket_delete",) if rng.random() < 0.3 else ()
        for kind in (*repeated_kinds, "bucket_put", "put", "put"):
            last_number = add_request(sent_s, kind, rng.choice(other_nodes), after=last_number)
        add_request(start_s + duration_s + rng.uniform(0.5, 3.0), "get", rng.choice(self.names))

    def _pick_coordinator(
        self, other_nodes: Sequence[str], paused_node: str, share: float
    ) -> tuple[str, float]:
        """Choose a request's coordinator and client timeout (0 for the default).

        With probability `share`, choose the paused node, with a short timeout.
        """
        if self.rng.random() < share:
            return paused_node, self.rng.choice(CLIENT_TIMEOUTS_S)
        return self.rng.choice(other_nodes), self.rng.choice((0.0, *CLIENT_TIMEOUTS_S))

    def _new_key(self, bucket: str, prefix: str, primary: str) -> tuple[str, list[str]]:
        """Return a new key whose primary owner is `primary`, and candidate coordinators.

        The candidates are the key's non-owners, or its other owners if every node is an owner.
        """
        bucket_id = Bucket(bucket, generation=1).bucket_id
        while True:
            key = f"{prefix}nap{next(self._name_counter)}"
            ranking = self._ranking(bucket_id, key)
            if ranking[0] == primary:
                non_owners = list(ranking[BUCKETS[bucket].n or COPIES :])
                return key, non_owners or list(ranking[1:])

    def _new_bucket_name(self, coordinator: str) -> str:
        """Return a new bucket name whose changes are coordinated by `coordinator`."""
        while True:
            name = f"{BUCKET_PREFIX}{next(self._name_counter)}"
            if self._ranking(NAMESPACE, name)[0] == coordinator:
                return name

    def _ranking(self, bucket_id: bytes, key: str) -> tuple[str, ...]:
        return self._ring.ranking(self._ring.partition(bucket_id, key.encode()))

    def _add_operation(self, *, at: float, kind: str, **fields: Any) -> int:
        size = self.rng.randint(*SMALL_SIZES) if kind in ("create", "put", "update") else 0
        return self.add(at, kind, size=size, **fields)
