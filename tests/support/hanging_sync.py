"""A commit whose jobs have run, and whose sync does not end."""

from collections.abc import Callable, Sequence
from typing import Any
from unittest.mock import patch

from twisted.internet.defer import Deferred

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.engine import Job, Transaction
from tests.support.cluster import TestCluster


class HangingSync:
    """Lets the next commit of n1 run its jobs, and then wait for a sync that the test ends."""

    def __init__(self, cluster: TestCluster) -> None:
        records = cluster.nodes["n1"].records
        self._committer, self._engine = records.committer, records.engine
        self._run = self._committer.replace_executor(self._hang)
        self._commit = records.engine.commit
        self._synced = Deferred[Any]()

    def _hang(self, commit: Callable[[], Any]) -> Deferred[Any]:
        self._committer.replace_executor(self._run)
        with patch.object(self._engine, "commit", self.commit):
            commit()
        return self._synced

    def commit(self, jobs: Sequence[Job]) -> None:
        def run_and_undo(txn: Transaction) -> None:
            for job in jobs:
                job(txn)
            raise StorageFault("The sync has not ended.")

        self._commit([run_and_undo])

    def fail(self) -> None:
        self._synced.errback(StorageFault("The disk has given up."))
