"""Reads LMDB's rows from the device, whose content may differ from the page cache."""

from collections.abc import Iterator
from functools import lru_cache, partial
from typing import Any

import attrs

from dynamo.errors import Corrupt, StorageFault
from dynamo.kernel.storage.disk.files import BAD_SECTOR_ERRNOS, BLOCK_BYTES, drop_cache, read_device
from dynamo.kernel.storage.disk.lmdb_pages import LmdbPageAccessor
from dynamo.kernel.storage.disk.lmdb_transaction import LmdbView
from dynamo.kernel.storage.disk.loaded_values import address_of, unmap_pages
from dynamo.kernel.storage.row_codec import RowSeal

FOLIO_BYTES = 2 << 20
"""The largest unit of the page cache, which only evicts whole units."""


@attrs.define(eq=False, repr=False, slots=False)
class UncachedDeviceView:
    """Implements `Engine.view_device`. `cached_view` returns buffers in the file's `mapping`."""

    cached_view: LmdbView
    mapping: range
    pages: LmdbPageAccessor
    decayed_rows: list[tuple[str, bytes]]

    def __attrs_post_init__(self) -> None:
        self._read_blocks = lru_cache(16)(partial(read_device, self.pages.open_path))

    def get(self, table: str, key: bytes) -> bytes | None:
        if self.cached_view.get(table, key) is None:  # A misread key appears as a neighbor.
            for neighbor in self.cached_view.neighbors(table, key):
                self._verify_row(table, *neighbor)
        row, value = next(self.scan(table, key, key + b"\x00"), (None, None))
        return value if row == key else None

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        for key, value in self.cached_view.scan(table, start):
            if stop is not None and bytes(key) >= stop:
                return
            yield self._verify_row(table, key, value)

    def keys(self, table: str, start: bytes) -> Iterator[bytes]:
        return map(bytes, self.cached_view.keys(table, start))

    def _verify_row(self, table: str, key: Any, value: Any) -> tuple[bytes, bytes]:
        device_value = self._read(value) if value else b""
        if value and (device_value != bytes(value) or self._read(key) != key):
            try:
                RowSeal(table, (bytes(value[:1]),)).unseal(bytes(key), bytes(value))
                self.decayed_rows.append((table, bytes(key)))
            except Corrupt:
                self._evict(key)
                self._evict(value)
        return bytes(key), device_value

    def _read(self, data: memoryview) -> bytes:
        start, stop, offset = self._aligned_file_range(data, BLOCK_BYTES)
        try:
            return self._read_blocks(start, stop)[offset : offset + len(data)]
        except OSError as error:
            if error.errno in BAD_SECTOR_ERRNOS:
                return bytes(len(data))
            raise StorageFault(f"The store cannot be read: {error.strerror}.") from error

    def _evict(self, data: memoryview) -> None:
        start, stop, _ = self._aligned_file_range(data, FOLIO_BYTES)
        unmap_pages(self.mapping[start:stop])
        self.pages.unmap()
        drop_cache(self.pages.open_path, start, stop - start)

    def _aligned_file_range(self, data: memoryview, unit: int) -> tuple[int, int, int]:
        """Return the aligned file range around `data`, and the offset of `data` in that range."""
        offset = address_of(data) - self.mapping.start
        return offset - offset % unit, -(-(offset + len(data)) // unit) * unit, offset % unit
