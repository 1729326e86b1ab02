"""The HTTP client with which `dynamo backup` calls the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from itertools import chain
from typing import TYPE_CHECKING, Any

import msgspec

from dynamo.bounds import backoff
from dynamo.cli_support.session import Session
from dynamo.client.node_client import NodeAnswer, NodeClient, read_all
from dynamo.features.backup.rules import protocol
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket, SavedRecord, StoredPiece
from dynamo.kernel.model.formats.last_backup import LastBackup

if TYPE_CHECKING:
    from dynamo.client.transport import StreamedResponse

THREADS = 4
"""Number of concurrent requests."""

RESPONSE_TIMEOUT_S = 60.0
"""Inactivity timeout. One request may wait for several quorums in sequence."""

JOIN_TIMEOUT_S = 1800.0
"""The timeout of the request that joins the segments of a huge file."""

ATTEMPTS = 4
"""Attempts per file before it counts as failed."""

PAUSE_S = 0.25
"""Initial delay of the exponential backoff."""

_PATH = "/v1/backup/"


class BackupClient:
    """The backup routes of a cluster. Threads may share it."""

    def __init__(
        self, session: Session, timeout_s: float = RESPONSE_TIMEOUT_S, *, path: str = _PATH
    ) -> None:
        """`path` is the prefix of the routes for `send`."""
        self._path = path
        self.timing = session.timing
        self._client = session.client(timeout_s)
        self._session = session

    def close(self) -> None:
        self._client.close()

    def waiting_for_join(self) -> closing[BackupClient]:
        """Open a client with the timeout `JOIN_TIMEOUT_S`."""
        return closing(BackupClient(self._session, JOIN_TIMEOUT_S))

    def pause(self, attempts: int) -> None:
        """Back off after `attempts` failed attempts."""
        self.timing.sleep(backoff(attempts - 1, PAUSE_S))

    def read_catalog(self, known_digests: frozenset[int] | None = None) -> Catalog:
        """Fetch the cluster's buckets, access keys and permissions. See `CatalogWanted`."""
        catalog: Catalog = self.send("catalog", protocol.CatalogWanted(known_digests), Catalog)
        return catalog

    def record_backup(self, backup: LastBackup) -> None:
        """Report a complete backup to the cluster. Raises `Failure`."""
        self._client.request("POST", _PATH + "last", body=msgspec.to_builtins(backup))

    def send(
        self,
        route: str,
        request: msgspec.Struct,
        response_type: Any = None,
        contents: Callable[[], Iterable[bytes]] = tuple,
        size: int = 0,
    ) -> Any:
        """Send a request followed by `size` bytes of `contents`, and decode the response."""
        response = _post(self._client, self._path + route, request, read_all, contents, size)
        if response.status != 200:
            raise self._client.make_failure(response)
        return msgspec.msgpack.decode(response.body, type=response_type)

    def list_records(
        self, bucket: SavedBucket, after: str, until: str | None
    ) -> Iterator[SavedRecord]:
        """Yield the records in the key range (`after`, `until`]."""
        start: str | None = after
        while start is not None:
            request = protocol.ListingWanted(bucket.name, bucket.id, start, until)
            listing = self.send("listing", request, protocol.ListedRecords)
            yield from listing.records
            start = listing.next

    def read_records(self, bucket: SavedBucket, records: list[SavedRecord]) -> list[SavedRecord]:
        """Return the cluster's records of the same names, with their inline content."""
        names = [(record.key, record.version_id) for record in records]
        request = protocol.RecordsWanted(bucket.name, bucket.id, names)
        return list(self.send("records", request, list[SavedRecord]))

    def restore_entries(self, request: protocol.EntriesToRestore) -> list[protocol.Outcome]:
        return list(self.send("entries", request, list[protocol.Outcome]))

    def is_readable(self, request: protocol.ContentWanted) -> bool:
        """Return True if the cluster can read a range of a version."""
        return bool(self.send("verify", request, bool))

    def read_content(
        self,
        request: protocol.ContentWanted,
        chunks: Iterable[StoredPiece],
        on_chunk: Callable[[StoredPiece, bytes], None],
    ) -> None:
        """Download a byte range, calling `on_chunk` for each chunk. Stop if the response is cut
        short."""

        def read_chunks(response: StreamedResponse) -> NodeAnswer | None:
            if response.status != 200:
                return read_all(response)
            # After an error, the caller requests the remainder, which reveals a persistent one.
            with closing(response), suppress(OSError):
                for chunk in chunks:
                    if len(data := response.read(chunk.size)) < chunk.size:
                        break
                    on_chunk(chunk, data)
            return None

        if (refusal := _post(self._client, _PATH + "content", request, read_chunks)) is not None:
            raise self._client.make_failure(refusal)


def _post(
    client: NodeClient,
    path: str,
    request: msgspec.Struct,
    read_response: Callable[[StreamedResponse], Any],
    contents: Callable[[], Iterable[bytes]] = tuple,
    size: int = 0,
) -> Any:
    head = protocol.frame(request)
    headers = {"Content-Type": protocol.MEDIA_TYPE, "Content-Length": str(len(head) + size)}
    return client.exchange("POST", path, headers, read_response, lambda: chain([head], contents()))
