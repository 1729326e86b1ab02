"""Decides how many files `cp`, `mv` and `rm` have in flight.

Nodes batch concurrent requests, so many small files at once cost less than a few at a time. The
number follows TCP's congestion window: it grows with each success, and a retry halves it.
"""

import resource
import threading
from collections.abc import Callable, Iterable
from contextlib import nullcontext

from dynamo.cli.support.threads import run_in_threads
from dynamo.client.node_client import NodeClient
from dynamo.client.upload_limits import MIB

JOBS = 32
JOBS_MAX = 128
WINDOW_MIN = 4
LARGE_FILES_MAX = 4
SMALL_BYTES_MAX = MIB

DESCRIPTORS_PER_JOB = 8
"""A download has its connections, its file and that file's folders open."""

RETRY_WAIT_MAX_S = 30.0
"""How long a retry waits for its turn. It may hold a lock that the running files need."""


def _fit_open_file_limit(jobs: int) -> int:
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit == resource.RLIM_INFINITY:
        return jobs
    return min(jobs, max(WINDOW_MIN, limit // DESCRIPTORS_PER_JOB))


class FileWindow:
    """Processes files in parallel, and slows down when `client` has to back off."""

    def __init__(self, client: NodeClient, jobs: int) -> None:
        self._jobs = _fit_open_file_limit(jobs)
        self._size: float = min(WINDOW_MIN, jobs)
        self._has_backed_off = False
        self._is_stopped = False
        self._running_threads: set[int] = set()
        self._vacancy = threading.Condition()
        self._large_files = threading.Semaphore(LARGE_FILES_MAX)
        self._client = client
        self._timing = client.timing

    def run[T](
        self, files: Iterable[T], process: Callable[[T], bool], size_of: Callable[[T], int | None]
    ) -> None:
        """`process` returns False for a file that failed, and raises to stop all.

        A file of unknown size counts as large. Until this returns, the window runs the pauses
        between the client's retries.
        """

        def process_in_turn(file: T) -> None:
            size = size_of(file)
            is_small = size is not None and size <= SMALL_BYTES_MAX
            with nullcontext() if is_small else self._large_files:
                self._enter()
                try:
                    if not self._is_stopped and process(file):
                        self._grow()
                except BaseException:
                    self._is_stopped = True
                    raise
                finally:
                    self._leave()

        self._client.timing = self._timing._replace(sleep=self._back_off)
        try:
            run_in_threads(files, lambda: process_in_turn, self._jobs)
        finally:
            self._client.timing = self._timing

    def _enter(self, timeout_s: float | None = None) -> None:
        with self._vacancy:
            self._vacancy.wait_for(lambda: len(self._running_threads) < int(self._size), timeout_s)
            self._running_threads.add(threading.get_ident())

    def _leave(self) -> None:
        with self._vacancy:
            self._running_threads.discard(threading.get_ident())
            self._vacancy.notify(int(self._size) - len(self._running_threads))

    def _grow(self) -> None:
        with self._vacancy:
            step = 1 / self._size if self._has_backed_off else 1
            self._size = min(self._size + step, self._jobs)

    def _back_off(self, seconds: float) -> None:
        with self._vacancy:
            self._has_backed_off = True
            self._size = min(max(self._size / 2, WINDOW_MIN), self._jobs)
        self._timing.sleep(seconds)
        with self._vacancy:
            is_running = threading.get_ident() in self._running_threads
            if is_running and len(self._running_threads) > self._size:
                self._leave()
                self._enter(RETRY_WAIT_MAX_S)
