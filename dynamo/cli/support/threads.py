"""A minimal thread pool for bulk operations."""

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from itertools import takewhile
from threading import Thread, serialize_iterator

CONCURRENT_CALLS = 8


def run_calls[T](calls: Sequence[Callable[[], T]]) -> list[Future[T]]:
    """Make calls in parallel, and return their outcomes. An error does not stop the others."""
    outcomes = [Future[T]() for _ in calls]

    def run_call(index: int) -> None:
        try:
            outcomes[index].set_result(calls[index]())
        except Exception as error:
            outcomes[index].set_exception(error)

    run_in_threads(range(len(calls)), lambda: run_call, min(len(calls), CONCURRENT_CALLS))
    return outcomes


def run_in_threads[T](
    items: Iterable[T], make_worker: Callable[[], Callable[[T], object]], thread_count: int
) -> None:
    """Process `items` in parallel, consuming them lazily, and wait for completion.

    Each thread calls `make_worker()` once to get its per-item function. The first exception stops
    all threads and is re-raised.
    """
    iterator = serialize_iterator(items)
    errors = list[BaseException]()

    def run_worker() -> None:
        try:
            worker = make_worker()
            for item in takewhile(lambda _: not errors, iterator):
                worker(item)
        except BaseException as error:
            errors.append(error)

    # If the command is interrupted, its threads end with the process.
    threads = [Thread(target=run_worker, daemon=True) for _ in range(thread_count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
