"""A merge is planned for the table that the node has when it stores the merge."""

import pytest

from dynamo.kernel.model.merging.table_merge import Merge
from tests.kernel.membership.test_cluster_merger import STRANGER, MergingNode
from tests.kernel.model.test_merge_conflicts import create, describe
from tests.support.bucket_tables import INTERIM_MS, REAL_MS
from tests.support.disk import now


@pytest.mark.parametrize("is_local_established", [False, True])
@pytest.mark.parametrize("times_ms", [(REAL_MS, INTERIM_MS), (INTERIM_MS, REAL_MS)])
def test_a_bucket_that_was_created_after_the_verdict_is_reconciled(is_local_established, times_ms):
    sides = [create(times_ms[0], lifecycle="a"), create(times_ms[1], public="read")]
    order = 1 if is_local_established else -1
    local, remote = sides[::order]
    node = MergingNode([], [remote])
    tables = node.view.run(node.merger.read_tables(node.peer, STRANGER))
    now(node.table.merge([local]))
    node.view.run(node.merger.store_merge(Merge(*tables[::order]), STRANGER))
    differences = [("lifecycle", "a", None, None), ("public", None, "read", None)]
    assert describe(node.table.get("b")) == ({}, differences)
