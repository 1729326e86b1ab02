"""File descriptor limits and memory allocator tuning."""

import ctypes
import re
import resource
from contextlib import suppress
from pathlib import Path

from twisted.internet.interfaces import IReactorFDSet
from twisted.internet.selectreactor import SelectReactor

from dynamo.log import make_logger

OPEN_FILES = 65_536
"""The file descriptor limit to request if the hard limit is unlimited."""

SELECT_FILES = 1024
"""The descriptor limit of `select`, Twisted's default reactor on macOS."""

HEAP_BLOCK_BYTES_MAX = 5 * 1024 * 1024
"""malloc's mmap threshold: smaller allocations, such as large chunks, come from the heap."""

TRIM_THRESHOLD_BYTES = 16 * 1024 * 1024
"""malloc's trim threshold: free bytes retained at the top of the heap."""

HUGE_PAGE_BYTES = 2 * 1024 * 1024

_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
_MADV_COLLAPSE = 25
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_ANONYMOUS_MAPPING = re.compile(
    r"^(\w+)-(\w+) rw-p 0+ 00:00 0 +(?:\[heap\])?\n(?:.*\n)*?Rss: +(\d+) kB", re.MULTILINE
)
"""Matches an anonymous mapping in `/proc/self/smaps`: start, end and RSS in KiB."""

log = make_logger()


def raise_open_files() -> int:
    """Raise the soft limit on open files to the hard limit, and return the result."""
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    target_limit = OPEN_FILES if hard_limit == resource.RLIM_INFINITY else hard_limit
    if soft_limit != resource.RLIM_INFINITY and soft_limit < target_limit:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (target_limit, hard_limit))
            return target_limit
        except ValueError, OSError:
            pass  # Some systems enforce a lower hard limit than they report.
    return OPEN_FILES if soft_limit == resource.RLIM_INFINITY else soft_limit


def fit_file_limit_to_reactor(reactor: IReactorFDSet) -> int:
    """Set the limit on open files to the maximum that the reactor supports, and return it."""
    if not isinstance(reactor, SelectReactor):
        return raise_open_files()
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    target_limit = (
        SELECT_FILES if hard_limit == resource.RLIM_INFINITY else min(hard_limit, SELECT_FILES)
    )
    if soft_limit != target_limit:
        resource.setrlimit(resource.RLIMIT_NOFILE, (target_limit, hard_limit))
    log.warn(
        "Twisted's `select` reactor supports only {most} file descriptors, so this node accepts "
        "only {half} client connections. "
        "To raise the limit, start it with `twistd --reactor=kqueue` on macOS.",
        most=target_limit,
        half=target_limit // 2,
    )
    return target_limit


def tune_malloc() -> None:
    """Tune malloc to reuse chunk-sized buffers.

    By default, glibc returns them to the OS, which causes page faults on each allocation, and keeps
    per-thread arenas that cannot share free memory.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, HEAP_BLOCK_BYTES_MAX)
        mallopt(_M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
        mallopt(_M_ARENA_MAX, 1)


def use_huge_pages() -> None:
    """Collapse the current heap into transparent huge pages (Linux 6.1 or later).

    A request touches hundreds of small pages, and TLB misses are expensive in virtual machines.
    """
    with suppress(OSError):
        if "[never]" not in _HUGE_PAGES.read_text():
            madvise = ctypes.CDLL(None).madvise
            for start in find_huge_page_candidates(
                Path("/proc/self/smaps").read_text(errors="replace")
            ):
                madvise(ctypes.c_void_p(start), ctypes.c_size_t(HUGE_PAGE_BYTES), _MADV_COLLAPSE)


def find_huge_page_candidates(smaps: str) -> list[int]:
    """Return the huge-page-aligned addresses within mappings that are at least half resident."""
    pages: list[int] = []
    for start_hex, end_hex, used_kib in _ANONYMOUS_MAPPING.findall(smaps):
        start = int(start_hex, 16)
        end = int(end_hex, 16)
        size = HUGE_PAGE_BYTES
        if 2 * 1024 * int(used_kib) >= end - start:
            pages += range(start + -start % size, end - size + 1, size)
    return pages


def return_free_memory() -> None:
    """Release free heap memory to the OS with `malloc_trim`."""
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        malloc_trim(0)
