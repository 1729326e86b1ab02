"""Adds operations to a plan that enable, change and disable erasure coding.

These runs use tiny chunks, so that files with several stripes are cheap.
"""

from random import Random

import attrs

from sim.clients.workload import BUCKETS, CHURN_BUCKETS, RECREATED_BUCKET
from sim.world.plan import Operation, Plan, PlanBuilder, sort_operations

CHUNK_BYTES = 401
"""Chunk size in erasure coding runs; just large enough that small bodies are stored inline."""

LARGE_SIZES = (CHUNK_BYTES, 6 * CHUNK_BYTES)
LARGE_SHARE = 0.25
AGES_S = (0, 0, 1, 4)
CODED_SHARE = 0.8
CHANGE_COUNTS = (0, 0, 1, 2, 4)
OFF_SHARE = 0.3
RECREATED_CHANGES = 6
"""Number of scheme changes for buckets that are repeatedly deleted and recreated."""


def add_erasure_coding(rng: Random, plan: Plan) -> Plan:
    """Return the plan with more multi-chunk files, and with erasure coding operations."""
    names = [f"n{number}" for number in range(1, (plan.founders or plan.size) + 1)]
    first_number = max(operation.number for operation in plan.operations) + 1
    script = PlanBuilder(rng, names, plan.clients, first_number)
    for bucket in sorted({operation.bucket for operation in plan.operations}):
        is_single = bucket in BUCKETS and BUCKETS[bucket].n == 1
        if bucket and not is_single and rng.random() < CODED_SHARE:
            _draw_scheme_changes(script, bucket, plan)
    resized_operations = [_resize_operation(rng, operation) for operation in plan.operations]
    operations = sort_operations((*resized_operations, *script.operations))
    return attrs.evolve(plan, operations=operations, chunk_bytes=CHUNK_BYTES)


def _resize_operation(rng: Random, operation: Operation) -> Operation:
    if operation.size > CHUNK_BYTES or (operation.size and rng.random() < LARGE_SHARE):
        return attrs.evolve(operation, size=rng.randint(*LARGE_SIZES))
    return operation


def _draw_scheme_changes(script: PlanBuilder, bucket: str, plan: Plan) -> None:
    rng = script.rng
    change_count = (
        RECREATED_CHANGES
        if bucket in (*CHURN_BUCKETS, RECREATED_BUCKET)
        else rng.choice(CHANGE_COUNTS)
    )
    parity = rng.choice((1, 2)) if plan.size > 3 else 1
    for change_index, start_s in enumerate(
        (0.0, *(rng.uniform(0, plan.seconds - 1) for _ in range(change_count)))
    ):
        options = {"code": f"{rng.randint(2, 4)}+{parity}", "after_s": str(rng.choice(AGES_S))}
        script.add(
            round(start_s + rng.random(), 3),
            "set_code",
            client=script.pick_client(),
            entry=rng.choice(script.names),
            bucket=bucket,
            options={"code": "off"} if change_index and rng.random() < OFF_SHARE else options,
        )
