"""A defensive parser for LMDB data files that may be corrupt.

LMDB follows pointers in its memory map unchecked, so truncation, corruption or a bad sector kills
the process. `LmdbFileParser` uses `pread` and validates every page, to decide whether LMDB can open
the file and to salvage its rows.

The layout follows `MDB_meta`, `MDB_db`, `MDB_page` and `MDB_node` of 64-bit LMDB 0.9.
"""

import mmap
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from typing import NamedTuple

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.files import BAD_SECTOR_ERRNOS, drop_cache
from dynamo.kernel.storage.disk.lmdb_pages import (
    IS_OVERFLOW,
    NODE_HEADER_BYTES,
    PAGE_HEADER_BYTES,
    TREE_HEADER,
)

MAGIC = 0xBEEFC0DE
VERSION = 1
PAGE_SIZES = (mmap.PAGESIZE, 4096, 8192, 16384, 32768)
BRANCH = 1
LEAF = 2
OVERFLOW = 4
META_PAGE = 8
"""Page types."""

IS_TABLE = 2
"""The node flag for a named database."""

HAS_NUMBER_KEYS = 8
"""The integer-key flag, which the free list has."""

DEPTH_MAX = 32
_READAHEAD_BYTES = 4 << 20

_PAGE = struct.Struct("=QHHHH")
_OVERFLOW = struct.Struct("=QHHI")
_NODE = struct.Struct("=IHH")
_META = struct.Struct("=IIQQ48s48sQQ")
_NUMBER = struct.Struct("=Q")


class MetaPage(NamedTuple):
    """One of the two meta pages at the start of the file. Each describes a commit."""

    commit: int
    page_bytes: int
    pages: int
    catalog: bytes
    """The B-tree header of the main database, which lists the tables."""

    free_list: bytes
    """The B-tree header of the free list."""


class UnreadableRange(NamedTuple):
    """An unreadable key range [start, stop) of a table. A `stop` of None means unbounded."""

    start: bytes
    stop: bytes | None
    reason: str

    def has(self, key: bytes) -> bool:
        return self.start <= key and (self.stop is None or key < self.stop)


class _BTreeNode(NamedTuple):
    key: bytes
    flags: int
    size: int
    """The size of the value. In a branch, the number of the child's page."""

    value: bytes


