"""Generates the random client workload.

It uses buckets with different properties, each with a few hot keys and some cold or oddly named
ones. Writes to keys under "c/" always carry a causal context or are creates, so the oracle knows
exactly what they supersede. Other keys also receive blind writes.
"""

from collections.abc import Sequence
from random import Random
from typing import Any

import attrs

from dynamo.kernel.model.bucket import BucketProperties
from sim.faults.ring_changes import RING_HOSTS_MIN, RING_KINDS
from sim.world.plan import (
    UNTIL_END_S,
    Operation,
    PlanBuilder,
    PlannedFault,
    PlanParameters,
    sort_operations,
)

WEIGHTS = {
    # The form API.
    "create": 7,
    "update": 6,
    "erase": 3,
    "look": 3,
    "open": 6,
    # The resource-style API.
    "put": 20,
    "delete": 7,
    "get": 28,
    "head": 4,
    "range": 3,
    "list": 4,
    "buckets": 1,
    "conditional": 2,
    "spoilt": 1,
    # Both.
    "bucket_create": 1,
    "bucket_put": 1,
    "bucket_delete": 1,
}
KINDS = tuple(WEIGHTS)
"""The operation types.

`create` writes with an empty context. `update`, `put`, `delete` and `erase` (a form API delete)
carry a context if `Operation.seen`. Nodes must reject `conditional` and `spoilt` (bad checksum).
"""

SIZED_KINDS = ("create", "update", "put", "conditional", "spoilt")

BUCKETS: dict[str, BucketProperties] = {
    "plain": BucketProperties(),
    "strict": BucketProperties(n=3, r=2, w=2, quorum="strict"),
    "fast": BucketProperties(n=3, r=1, w=1),
    "single": BucketProperties(n=1),
    "wide": BucketProperties(n=5, r=3, w=3),
    "latest": BucketProperties(n=3, r=2, w=2, conflicts="latest"),
}
"""The buckets that exist before the first operation."""

CHURN_BUCKETS = ("churn", "é ~b")
"""Buckets that are created and deleted during a run."""

RECREATED_BUCKET = "reborn"
"""A bucket that some runs repeatedly delete while non-empty, and immediately recreate."""

BUCKET_WEIGHTS = {
    "plain": 30,
    "strict": 22,
    "fast": 12,
    "single": 8,
    "wide": 10,
    "latest": 14,
    "churn": 4,
}
"""Bucket selection weights."""

CAUSAL_PREFIX = "c/"
"""Prefix of the keys that never receive blind writes."""

ODD_KEYS = ("ü/☃", "a//b", "..", "%2e%2e/x", "q?a=b&c+d #", "k" * 600, " ", "a/b/c/")
HOT_KEY_COUNT = 3
COLD_KEY_COUNT = 5
HOT_KEYS = ("f/h0", f"{CAUSAL_PREFIX}h1", f"{CAUSAL_PREFIX}h2")
"""The hot keys of every bucket except the last-write-wins bucket ("latest")."""
COLD_KEYS = tuple(f"/k{number}" for number in range(COLD_KEY_COUNT))
HOT_SHARE = 0.7
RECREATED_KEYS = 4
"""Number of keys that are continually deleted and recreated."""

LOSS_WRITES = 4
CLOCK_WRITES = 3
LATE_WRITES = 16
PARTITION_PREFIX = f"{CAUSAL_PREFIX}apart"
STALE_CONTEXT_WRITES = 4
LOSS_BUCKETS = ("wide", "wide", "plain")
SINGLE_REPLICA_READS = 12
PARTITION_WRITES = 8
RING_CHANGE_KEYS = 10
RING_CHANGE_REQUESTS = 36
RING_CHANGE_S = 10.0
OPTIONS_SHARE = 0.15
SMALL_SIZES = (24, 400)
BOUNDARY_SIZES = (65_536, 65_537)
LARGE_SIZES = (70_000, 200_000)
MULTI_CHUNK_SIZES = (1_048_576, 1_100_000)
SHARED_CHUNK_SIZES = (1_048_600, 1_049_000)
SHARED_CHUNK_SHARE = 0.35


def is_causal_key(key: str) -> bool:
    """Return whether every write to this key carries a context or is a create."""
    return key.startswith(CAUSAL_PREFIX)


