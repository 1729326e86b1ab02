"""Work on many things at once, in threads."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from threading import Lock, Thread
from typing import TypeVar

T = TypeVar("T")


def work_on(items: Iterable[T], begin: Callable[[], Callable[[T], object]], threads: int) -> None:
    """Work on each item, in several threads at once. Return when all threads have ended.

    Each thread calls `begin` once, and the function that it returns for each item. An exception
    ends everything and is raised here. Items are taken only when a thread is free, so there may be
    any number of them.
    """
    iterator, lock, errors = iter(items), Lock(), list[BaseException]()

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
