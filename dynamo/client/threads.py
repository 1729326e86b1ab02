"""A minimal thread pool for bulk operations."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from threading import Lock, Thread
from typing import TypeVar

T = TypeVar("T")


def work_on(items: Iterable[T], begin: Callable[[], Callable[[T], object]], threads: int) -> None:
    """Process `items` in parallel, consuming them lazily, and wait for completion.

    Each thread calls `begin()` once to get its per-item function. The first exception stops all
    threads and is re-raised.
    """
    iterator = iter(items)
    lock = Lock()
    errors = list[BaseException]()

    def run() -> None:
        try:
            work = begin()
            while not errors:
                with lock:
                    item = next(iterator, lock)
                if item is lock:
                    return
                work(item)  # type: ignore[arg-type]
        except BaseException as error:
            errors.append(error)

    # If the command is interrupted, its threads end with the process.
    running = [Thread(target=run, daemon=True) for _ in range(threads)]
    for thread in running:
        thread.start()
    for thread in running:
        thread.join()
    if errors:
        raise errors[0]
