"""Bucket histories, and merges of the bucket tables of two clusters."""

from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.merging.table_merge import ClusterTable, Merge, plan_table_merge

KEY = ACCESS_KEY_PREFIX + "root"
REAL_MS = 1000
INTERIM_MS = 2000
NOW_MS = 3000


def play(name, history, start_ms, state=None, *, has_quota=False):
    """Return the state after these steps: create, edit, delete, purge and undelete."""
    state = state or Bucket(name)
    for time_ms, step in enumerate(history, start_ms):
        stamp = time_ms << LOGICAL_BITS
        quota = time_ms if has_quota else None
        properties = BucketProperties(entry=b"%d" % time_ms, max_bytes=quota)
        properties = properties.with_documents(stamp, {"tags": str(time_ms)})
        if step == "c":
            state = state.create(stamp, time_ms, properties)
        elif step == "e":
            state = state.change(stamp, properties)
        elif step == "u":
            state = retention.undelete(state, state.retained[0], stamp)
        else:
            state = retention.delete(state, stamp, 10**6) if step == "d" else state.delete(stamp)
    return state


def plan_by_age(first, second, default_n=3):
    """Plan the merge in which the older table is the established one."""
    merge = Merge(*sorted((first, second), key=lambda table: table.seniority))
    return plan_table_merge(merge, NOW_MS, default_n)


def merge_tables(first, second):
    """Return the merged states by name, for members of the lineages 1 and 2."""
    tables = [
        ClusterTable(lineage, {state.name: state for state in states})
        for lineage, states in enumerate((first, second), 1)
    ]
    plan = plan_by_age(*tables)
    assert plan == plan_by_age(*reversed(tables))
    merged = {}
    for state in (*plan.entries, *plan.reconciled, *first, *second):
        merged[state.name] = state.merge(merged.get(state.name, state))
    return merged
