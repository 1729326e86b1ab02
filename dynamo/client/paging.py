"""Cursor-based pagination, shared by the client and all subcommands."""

from collections.abc import Iterator
from typing import Protocol

from ..api.route import Call
from .calls import Answer
from .node_client import NodeClient


class _Page(Protocol):
    @property
    def next(self) -> str | None: ...


class _Slice(Protocol):
    @property
    def cursor(self) -> str | None: ...


def paginate[R: _Page](client: NodeClient, call: Call[R]) -> Iterator[Answer[R]]:
    """Lazily yield the pages of a listing. An empty page may be followed by others."""
    while True:
        yield (answer := client.call(call))
        if answer.value.next is None:
            return
        call = call.with_query(start_after=answer.value.next)


def follow_cursor[R: _Slice](client: NodeClient, call: Call[R]) -> Iterator[Answer[R]]:
    """Like `paginate`, for the routes whose position is named `cursor`."""
    while True:
        yield (answer := client.call(call))
        if answer.value.cursor is None:
            return
        call = call.with_query(cursor=answer.value.cursor)
