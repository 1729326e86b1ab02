"""Migrates the evidence of a store that a release before 0.9.0 has used last.

Those releases stored fragments without dots, and kept the deleted contents only in memory and in
their checkpoint. The owners' scans add the dots (`repair`), which a holder asks for whenever it
finds a fragment without any (`rebalance`).
"""

from collections.abc import Iterable

from dynamo.features.erasure_coding.evidence import adopt_evidence, read_dots
from dynamo.features.erasure_coding.messages import Content
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import superseded_contents


def migrate_evidence(txn: Transaction, superseded: Iterable[Content]) -> None:
    """Store the deletes that such a checkpoint lists, and withdraw evidence that may be stale.

    The table has rows only if the store was rolled back to that release. It may then have encoded a
    deleted content again, and any evidence covers a fragment without dots.
    """
    for prefix in superseded_contents.list_prefixes(txn):
        if not read_dots(txn, prefix):
            superseded_contents.withdraw_evidence(txn, prefix)
    adopt_evidence(txn, superseded)
