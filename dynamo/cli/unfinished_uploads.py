"""Finds and measures unfinished uploads, for `dynamo uploads` and `du`."""

from collections.abc import Iterator
from typing import NamedTuple

from dynamo import api
from dynamo.client.node_client import NodeClient
from dynamo.client.paging import paginate
from dynamo.client.paths import StoredPath


class Upload(NamedTuple):
    file: StoredPath
    id: str
    started: str


def find_uploads(client: NodeClient, path: StoredPath) -> Iterator[Upload]:
    """Yield the uploads of the file and of the folder that have this name."""
    for page in paginate(client, api.uploads.list_uploads(path.bucket, {"prefix": path.key})):
        for entry in page.value.uploads:
            file = StoredPath(path.bucket, entry.key)
            if file == path or path.as_folder().covers(file):
                yield Upload(file, entry.upload, entry.started)


def measure_upload(client: NodeClient, upload: Upload) -> int | None:
    """Return the size of the stored parts, or None if they cannot be listed."""
    listing = client.fetch_or_none(
        api.uploads.list_parts(*upload.file, {"upload": upload.id}), accept=(403, 404)
    )
    return None if listing is None else sum(part.size for part in listing.parts)
