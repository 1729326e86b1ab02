"""The open files and the memory that the system gives to this process."""

from __future__ import annotations

import ctypes
import re
import resource
from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.internet.selectreactor import SelectReactor

from dynamo.log import make_logger

OPEN_FILES = 65_536
"""Open files that a process asks for if the system sets no limit."""

SELECT_FILES = 1024
"""Open files that `select` can watch. It is Twisted's default on macOS."""

HEAP_BLOCK_BYTES_MAX = 4 * 1024 * 1024
"""Blocks of memory up to this size come from the heap. Larger ones are mapped one by one."""

KEPT_BYTES = 16 * 1024 * 1024
"""Free bytes that may stay at the end of the heap."""

HUGE_PAGE_BYTES = 2 * 1024 * 1024

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_MADV_COLLAPSE = 25
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_ANONYMOUS = re.compile(
    r"^(\w+)-(\w+) rw-p 0+ 00:00 0 +(?:\[heap\])?\n(?:.*\n)*?Rss: +(\d+) kB", re.MULTILINE
)
"""Matches a mapping without a file in `/proc/self/smaps`: start, end, and the KiB in use."""

log = make_logger()


def raise_open_files() -> int:
    """Let this process open as many files as the system allows. Return that number."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else hard
    if soft != resource.RLIM_INFINITY and soft < wanted:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return wanted
        except (ValueError, OSError):
            pass  # Some systems have a lower limit than they say, so the soft limit stays.
    return OPEN_FILES if soft == resource.RLIM_INFINITY else soft


def limit_open_files(reactor: Any) -> int:
    """Let this process open as many files as its reactor can watch. Return that number."""
    if not isinstance(reactor, SelectReactor):
        return raise_open_files()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = SELECT_FILES if hard == resource.RLIM_INFINITY else min(hard, SELECT_FILES)
    if soft != most:
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
    log.warn(
        "Twisted's reactor `select` can watch only {most} files, so this node takes {half} client "
        "connections at once. For more, start it with `twistd --reactor=kqueue` on macOS.",
        most=most,
        half=most // 2,
    )
    return most


def reuse_free_memory() -> None:
    """Let the memory of one chunk serve the next one.

    By default glibc gives it back to the system, which then has to map and clear it page by page.
    And each thread would have a heap of its own, whose free memory serves no other.
    """
    tune = getattr(ctypes.CDLL(None), "mallopt", None)
    if tune is not None:
        tune(_M_MMAP_THRESHOLD, HEAP_BLOCK_BYTES_MAX)
        tune(_M_TRIM_THRESHOLD, KEPT_BYTES)
        tune(_M_ARENA_MAX, 1)


def use_huge_pages() -> None:
    """Move the memory that this process uses now into huge pages, if Linux 6.1 or later has them.

    A request touches code and objects on hundreds of small pages. After each wait the processor
    has to look them all up again, which is slow in a virtual machine.
    """
    with suppress(OSError):
        if "[never]" not in _HUGE_PAGES.read_text():
            advise = ctypes.CDLL(None).madvise
            for start in dense_pages(Path("/proc/self/smaps").read_text(errors="replace")):
                advise(ctypes.c_void_p(start), ctypes.c_size_t(HUGE_PAGE_BYTES), _MADV_COLLAPSE)


def dense_pages(smaps: str) -> list[int]:
    """Return the addresses of the huge pages that fit into mappings which are mostly in use."""
    pages: list[int] = []
    for first, last, used_kib in _ANONYMOUS.findall(smaps):
        start, end, size = int(first, 16), int(last, 16), HUGE_PAGE_BYTES
        if 2 * 1024 * int(used_kib) >= end - start:
            pages += range(start + -start % size, end - size + 1, size)
    return pages


def return_free_memory() -> None:
    """Give the memory that this process has freed back to the system. glibc would keep it."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)
