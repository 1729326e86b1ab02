"""Finds and measures unfinished uploads, for `dynamo uploads` and `du`."""

from collections.abc import Iterator
from typing import NamedTuple

from dynamo.client.node_client import NodeClient
from dynamo.client.paging import list_entries
from dynamo.client.paths import StoredPath


class Upload(NamedTuple):
    file: StoredPath
    id: str
    started: str

    @property
    def url(self) -> str:
        return self.file.route_url("parts", upload=self.id)


def find_uploads(client: NodeClient, path: StoredPath) -> Iterator[Upload]:
    """Yield the uploads of the file and of the folder that have this name."""
    for entry in list_entries(client, f"{path.bucket_url}/uploads", "uploads", prefix=path.key):
        file = StoredPath(path.bucket, entry["key"])
        if file == path or path.as_folder().covers(file):
            yield Upload(file, entry["upload"], entry["started"])


def measure_upload(client: NodeClient, upload: Upload) -> int | None:
    """Return the size of the stored parts, or None if they cannot be listed."""
    listing = client.get_json_or_none(upload.url, (403, 404))
    return None if listing is None else sum(part["size"] for part in listing["parts"])
