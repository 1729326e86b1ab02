"""Lets a command look ahead in a listing of any length, without listing anything twice."""

import pickle
from collections.abc import Iterable, Iterator
from itertools import islice
from tempfile import SpooledTemporaryFile
from threading import Lock

from dynamo.client.failure import Failure

PAGE_ITEMS = 250
MEMORY_BYTES_MAX = 64 << 20


class Spool[T]:
    """Each iteration yields the same items, and raises the same error. Threads may share it."""

    def __init__(self, items: Iterable[T]) -> None:
        self._items = iter(items)
        self._file = SpooledTemporaryFile(MEMORY_BYTES_MAX)  # noqa: SIM115
        self._size = 0
        self._error: Exception | None = None
        self._lock = Lock()
        self.is_recording = True
        """The last reader may turn this off, to save the space."""

    def __iter__(self) -> Iterator[T]:
        offset = 0
        while True:
            with self._lock:
                self._file.seek(offset)
                page = pickle.load(self._file) if offset < self._size else self._fetch_page()
                offset = self._file.tell()
            if not page:
                break
            yield from page
        if self._error is not None:
            raise self._error

    def __del__(self) -> None:
        self._file.close()

    def _fetch_page(self) -> list[T]:
        page: list[T] = []
        try:
            if self._error is None:
                page.extend(islice(self._items, PAGE_ITEMS if self.is_recording else 1))
            if page and self.is_recording:
                pickle.dump(page, self._file)
                self._size = self._file.tell()
        except OSError as error:
            self._error = Failure(
                t"The list of files cannot be stored: {error.strerror}. Set TMPDIR to a directory "
                t"with free space."
            )
        except Exception as error:
            self._error = error
        return page
