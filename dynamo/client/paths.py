"""BUCKET/KEY paths, and the listing of a folder."""

from collections.abc import Iterator
from typing import NamedTuple
from urllib.parse import quote, urlencode

from dynamo.client.node_client import NodeAnswer, NodeClient, quote_segment
from dynamo.client.paging import paginate
from dynamo.text.phrases import escape_control_chars

PAGE_SIZE = 1000


class StoredPath(NamedTuple):
    """A file, a folder or a whole bucket in the store."""

    bucket: str
    key: str
    """A file's key, a folder's prefix, or "" for the whole bucket."""

    def __str__(self) -> str:
        return escape_control_chars(f"{self.bucket}/{self.key}")

    @property
    def bucket_url(self) -> str:
        return f"/v1/buckets/{quote_segment(self.bucket)}"

    @property
    def url(self) -> str:
        """The path of the file in URLs."""
        return self.route_url("objects")

    def url_with(self, **parameters: str | int | None) -> str:
        return self.route_url("objects", **parameters)

    def route_url(self, route: str, /, **parameters: str | int | None) -> str:
        """Return the file's URL under a route such as "tags", with the parameters that are set."""
        url = f"{self.bucket_url}/{route}/{quote_segment(self.key)}"
        query = {name: value for name, value in parameters.items() if value is not None}
        return f"{url}?{urlencode(query, quote_via=quote)}" if query else url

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
    client: NodeClient, path: StoredPath, *, recursive: bool, **parameters: str | int
) -> Iterator[NodeAnswer]:
    """Yield the pages of a folder's listing. `parameters` are added to the query."""
    query: dict[str, str | int] = {"prefix": path.key, "limit": PAGE_SIZE}
    if not recursive:
        query["delimiter"] = "/"
    url = f"{path.bucket_url}/objects"
    return paginate(
        lambda position: client.request("GET", url, {**query, **parameters, **position})
    )
