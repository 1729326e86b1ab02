"""Engine-independent execution of the jobs in a commit.

- A job that raises is rolled back from an undo log, without affecting the other jobs.
- If the disk is full, the batch is aborted, and only its `frees_space` jobs are retried.
- An engine error fails the whole commit, even if the job caught the exception.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.storage.disk.changed_rows import ChangedKeys, RowBeforeImages
from dynamo.kernel.storage.disk.engine import KEY_BYTES_MAX, Job, Transaction


def frees_space[J: Callable[..., Any]](job: J) -> J:
    """Mark a job as allowed on a full disk.

    It must free space, or only replace small rows needed to add capacity, such as a layout vote.
    """
    job.frees_space = True  # type: ignore[attr-defined]
    return job


def is_freeing_job(job: Job) -> bool:
    """Return True if the job is marked with `frees_space`."""
    return getattr(job, "frees_space", False) is True


class JournaledTransaction(Transaction):
    """A transaction with an undo log for the current job. Engines implement the row access."""

    def __init__(self) -> None:
        self.has_changes = False
        self.puts = 0
        """The number of writes, from which the engine estimates the commit's growth."""
        self.put_bytes = 0
        self.engine_error: Exception | None = None
        """An engine error that aborts the commit."""
        self.meta_cache: dict[str, Any] = {}
        self._undo_log: list[tuple[str, bytes, bytes | None]] = []

    def keys(self, table: str, start: bytes) -> Iterator[bytes]:
        return (key for key, _ in self.scan(table, start))

    @abstractmethod
    def _replace(self, table: str, key: bytes, value: bytes | None) -> bytes | None:
        """Store the value, or delete the key if the value is None. Return the old value."""

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Store `value` under `key`, which has 1 to 511 bytes."""
        length = len(key)
        if not 0 < length <= KEY_BYTES_MAX:
            raise ValueError(f"a key has 1 to {KEY_BYTES_MAX} bytes, not {length}")
        self._undo_log.append((table, key, self._replace(table, key, value)))
        if table == "meta":
            self.meta_cache.clear()
        self.has_changes = True
        self.puts += 1
        self.put_bytes += length + len(value)

    def delete(self, table: str, key: bytes) -> None:
        if not 0 < len(key) <= KEY_BYTES_MAX:
            return
        old_value = self._replace(table, key, None)
        if table == "meta":
            self.meta_cache.clear()
        if old_value is not None:
            self._undo_log.append((table, key, old_value))
            self.has_changes = True

    def run(self, job: Job, *trackers: RowBeforeImages | ChangedKeys | None) -> Any:
        """Run a job. Return its result, or the exception it raised after undoing its writes.

        Its writes are reported to `trackers`. Raises `engine_error` if the store itself failed.
        """
        self._undo_log.clear()
        outcome: Any
        try:
            outcome = job(self)
        except Exception as error:
            outcome = error
            if self.engine_error is None:
                self._undo()
        if self.engine_error is not None:
            raise self.engine_error
        for tracker in trackers:
            if tracker is not None:
                tracker.add(self._undo_log)
        return outcome

    def _undo(self) -> None:
        self.meta_cache.clear()
        for table, key, old_value in reversed(self._undo_log):
            self._replace(table, key, old_value)


def commit_jobs(
    jobs: Sequence[Job], attempt_commit: Callable[[Sequence[Job]], list[Any]]
) -> list[Any]:
    """Run `jobs` with `attempt_commit`, and return the outcome of each.

    `attempt_commit` runs jobs in one transaction and makes it durable. If it raises `StorageFull`
    or another `StorageFault`, it has changed nothing.
    """
    try:
        return attempt_commit(jobs)
    except StorageFull as full_error:
        freeing_jobs = [job for job in jobs if is_freeing_job(job)]
        if not freeing_jobs or len(freeing_jobs) == len(jobs):
            return [StorageFull(str(full_error)) for _ in jobs]
        freeing_outcomes = iter(commit_jobs(freeing_jobs, attempt_commit))
        return [
            next(freeing_outcomes) if is_freeing_job(job) else StorageFull(str(full_error))
            for job in jobs
        ]
    except StorageFault as fault:
        return [type(fault)(str(fault)) for _ in jobs]


def sole_outcome(outcomes: list[Any]) -> Any:
    """Return the outcome of a commit with a single job, or raise it if it is an exception."""
    if isinstance(outcomes[0], BaseException):
        raise outcomes[0]
    return outcomes[0]
