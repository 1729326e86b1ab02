"""A commit whose jobs have run, and whose sync does not end."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.engine import Job, Transaction
from tests.support.cluster import TestCluster


class HangingSync:
    """Lets the next commit of n1 run its jobs, and then wait for a sync that the test ends."""

    def __init__(self, cluster: TestCluster) -> None:
        self._committer = committer = cluster.nodes["n1"].records.committer
        self._run, committer._run = committer._run, self._hang
        self._engine, self._synced = committer._engine, Deferred[Any]()

    def _hang(self, commit: Callable[[], Any]) -> Deferred[Any]:
        self._committer._run, self._committer._engine = self._run, self
        commit()
        self._committer._engine = self._engine
        return self._synced

    def commit(self, jobs: Sequence[Job]) -> None:
        def run_and_undo(txn: Transaction) -> None:
            for job in jobs:
                job(txn)
            raise StorageFault("The sync has not ended.")

        self._engine.commit([run_and_undo])

    def fail(self) -> None:
        self._synced.errback(StorageFault("The disk has given up."))