def draw_workload(rng: Random, params: PlanParameters, rate: float) -> tuple[Operation, ...]:
    """Generate about `rate` operations per second, sorted by time."""
    seconds = params.seconds
    min_members = RING_HOSTS_MIN if params.founders else len(params.names)
    script = _WorkloadPlanBuilder(rng, params.names, params.clients, min_members=min_members)
    keys = {bucket: _draw_keys(rng, bucket) for bucket in BUCKET_WEIGHTS}
    for start_s in sorted(rng.uniform(0.0, seconds) for _ in range(int(seconds * rate * 0.9))):
        script.add_random_operation(start_s, keys)
    for number in range(RECREATED_KEYS):
        script.add_recreate_cycles(number, seconds)
    # Drop operations past the end of the run, except the shared-chunk sequence below.
    operations = sort_operations(script.operations, seconds)
    count = len(script.operations)
    if rng.random() < SHARED_CHUNK_SHARE:
        script.add_shared_chunk_objects(rng.uniform(0.0, seconds * 0.8))
    return sort_operations((*operations, *script.operations[count:]))


def draw_fault_timed_operations(
    rng: Random, faults: Sequence[PlannedFault], params: PlanParameters, first: int
) -> tuple[Operation, ...]:
    """Generate operations, numbered from `first`, that target each of the `faults`.

    - Disk loss or rollback: use the node just before and after. It must neither reuse a dot nor
      report a stored object as missing.
    - Record corruption: read through the node, also while other owners are unreachable.
    - Partition until the end of the run: write through the majority. Reads must return these writes
      while their hints are still pending.
    - Clock jump or restart: new writes must still supersede stored ones.
    - Ring change: read and write a strict-quorum bucket throughout.
    """
    script = _FaultTimedPlanBuilder(rng, params.names, params.clients, first)
    for fault in faults:
        node = fault.targets[0]
        end_s = fault.at + fault.seconds
        other_nodes = [name for name in params.names if name not in fault.targets]
        if fault.kind in ("wipe", "roll_back"):
            script.add_around_disk_loss(fault, node)
        elif fault.kind == "record_flip":
            script.add_hot_reads(fault.at, 4.0, node)
        elif fault.kind == "partition" and fault.seconds == UNTIL_END_S:
            script.add_final_writes(fault.at, other_nodes)
        elif fault.kind == "partition" and any(
            _ends_before_bit_flip(fault, other_fault) for other_fault in faults
        ):
            script.add_around_partition(fault, end_s, other_nodes)
        elif fault.kind in RING_KINDS:
            script.add_around_ring_change(fault.at)
        elif fault.kind == "clock_jump":
            for _ in range(CLOCK_WRITES):
                script.add_write(fault.at + rng.uniform(0.0, fault.seconds), node, "latest")
            # The node's timestamps may be too far ahead for its peers' hybrid logical clocks to
            # adopt.
            for _ in range(CLOCK_WRITES):
                script.add_write(end_s + rng.uniform(0.1, 5.0), rng.choice(other_nodes), "latest")
        elif fault.kind in ("kill", "stop", "power_cut"):
            for _ in range(CLOCK_WRITES):
                script.add_write(end_s + rng.uniform(0.5, 5.0), node, "latest")
    return tuple(script.operations)


def draw_bucket_cycles(rng: Random, params: PlanParameters, first: int) -> tuple[Operation, ...]:
    """Generate cycles of bucket creation, writes and deletion, numbered from `first`.

    Objects of a deleted bucket must not appear in its successor.
    """
    script = PlanBuilder(rng, params.names, params.clients, first)
    start_s = rng.uniform(0.0, 4.0)
    while start_s < params.seconds:
        fields = {"client": script.pick_client(), "bucket": RECREATED_BUCKET}
        for kind in ("bucket_put", "put", "put", "bucket_delete", "bucket_put", "get", "get"):
            key = "" if kind.startswith("bucket_") else f"f/h{len(script.operations) % 2}"
            coordinator = rng.choice(params.names)
            size = rng.randint(*SMALL_SIZES) if kind == "put" else 0
            script.add(start_s, kind, entry=coordinator, key=key, size=size, **fields)
            start_s += rng.uniform(0.1, 0.4)
        start_s += rng.uniform(2.0, 8.0)
    return sort_operations(script.operations, params.seconds)


def _ends_before_bit_flip(fault: PlannedFault, other_fault: PlannedFault) -> bool:
    """Return whether a network partition ends just before a record is damaged on another node."""
    is_close = 0.0 < other_fault.at - fault.at - fault.seconds < 0.5
    return (
        other_fault.kind == "record_flip"
        and is_close
        and other_fault.targets[0] not in fault.targets
    )


