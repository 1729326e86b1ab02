"""Uploads from local files and streams, and copies within the store."""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, BinaryIO, Protocol

from blake3 import blake3

from dynamo.client.download import Download, FileReplaced
from dynamo.client.failure import Failure
from dynamo.client.node_client import BLOCK, BodyConsumed, NodeAnswer, NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.results import stored_headers
from dynamo.text.media_types import guess_media_type

Count = Callable[[int], None]
"""A progress callback that takes the bytes copied so far. The count restarts on a retry."""

KEPT_BYTES = 8 * 1024 * 1024
"""Streams up to this size are buffered, so that their upload can be retried."""

RESTARTS_MAX = 5


class Readable(Protocol):
    """A binary file object. If it can also seek, its upload is retried at any size."""

    def read(self, size: int, /) -> bytes: ...


class BlockReader:
    """Presents an iterable of bytes as a `Readable`."""

    def __init__(self, blocks: Iterable[bytes]) -> None:
        self._blocks = (view for block in blocks if (view := memoryview(block)))
        self._rest = memoryview(b"")

    def read(self, size: int, /) -> bytes:
        block = self._rest or next(self._blocks, self._rest)
        self._rest = block[size:]
        return bytes(block[:size])


def upload(client: NodeClient, path: str, place: StoredPath, count: Count) -> NodeAnswer:
    """Upload a local file, pipe or device."""
    try:
        with open(path, "rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                return upload_stream(client, file, place, count)
            return upload_file(client, file, place.url, count, _guess_type(path))
    except OSError as error:
        raise Failure(f"The file cannot be read: {error.strerror}.") from None


def upload_file(
    client: NodeClient, source: Readable, url: str, count: Count, headers: Mapping[str, str]
) -> NodeAnswer:
    """Upload the rest of an open file. A seekable file is retried on failure."""
    file: Any = source
    if not (hasattr(file, "seekable") and file.seekable()):
        return _upload_unseekable(client, file, url, count, headers)
    start = file.tell()
    digest = hashlib.sha256()
    while block := _read(file, BLOCK):
        digest.update(block)
    length = file.tell() - start
    return _put(
        client,
        url,
        lambda: _blocks(file, start, length, count),
        digest.hexdigest(),
        length,
        headers,
    )


def upload_stream(
    client: NodeClient, stream: Readable, place: StoredPath, count: Count
) -> NodeAnswer:
    """Upload a non-seekable stream, with the content type that its key suggests."""
    return _upload_unseekable(client, stream, place.url, count, _guess_type(place.key))


def _upload_unseekable(
    client: NodeClient, stream: Readable, url: str, count: Count, headers: Mapping[str, str]
) -> NodeAnswer:
    start = _read(stream, KEPT_BYTES)
    if len(start) < KEPT_BYTES:
        digest = hashlib.sha256(start).hexdigest()
        count(len(start))
        return _put(client, url, lambda: (start,), digest, len(start), headers)
    seen = blake3()
    unsent = [start]

    def blocks() -> Iterator[bytes]:
        if not unsent:
            raise BodyConsumed(
                "The connection was lost, and the input cannot be read a second time."
            )
        block = unsent.pop()
        sent = 0
        while block:
            seen.update(block)
            sent += len(block)
            count(sent)
            yield block
            block = _read(stream, BLOCK)

    answer = client.ask("PUT", url, blocks=blocks, headers=headers)
    _compare(answer, seen.hexdigest())
    return answer


def relay(
    source: NodeClient,
    target: NodeClient,
    places: tuple[StoredPath, StoredPath],
    version: str | None,
    count: Count,
) -> NodeAnswer:
    """Copy a file and its metadata within the store, through this client.

    If source and target are the same, the sibling `version` replaces all others.
    """
    for _ in range(RESTARTS_MAX):
        file = Download(source, places[0], version)
        headers = stored_headers(file.headers)
        headers["Content-Length"] = str(file.size)
        if places[0] == places[1]:
            headers["X-Dynamo-Context"] = file.headers["X-Dynamo-Context"]
        unread = [file]

        def blocks(expected: str = file.etag, unread: list[Download] = unread) -> Iterator[bytes]:
            again = unread.pop() if unread else Download(source, places[0], version)
            if again.etag != expected:
                raise FileReplaced
            sent = 0
            for block in again:
                sent += len(block)
                count(sent)
                yield block

        try:
            answer = target.ask("PUT", places[1].url, blocks=blocks, headers=headers)
        except FileReplaced:
            continue
        _compare(answer, file.etag.strip('"'))
        return answer
    raise Failure("The file was repeatedly overwritten during the copy. Try again later.")


def _put(
    client: NodeClient,
    url: str,
    blocks: Callable[[], Iterator[bytes] | tuple[bytes, ...]],
    digest: str,
    length: int,
    headers: Mapping[str, str],
) -> NodeAnswer:
    headers = {**headers, "Content-Length": str(length), "X-Dynamo-SHA256": digest}
    try:
        return client.ask("PUT", url, blocks=blocks, headers=headers)
    except Failure as failure:
        if failure.code == "digest_mismatch":
            raise _changed() from None
        raise


def _guess_type(name: str) -> dict[str, str]:
    kind, packed = guess_media_type(name)
    return {"Content-Type": kind} if kind and not packed else {}


def _blocks(file: BinaryIO, start: int, length: int, count: Count) -> Iterator[bytes]:
    """Yield `length` bytes of a file, from the offset `start`."""
    file.seek(start)
    sent = 0
    while sent < length:
        block = _read(file, min(BLOCK, length - sent))
        if not block:
            raise _changed()
        sent += len(block)
        count(sent)
        yield block


def _read(file: Readable, most: int) -> bytes:
    """Read up to `most` bytes. `OSError` is wrapped, or it would look like a network error."""
    try:
        blocks = []
        # An unbuffered stream may return fewer bytes although more follow.
        while most and (block := file.read(most)) != b"":
            blocks.append(block)
            most -= len(block)
        return b"".join(blocks)
    except OSError as error:
        raise Failure(f"The file cannot be read: {error.strerror}.") from None


def _changed() -> Failure:
    return Failure("The file changed while it was copied. Copy it again.")


def _compare(answer: NodeAnswer, digest: str) -> None:
    """Compare the digest of what was sent with that of what was stored."""
    stored = answer.json()["etag"]
    if len(stored) == len(digest) and stored != digest:
        raise Failure(
            "The checksum of the stored file does not match the data sent. Copy the file again."
        )
