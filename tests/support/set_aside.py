"""Sets files aside without a rollback, for the tests of what happens to them afterwards."""

from functools import partial

from dynamo.kernel.storage.records import record_rows, row_keys
from dynamo.kernel.storage.records.set_aside import set_aside
from tests.support.cluster import TestCluster


def remove_all(step, txn, effects) -> None:
    """Apply `set_aside` or `delete_record` to every record."""
    for table in record_rows.TABLES:
        for base in list(row_keys.scan_bases(txn, table)):
            for key, _ in list(row_keys.walk_keys(txn, table, base)):
                kept = record_rows.read_stored(txn, table, base, key)
                if kept is not record_rows.NO_ROW:
                    step(txn, effects, table, base, key, kept)


def set_all_aside(cluster: TestCluster, name: str) -> None:
    """Let one node set all its records aside, and the others forget theirs."""
    cluster.pass_time(1)
    jobs = [
        node.records.submit(
            partial(remove_all, set_aside if node.name == name else record_rows.delete_record),
            frees_space=True,
        )
        for node in cluster.up
    ]
    for job in jobs:
        cluster.wait(job)
    cluster.pass_time(1)
