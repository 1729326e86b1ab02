"""Frees the memory that a process no longer uses, so that its size follows its load.

Python collects reference cycles, such as closed connections, after a number of allocations, which
takes a quiet node hours. malloc keeps the free memory of the busiest moment for ever.
"""

import gc

from twisted.internet.interfaces import IReactorTime

from dynamo.runtime.process_limits import return_free_memory
from dynamo.runtime.repeater import Repeater

CLEAN_EVERY_S = 60.0


def clean_heap_regularly(clock: IReactorTime) -> None:
    Repeater(clock, _clean_heap).wake(CLEAN_EVERY_S)


async def _clean_heap() -> float:
    # A full collection could block requests. Python adds one if the old objects grew by a quarter.
    gc.collect(1)
    return_free_memory()
    return CLEAN_EVERY_S