class _FaultTimedPlanBuilder(PlanBuilder):
    """Builds operations that are timed to coincide with faults."""

    def add_write(
        self, start_s: float, coordinator: str, bucket: str, key: str = "f/h0", kind: str = ""
    ) -> None:
        kind = kind or ("create" if is_causal_key(key) else self.rng.choice(("create", "put")))
        size = self.rng.randint(*SMALL_SIZES)
        has_context = kind in ("delete", "update")
        self._add_operation(start_s, kind, coordinator, bucket, key, size=size, seen=has_context)

    def _add_operation(
        self, start_s: float, kind: str, coordinator: str, bucket: str, key: str, **fields: Any
    ) -> None:
        client = fields.pop("client") % self.clients if "client" in fields else self.pick_client()
        self.add(start_s, kind, client=client, entry=coordinator, bucket=bucket, key=key, **fields)

    def add_around_disk_loss(self, fault: PlannedFault, node: str) -> None:
        """Add requests to a node just before and just after it loses its disk."""
        rng = self.rng
        end_s = fault.at + fault.seconds
        lost_s = end_s
        span_s = min(6.0, fault.seconds)
        if fault.kind == "wipe":
            lost_s = fault.at
            span_s = 6.0
        for _ in range(LOSS_WRITES):
            self.add_write(lost_s - rng.uniform(0.0, span_s), node, rng.choice(LOSS_BUCKETS))
        for _ in range(2 * LOSS_WRITES):
            self.add_write(end_s + rng.uniform(0.1, 5.0), node, rng.choice(LOSS_BUCKETS))
        self.add_hot_reads(end_s, 2.0, node)
        for number in range(STALE_CONTEXT_WRITES):
            self.add_stale_context_write(f"f/old{number}", lost_s, span_s, end_s, node)

    def add_stale_context_write(
        self, key: str, lost_s: float, span_s: float, end_s: float, node: str
    ) -> None:
        """Write with a stale context through a node that has just lost its disk.

        The context does not reveal the dots that the node issued later, yet it must not reuse them.
        """
        rng = self.rng
        client = self.pick_client()
        size = rng.randint(*SMALL_SIZES)
        self._add_operation(lost_s - span_s - 0.5, "put", node, "wide", key, size=size)
        self._add_operation(lost_s - span_s - 0.2, "get", node, "wide", key, client=client)
        for fraction in (0.3, 0.6):
            self._add_operation(
                lost_s - fraction * span_s, "put", node, "wide", key, size=size, client=client + 1
            )
        start_s = end_s + rng.uniform(0.05, 1.0)
        self._add_operation(start_s, "put", node, "wide", key, size=size, seen=True, client=client)

    def add_hot_reads(self, start_s: float, span_s: float, coordinator: str) -> None:
        """Read hot keys with R=1."""
        rng = self.rng
        for _ in range(SINGLE_REPLICA_READS):
            bucket = rng.choice(("plain", "strict", "fast", "wide"))
            key = rng.choice(HOT_KEYS)
            due_s = start_s + rng.uniform(0.0, span_s)
            self._add_operation(due_s, "get", coordinator, bucket, key, options={"r": "1"})

    def add_final_writes(self, start_s: float, other_nodes: Sequence[str]) -> None:
        """Create, overwrite and delete keys during a partition that lasts until the end."""
        rng = self.rng
        for number in range(LATE_WRITES):
            bucket = rng.choice(("plain", "plain", "wide"))
            key = f"{CAUSAL_PREFIX}late{number}"
            due_s = start_s + rng.uniform(1.0, 8.0)
            kind = "create"
            if number % 2:
                self.add_write(start_s - rng.uniform(2.0, 8.0), rng.choice(self.names), bucket, key)
                kind = rng.choice(("update", "delete"))
            self.add_write(due_s, rng.choice(other_nodes), bucket, key, kind)

    def add_around_ring_change(self, start_s: float) -> None:
        """Write and read keys of a strict bucket while the ring changes."""
        rng = self.rng
        for number in range(RING_CHANGE_REQUESTS):
            key = f"{CAUSAL_PREFIX}moves{rng.randrange(RING_CHANGE_KEYS)}"
            due_s = start_s + rng.uniform(0.0, RING_CHANGE_S)
            coordinator = rng.choice(self.names)
            if number % 3:
                kind = rng.choice(("create", "update", "update", "delete"))
                self.add_write(due_s, coordinator, "strict", key, kind)
            else:
                self._add_operation(due_s, "get", coordinator, "strict", key)

    def add_around_partition(
        self, fault: PlannedFault, end_s: float, other_nodes: Sequence[str]
    ) -> None:
        """Write keys during a partition, and read them afterwards through the isolated nodes."""
        rng = self.rng
        for number in range(PARTITION_WRITES):
            key = f"{PARTITION_PREFIX}{number}"
            start_s = fault.at + rng.uniform(0.3, 0.9) * fault.seconds
            self.add_write(start_s, rng.choice(other_nodes), "strict", key)
            for coordinator in fault.targets:
                self._add_operation(
                    end_s + rng.uniform(4.0, 17.0), "get", coordinator, "strict", key
                )


