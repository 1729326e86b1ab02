"""Lets a test hear what is logged."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from twisted.logger import LogEvent, globalLogPublisher


@contextmanager
def hearing(hear: Callable[[LogEvent], None]) -> Iterator[None]:
    """Pass each log event to `hear` while the context is open."""
    observer: Any = hear
    globalLogPublisher.addObserver(observer)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(observer)
