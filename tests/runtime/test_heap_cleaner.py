"""A quiet process frees its garbage, although it allocates too little to start a collection."""

import gc
import weakref

import pytest
from twisted.internet.task import Clock

from dynamo.runtime import heap_cleaner


class Cycle:
    def __init__(self) -> None:
        self.itself = self


def test_cycles_that_outlived_a_young_collection_are_freed_before_each_trim(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    alive = weakref.WeakSet[Cycle]()
    alive_at_trims: list[int] = []
    monkeypatch.setattr(
        heap_cleaner, "return_free_memory", lambda: alive_at_trims.append(len(alive))
    )
    clock = Clock()
    heap_cleaner.clean_heap_regularly(clock)
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        for _ in range(3):
            cycle = Cycle()
            alive.add(cycle)
            gc.collect(0)
            del cycle
            clock.advance(heap_cleaner.CLEAN_EVERY_S)
    finally:
        if was_enabled:
            gc.enable()
    assert alive_at_trims == [0, 0, 0]
