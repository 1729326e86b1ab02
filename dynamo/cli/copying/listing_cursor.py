"""Looks up many keys with few listings, and with two pages in memory."""

from bisect import bisect_left
from collections.abc import Callable
from functools import cached_property
from operator import attrgetter

from dynamo.api.files import FilePageJson, ListedFileJson


class ListingCursor:
    """Keys may come in any order, but ascending ones need each page only once."""

    def __init__(self, fetch_page: Callable[[str], FilePageJson]) -> None:
        """`fetch_page` returns the page of a recursive listing that starts after a key."""
        self._fetch_page = fetch_page
        self._start_after = ""
        self._page: FilePageJson | None = None

    @cached_property
    def first_page(self) -> FilePageJson:
        return self._fetch_page("")

    def find_file(self, key: str) -> ListedFileJson | None:
        if self._page is None:
            self._page = self.first_page
        elif key <= self._start_after:
            self._load(key[:-1])
        while True:
            entries: list[ListedFileJson] = self._page.objects
            index = bisect_left(entries, key, key=attrgetter("key"))
            if index < len(entries):
                return entries[index] if entries[index].key == key else None
            if self._page.next is None:
                return None
            self._load(max(self._page.next, key[:-1]))

    def _load(self, start_after: str) -> None:
        self._page = self._fetch_page(start_after)
        self._start_after = start_after
