"""The HTTP client with which a command reads and writes the records of a cluster."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from itertools import chain
from typing import Any

import msgspec

from dynamo.api.route import Call
from dynamo.cli.support.session import Session
from dynamo.client.calls import NodeAnswer
from dynamo.client.node_client import NodeClient, ResponseReader, read_all
from dynamo.common.bounds import backoff
from dynamo.features.backup.rules import routes
from dynamo.features.record_transfer.rules.protocol import (
    MEDIA_TYPE,
    ContentWanted,
    ListingWanted,
    OfBucket,
    RecordsWanted,
    frame,
)
from dynamo.features.record_transfer.rules.records import SavedRecord, StoredPiece
lazy from dynamo.client.transport import StreamedResponse

RESPONSE_TIMEOUT_S = 60.0
"""Inactivity timeout. One request may wait for several quorums in sequence."""

JOIN_TIMEOUT_S = 1800.0
"""The timeout of the request that joins the segments of a huge file."""

PAUSE_S = 0.25
"""Initial delay of the exponential backoff."""


class RecordClient:
    """Threads may share it."""

    def __init__(self, session: Session, timeout_s: float = RESPONSE_TIMEOUT_S) -> None:
        self.timing = session.timing
        self._client = session.client(timeout_s)
        self._session = session

    def close(self) -> None:
        self._client.close()

    def pause(self, attempts: int) -> None:
        """Back off after `attempts` failed attempts."""
        self.timing.sleep(backoff(attempts - 1, PAUSE_S))

    def send[R](
        self, call: Call[R], contents: Callable[[], Iterable[bytes]] = tuple, size: int = 0
    ) -> R:
        """Send a request followed by `size` bytes of `contents`, and decode the response."""
        response = _post(self._client, call, read_all, contents, size)
        if response.status != 200:
            raise self._client.make_failure(response)
        reply: R = msgspec.msgpack.decode(response.body, type=call.route.types["return"])
        return reply

    def list_records(
        self, bucket: OfBucket, after: str, until: str | None
    ) -> Iterator[SavedRecord]:
        """Yield the records in the key range (`after`, `until`]."""
        start: str | None = after
        while start is not None:
            request = ListingWanted(bucket.bucket, bucket.bucket_id, start, until)
            listing = self.send(routes.list_records(request))
            yield from listing.records
            start = listing.next

    def read_records(self, bucket: OfBucket, records: list[SavedRecord]) -> list[SavedRecord]:
        """Return the cluster's records of the same names, with their inline content."""
        names = [(record.key, record.version_id) for record in records]
        request = RecordsWanted(bucket.bucket, bucket.bucket_id, names)
        return self.send(routes.read_records(request))

    def is_readable(self, request: ContentWanted) -> bool:
        """Return True if the cluster can read a range of a version."""
        return self.send(routes.verify_content(request))

    def read_content(
        self,
        request: ContentWanted,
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

        if (refusal := _post(self._client, routes.read_content(request), read_chunks)) is not None:
            raise self._client.make_failure(refusal)


def _post[T](
    client: NodeClient,
    call: Call[Any],
    read_response: ResponseReader[T],
    contents: Callable[[], Iterable[bytes]] = tuple,
    size: int = 0,
) -> T:
    head = frame(call.arguments["body"])
    headers = {"Content-Type": MEDIA_TYPE, "Content-Length": str(len(head) + size)}
    return client.exchange(
        "POST", call.route.path, headers, read_response, lambda: chain([head], contents())
    )