def _draw_keys(rng: Random, bucket: str) -> list[str]:
    """Return the keys of a bucket, with the hot ones first."""
    names = [f"h{number}" for number in range(HOT_KEY_COUNT)]
    names += [
        rng.choice(ODD_KEYS) if rng.random() < 0.3 else f"k{n}" for n in range(COLD_KEY_COUNT)
    ]
    has_causal_keys = bucket != "latest"
    return [
        (CAUSAL_PREFIX if has_causal_keys and number % 3 else "f/") + name
        for number, name in enumerate(dict.fromkeys(names))
    ]


@attrs.define(eq=False, repr=False)
class _WorkloadPlanBuilder(PlanBuilder):
    """Builds the random workload. `min_members` is the minimum ring size."""

    _min_members: int = attrs.field(kw_only=True)

    def add_random_operation(self, start_s: float, keys: dict[str, list[str]]) -> None:
        rng = self.rng
        kind = rng.choices(KINDS, list(WEIGHTS.values()))[0]
        if kind.startswith("bucket_"):
            self._add_operation(start_s, kind, rng.choice(CHURN_BUCKETS))
            return
        bucket = rng.choices(list(BUCKET_WEIGHTS), list(BUCKET_WEIGHTS.values()))[0]
        bucket_keys = keys[bucket]
        key = rng.choice(bucket_keys[:HOT_KEY_COUNT] if rng.random() < HOT_SHARE else bucket_keys)
        has_context = kind in ("put", "delete", "update", "erase") and (
            is_causal_key(key) or rng.random() < 0.4
        )
        size = self._draw_size(key) if kind in SIZED_KINDS else 0
        options = self._draw_options(kind, bucket)
        self._add_operation(
            start_s, kind, bucket, key=key, seen=has_context, size=size, options=options
        )

    def add_recreate_cycles(self, number: int, seconds: float) -> None:
        """Add operations that create a key, delete it with its context, and create it again."""
        bucket = ("plain", "strict", "fast", "wide")[number % 4]
        key = f"{CAUSAL_PREFIX}again{number}"
        start_s = self.rng.uniform(0.0, 2.0)
        while start_s < seconds:
            for kind in ("create", "delete"):
                self._add_operation(start_s, kind, bucket, key=key, seen=kind == "delete", size=40)
                start_s += self.rng.uniform(0.05, 3.0)

    def add_shared_chunk_objects(self, start_s: float) -> None:
        """Create two objects that share a chunk, send a corrupt write, and delete one object.

        The other object must keep the shared chunk.
        """
        rng = self.rng
        bucket = rng.choice(("plain", "strict", "fast", "wide"))
        steps = (("create", 0), ("create", 1), ("spoilt", rng.randrange(2)), ("delete", 0))
        for kind, object_index in steps:
            key = f"{CAUSAL_PREFIX}twin{object_index}"
            size = rng.randint(*SHARED_CHUNK_SIZES) if kind in SIZED_KINDS else 0
            self._add_operation(start_s, kind, bucket, key=key, seen=kind == "delete", size=size)
            start_s += rng.uniform(1.0, 4.0)

    def _add_operation(self, start_s: float, kind: str, bucket: str, **fields: Any) -> None:
        client = self.pick_client()
        coordinator = self.rng.choice(self.names)
        self.add(start_s, kind, client=client, entry=coordinator, bucket=bucket, **fields)

    def _draw_size(self, key: str) -> int:
        rng = self.rng
        roll = self.rng.random()
        is_cold = key.endswith(COLD_KEYS)
        if roll < (0.01 if is_cold else 0.002):
            return rng.randint(*MULTI_CHUNK_SIZES)
        # Cold keys are large more often. They are rarely replaced, so there are always some chunks
        # on the disks that a fault can damage.
        if roll < (0.2 if is_cold else 0.01):
            return rng.randint(*LARGE_SIZES)
        return rng.choice(BOUNDARY_SIZES) if roll > 0.995 else rng.randint(*SMALL_SIZES)

    def _draw_options(self, kind: str, bucket: str) -> dict[str, str]:
        rng = self.rng
        if kind not in ("put", "delete", "get", "head", "range", "list"):
            return {}
        if rng.random() >= OPTIONS_SHARE:
            return {}
        n = min(BUCKETS.get(bucket, BucketProperties()).n or 3, self._min_members)
        is_read = kind not in ("put", "delete")
        options = {"r" if is_read else "w": str(rng.randint(1, n))}
        if rng.random() < 0.3:
            options["timeout"] = rng.choice(("1.5", "3", "8"))
        if rng.random() < 0.2:
            options["quorum"] = rng.choice(("sloppy", "strict"))
        return options