class LmdbFileParser:
    """A data file that no process is writing. Raises `OSError` if it cannot be opened."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        self.size = os.fstat(self._fd).st_size
        self.is_foreign = _NUMBER.size != struct.calcsize("P")
        """True if an incompatible LMDB build wrote the file, so that it cannot be checked."""
        first_meta = self._read_meta_page(0, 0)
        page_sizes = (first_meta.page_bytes,) if first_meta else PAGE_SIZES
        second_meta = next(
            filter(None, (self._read_meta_page(1, size) for size in page_sizes)), None
        )
        self.meta_pages = sorted(filter(None, (first_meta, second_meta)), reverse=True)
        """The valid meta pages, newest first."""
        self.is_foreign = self.is_foreign and not self.meta_pages
        self.page_bytes = (
            self.meta_pages[0].page_bytes if self.meta_pages else self._guess_page_bytes()
        )
        self._used_pages = bytearray(self.size // self.page_bytes)
        """For each page, 1 if `read_rows` has found it in a tree."""
        self._page_count = (
            min(len(self._used_pages), self.meta_pages[0].pages)
            if self.meta_pages
            else len(self._used_pages)
        )

    def close(self) -> None:
        os.close(self._fd)

    def read_rows(self, tree: bytes, gaps: list[UnreadableRange]) -> Iterator[tuple[bytes, bytes]]:
        """Yield a B-tree's readable rows in order, and append unreadable ranges to `gaps`.

        Call this once per tree: a page that is visited twice counts as corrupt.
        """
        pad, flags, depth, _, _, _, expected_rows, root = TREE_HEADER.unpack(tree)
        earlier_gaps = len(gaps)
        row_count = 0
        # Free list keys are native integers, so they are not in byte order.
        is_sorted = not any(tree is meta_page.free_list for meta_page in self.meta_pages)
        if (
            depth > DEPTH_MAX
            or (not depth and root != (1 << 64) - 1)
            or (is_sorted and (flags or pad))
        ):
            gaps.append(UnreadableRange(b"", None, "a table header is corrupt"))
        elif depth:
            for row in self._walk(
                root, depth, UnreadableRange(b"", None, ""), gaps, is_sorted=is_sorted
            ):
                row_count += 1
                yield row
        if row_count != expected_rows and len(gaps) == earlier_gaps:
            gaps.append(
                UnreadableRange(
                    b"", None, f"a table has {row_count} rows and should have {expected_rows}"
                )
            )

    def find_value(self, tree: bytes, key: bytes) -> bytes:
        """Return one value of a B-tree. Raises `Corrupt` if it is unreadable or absent."""
        _, _, depth, *_, page_number = TREE_HEADER.unpack(tree)
        for _ in range(min(depth, DEPTH_MAX) - 1):
            first_node, *other_nodes = self._read_nodes(page_number, BRANCH)
            page_number = [first_node, *(node for node in other_nodes if node.key <= key)][-1].size
        for node in self._read_nodes(page_number, LEAF):
            if node.key == key:
                return self._read_value(node)[0]
        raise Corrupt("a row is missing")

    def check_free_pages(self, meta_page: MetaPage) -> None:
        """Raise `Corrupt` if the free list is invalid. All other trees must be read first."""
        gaps: list[UnreadableRange] = []
        free_lists = [value for _, value in self.read_rows(meta_page.free_list, gaps)]
        if gaps:
            raise Corrupt(gaps[0].reason)
        pages_past_end: set[int] = set()
        for value in free_lists:
            page_numbers = memoryview(value[: len(value) // 8 * 8]).cast("Q")
            if not page_numbers or page_numbers[0] >= len(page_numbers):
                raise Corrupt("the list of free pages is corrupt")
            for page_number in page_numbers[1 : page_numbers[0] + 1]:
                if (
                    not 2 <= page_number < meta_page.pages
                    or self._used_pages[page_number : page_number + 1] == b"\x01"
                ):
                    raise Corrupt(f"page {page_number} is wrongly listed as free")
                if page_number < len(self._used_pages):
                    self._used_pages[page_number] = 1
                else:
                    pages_past_end.add(page_number)
        if len(pages_past_end) < meta_page.pages - len(self._used_pages):
            raise Corrupt("pages are missing at its end")

    def read_orphaned_rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of unreachable pages: below a corrupt branch, or freed and stale."""
        for page_number in range(2, len(self._used_pages)):
            if self._used_pages[page_number]:
                continue
            try:
                nodes = self._read_nodes(page_number, LEAF)
            except Corrupt:
                continue
            for node in nodes:
                try:
                    yield node.key, self._read_value(node)[0]
                except Corrupt:
                    continue

    def _walk(
        self,
        page_number: int,
        depth: int,
        span: UnreadableRange,
        gaps: list[UnreadableRange],
        *,
        is_sorted: bool,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of a subtree, whose keys must be within `span`."""
        try:
            nodes = self._read_nodes(page_number, BRANCH if depth > 1 else LEAF)
            # LMDB ignores the first key of a branch page.
            keys = [node.key for node in nodes[depth > 1 :]]
            if is_sorted and not _is_in_order(keys, span):
                raise Corrupt(f"page {page_number} has keys that are out of order")
            self._mark_used(page_number, 1)
        except Corrupt as error:
            gaps.append(span._replace(reason=str(error)))
            return
        if depth > 1:
            for node, start, stop in zip(
                nodes, [span.start, *keys], [*keys, span.stop], strict=True
            ):
                child_span = UnreadableRange(start, stop, "")
                yield from self._walk(node.size, depth - 1, child_span, gaps, is_sorted=is_sorted)
            return
        for node in nodes:
            try:
                value, first_page, page_count = self._read_value(node)
                if page_count:
                    self._mark_used(first_page, page_count)
            except Corrupt as error:
                gaps.append(UnreadableRange(node.key, node.key + b"\x00", str(error)))
            else:
                yield node.key, value

    def _mark_used(self, first_page: int, page_count: int) -> None:
        if first_page + page_count > self._page_count or any(
            self._used_pages[first_page : first_page + page_count]
        ):
            raise Corrupt(f"page {first_page} is referenced twice or out of range")
        self._used_pages[first_page : first_page + page_count] = b"\x01" * page_count

    def _read_nodes(self, page_number: int, page_type: int) -> list[_BTreeNode]:
        """Return the nodes of a branch or a leaf. Raises `Corrupt`."""
        page = self._read_page(page_number, self.page_bytes)
        corrupt_error = Corrupt(f"page {page_number} is corrupt")
        stored_number, _, page_flags, lower, upper = _PAGE.unpack_from(page)
        if (
            (stored_number, page_flags) != (page_number, page_type)
            or not PAGE_HEADER_BYTES < lower <= upper <= len(page)
            or lower % 2
        ):
            raise corrupt_error
        nodes = []
        node_bytes = 0
        for offset in memoryview(page)[PAGE_HEADER_BYTES:lower].cast("H"):
            if not upper <= offset <= len(page) - NODE_HEADER_BYTES:
                raise corrupt_error
            size, flags, key_bytes = _NODE.unpack_from(page, offset)
            start = end = offset + NODE_HEADER_BYTES + key_bytes
            if page_type == BRANCH:
                size = size | flags << 32
                flags = 0
            else:
                end += _NUMBER.size if flags == IS_OVERFLOW else size
            if end > len(page) or flags not in (0, IS_OVERFLOW, IS_TABLE):
                raise corrupt_error
            node_bytes += end - offset + (end - offset) % 2
            nodes.append(
                _BTreeNode(page[offset + NODE_HEADER_BYTES : start], flags, size, page[start:end])
            )
        if node_bytes != len(page) - upper:  # LMDB packs nodes without gaps.
            raise corrupt_error
        return nodes

    def _read_value(self, node: _BTreeNode) -> tuple[bytes, int, int]:
        """Return a node's value, its first overflow page, and its number of overflow pages."""
        if node.flags != IS_OVERFLOW:
            return node.value, 0, 0
        (first_page,) = _NUMBER.unpack(node.value)
        stored_number, _, flags, page_count = _OVERFLOW.unpack(
            self._read_page(first_page, PAGE_HEADER_BYTES)
        )
        is_overflow_page = (stored_number, flags) == (first_page, OVERFLOW)
        if not is_overflow_page or page_count * self.page_bytes < PAGE_HEADER_BYTES + node.size:
            raise Corrupt(f"page {first_page} is corrupt")
        return (
            self._read_page(first_page, PAGE_HEADER_BYTES + node.size)[PAGE_HEADER_BYTES:],
            first_page,
            page_count,
        )

    def _read_page(self, page_number: int, size: int) -> bytes:
        """Read `size` bytes from the start of a page. Raises `Corrupt`."""
        offset = page_number * self.page_bytes
        if offset + size > self.size:
            raise Corrupt(f"page {page_number} lies beyond the end of the file")
        data = self._read_at(offset, size)
        if len(data) < size:
            raise Corrupt(f"the disk cannot read page {page_number}")
        return data

    def _read_at(self, offset: int, size: int) -> bytes:
        """Read a byte range. The result is short if the range has a bad sector."""
        for _ in range(2):
            try:
                return os.pread(self._fd, size, offset)
            except OSError as error:
                if error.errno not in BAD_SECTOR_ERRNOS:
                    raise OSError(error.errno, error.strerror, self._path) from None
            if sys.platform != "darwin" and hasattr(os, "posix_fadvise"):
                # Retry without readahead, with which a bad sector also fails its neighbors.
                os.posix_fadvise(self._fd, 0, 0, os.POSIX_FADV_RANDOM)
                drop_cache(
                    self._path, offset // _READAHEAD_BYTES * _READAHEAD_BYTES, _READAHEAD_BYTES
                )
        return b""

    def _read_meta_page(self, page_number: int, page_bytes: int) -> MetaPage | None:
        data = self._read_at(page_number * page_bytes, PAGE_HEADER_BYTES + _META.size)
        if len(data) < PAGE_HEADER_BYTES + _META.size:
            return None
        magic, version, _, _, free_list, catalog, last_page, commit = _META.unpack_from(
            data, PAGE_HEADER_BYTES
        )
        # Page headers are longer in newer LMDB versions, and shorter in 32-bit builds.
        if not page_number and MAGIC in struct.unpack_from("=12xI8xI", data):
            self.is_foreign = True
        page_size, flags, *_ = TREE_HEADER.unpack(free_list)
        is_meta_page = (magic, version, _PAGE.unpack_from(data)[2]) == (MAGIC, VERSION, META_PAGE)
        is_valid = (
            page_size in PAGE_SIZES and page_bytes in (0, page_size) and 0 < last_page < 1 << 36
        )
        is_meta_page = is_meta_page and flags & 0xFF == HAS_NUMBER_KEYS
        if not (
            is_meta_page
            and is_valid
            and commit < 1 << 48
            and (not commit or commit % 2 == page_number)
        ):
            return None
        return MetaPage(commit, page_size, last_page + 1, catalog, free_list)

    def _guess_page_bytes(self) -> int:
        """Infer the page size from the page numbers stored in the first page headers."""

        def count_matches(size: int) -> int:
            return sum(self._read_at(n * size, 8) == _NUMBER.pack(n) for n in range(2, 64))

        return max(PAGE_SIZES, key=count_matches)


def raise_commit_number(path: str, commit: int) -> None:
    """Let both meta pages of a closed file describe its last commit, numbered at least `commit`.

    The number is never lowered, because the free list has rows under the earlier ones. The change
    is not atomic, and not synced.
    """
    with closing(LmdbFileParser(path)) as parser:
        if len(parser.meta_pages) != 2:
            raise Corrupt(f"The first two pages of {path} cannot be read.")
        last_commit, page_bytes, *_ = parser.meta_pages[0]
    commit = max(commit, last_commit)
    with open(path, "r+b") as file:
        file.seek(last_commit % 2 * page_bytes + PAGE_HEADER_BYTES)
        *fields, _ = _META.unpack(file.read(_META.size))
        for number in (commit - 1, commit):  # The parity of a number selects its page.
            file.seek(number % 2 * page_bytes + PAGE_HEADER_BYTES)
            file.write(_META.pack(*fields, number))


def _is_in_order(keys: list[bytes], span: UnreadableRange) -> bool:
    is_inside = not keys or (span.has(keys[0]) and span.has(keys[-1]))
    return is_inside and all(first < second for first, second in pairwise(keys))
