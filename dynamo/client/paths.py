"""BUCKET/KEY paths, and the listing of a folder."""

from collections.abc import Iterator
from typing import Literal, NamedTuple

from .. import api
from ..api.fields import PartOptions, WriteQuery
from ..api.files import FilePageJson, GetQuery, ListQuery
from ..api.route import Call
from ..text.phrases import escape_control_chars
from .calls import Answer, NodeAnswer, decode_reply
from .node_client import NodeClient
from .paging import paginate

PAGE_SIZE = 1000

Quorum = int | Literal["quorum"] | None
"""A number of replicas, a majority of them, or None for the bucket's setting."""


class StoredPath(NamedTuple):
    """A file, a folder or a whole bucket in the store."""

    bucket: str
    key: str
    """A file's key, a folder's prefix, or "" for the whole bucket."""

    def __str__(self) -> str:
        return escape_control_chars(f"{self.bucket}/{self.key}")

    def covers(self, other: StoredPath) -> bool:
        """Return True if `other` is this path, or lies in this folder."""
        if not self.is_folder:
            return self == other
        return self.bucket == other.bucket and other.key.startswith(self.key)

    @property
    def is_folder(self) -> bool:
        """Return True if this can only be a folder or a bucket."""
        return not self.key or self.key.endswith("/")

    @property
    def last_segment(self) -> str:
        return self.key.rpartition("/")[2]

    def join(self, name: str) -> StoredPath:
        return StoredPath(self.bucket, self.key + name)

    def as_folder(self) -> StoredPath:
        """Return this path with a trailing slash."""
        return self if self.is_folder else StoredPath(self.bucket, self.key + "/")


def list_pages(
    client: NodeClient, path: StoredPath, options: ListQuery | None = None, *, recursive: bool
) -> Iterator[Answer[FilePageJson]]:
    """Yield the pages of a folder's listing."""
    query: ListQuery = {"prefix": path.key, "limit": PAGE_SIZE}
    if not recursive:
        query["delimiter"] = "/"
    return paginate(client, api.files.list_objects(path.bucket, query | (options or {})))


def read_file(file: StoredPath, version: str | None = None, r: Quorum = None) -> Call[bytes]:
    """Return the call that reads a file, or one version of it."""
    query: GetQuery = {} if version is None else {"version": version}
    if r is not None:
        query["r"] = r
    return api.files.get_object(*file, query)


def with_w[Q: WriteQuery | PartOptions](query: Q, w: Quorum) -> Q:
    """Add a write quorum to a query, unless it is None."""
    if w is not None:
        query["w"] = w
    return query


def list_siblings(response: NodeAnswer) -> list[api.files.SiblingJson]:
    """Return the siblings, newest first, in a response with one of `SIBLING_STATUSES`."""
    return decode_reply(response.body, api.files.SiblingsJson).versions
