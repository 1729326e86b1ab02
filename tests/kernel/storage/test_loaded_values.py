"""The store knows which long values the system has kept in memory."""

import mmap

import pytest

from dynamo.kernel.storage.disk.loaded_values import PAGES_MAX, ValueAddressCache

PAGE = mmap.PAGESIZE


@pytest.fixture
def pages() -> mmap.mmap:
    """A part of the memory, of which the system has no page yet."""
    return mmap.mmap(-1, 2 * PAGES_MAX * PAGE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)


def test_a_value_is_in_memory_until_the_system_takes_one_of_its_pages(pages: mmap.mmap) -> None:
    loaded, size = ValueAddressCache(), 2 * PAGE
    pages[:size] = b"v" * size
    loaded.add(b"k", memoryview(pages)[16:size])
    assert loaded.has(b"k", size - 16)
    pages.madvise(mmap.MADV_DONTNEED, PAGE, PAGE)
    assert not loaded.has(b"k", size - 16)
    assert loaded.has(b"k", PAGE - 16)


def test_nothing_is_known_of_other_keys_and_of_very_long_values(pages: mmap.mmap) -> None:
    loaded = ValueAddressCache()
    pages[:] = b"v" * len(pages)
    loaded.add(b"k", memoryview(pages))
    assert loaded.has(b"k", PAGES_MAX * PAGE)
    assert not loaded.has(b"k", PAGES_MAX * PAGE + 1)
    assert not any(loaded.has(b"%d" % number, PAGE) for number in range(100))
