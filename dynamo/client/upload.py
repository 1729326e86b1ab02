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
from dynamo.client.node_client import BLOCK_BYTES, BodyConsumed, NodeAnswer, NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.results import stored_headers
from dynamo.text.media_types import guess_media_type

ProgressCallback = Callable[[int], None]
"""A progress callback that takes the bytes copied so far. The count restarts on a retry."""

BUFFER_BYTES = 8 * 1024 * 1024
"""Streams up to this size are buffered, so that their upload can be retried."""

RESTARTS_MAX = 5


class Readable(Protocol):
    """A binary file object. If it can also seek, its upload is retried at any size."""

    def read(self, size: int, /) -> bytes: ...


class IterableReader:
    """Presents an iterable of bytes as a `Readable`."""

    def __init__(self, blocks: Iterable[bytes]) -> None:
        self._blocks = (view for block in blocks if (view := memoryview(block)))
        self._remainder = memoryview(b"")

    def read(self, size: int, /) -> bytes:
        block = self._remainder or next(self._blocks, self._remainder)
        self._remainder = block[size:]
        return bytes(block[:size])


def upload_path(
    client: NodeClient, path: str, target: StoredPath, on_progress: ProgressCallback
) -> NodeAnswer:
    """Upload a local file, pipe or device."""
    try:
        with open(path, "rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                return upload_stream(client, file, target, on_progress)
            return upload_file(client, file, target.url, on_progress, _guess_content_type(path))
    except OSError as error:
        raise Failure(f"The file cannot be read: {error.strerror}.") from None


def upload_file(
    client: NodeClient,
    source: Readable,
    url: str,
    on_progress: ProgressCallback,
    headers: Mapping[str, str],
) -> NodeAnswer:
    """Upload the rest of an open file. A seekable file is retried on failure."""
    file: Any = source
    if not (hasattr(file, "seekable") and file.seekable()):
        return _upload_unseekable(client, file, url, on_progress, headers)
    start = file.tell()
    digest = hashlib.sha256()
    while block := _read_up_to(file, BLOCK_BYTES):
        digest.update(block)
    length = file.tell() - start
    return _put_with_digest(
        client,
        url,
        lambda: _read_blocks(file, start, length, on_progress),
        digest.hexdigest(),
        length,
        headers,
    )


def upload_stream(
    client: NodeClient, stream: Readable, target: StoredPath, on_progress: ProgressCallback
) -> NodeAnswer:
    """Upload a non-seekable stream, with the content type that its key suggests."""
    return _upload_unseekable(
        client, stream, target.url, on_progress, _guess_content_type(target.key)
    )


def _upload_unseekable(
    client: NodeClient,
    stream: Readable,
    url: str,
    on_progress: ProgressCallback,
    headers: Mapping[str, str],
) -> NodeAnswer:
    first_block = _read_up_to(stream, BUFFER_BYTES)
    if len(first_block) < BUFFER_BYTES:
        digest = hashlib.sha256(first_block).hexdigest()
        on_progress(len(first_block))
        return _put_with_digest(
            client, url, lambda: (first_block,), digest, len(first_block), headers
        )
    hasher = blake3()
    unsent_blocks = [first_block]

    def read_blocks() -> Iterator[bytes]:
        if not unsent_blocks:
            raise BodyConsumed(
                "The connection was lost, and the input cannot be read a second time."
            )
        block = unsent_blocks.pop()
        sent_bytes = 0
        while block:
            hasher.update(block)
            sent_bytes += len(block)
            on_progress(sent_bytes)
            yield block
            block = _read_up_to(stream, BLOCK_BYTES)

    response = client.request("PUT", url, blocks=read_blocks, headers=headers)
    _verify_digest(response, hasher.hexdigest())
    return response


def copy_within_store(
    source: NodeClient,
    target: NodeClient,
    paths: tuple[StoredPath, StoredPath],
    version: str | None,
    on_progress: ProgressCallback,
) -> NodeAnswer:
    """Copy a file and its metadata within the store, through this client.

    If source and target are the same, the sibling `version` replaces all others.
    """
    for _ in range(RESTARTS_MAX):
        file = Download(source, paths[0], version)
        headers = stored_headers(file.headers)
        headers["Content-Length"] = str(file.size)
        if paths[0] == paths[1]:
            headers["X-Dynamo-Context"] = file.headers["X-Dynamo-Context"]
        unread_downloads = [file]

        def read_blocks(
            expected_etag: str = file.etag, unread_downloads: list[Download] = unread_downloads
        ) -> Iterator[bytes]:
            download = (
                unread_downloads.pop() if unread_downloads else Download(source, paths[0], version)
            )
            if download.etag != expected_etag:
                raise FileReplaced
            sent_bytes = 0
            for block in download:
                sent_bytes += len(block)
                on_progress(sent_bytes)
                yield block

        try:
            response = target.request("PUT", paths[1].url, blocks=read_blocks, headers=headers)
        except FileReplaced:
            continue
        _verify_digest(response, file.etag.strip('"'))
        return response
    raise Failure("The file was repeatedly overwritten during the copy. Try again later.")


def _put_with_digest(
    client: NodeClient,
    url: str,
    blocks: Callable[[], Iterator[bytes] | tuple[bytes, ...]],
    digest: str,
    length: int,
    headers: Mapping[str, str],
) -> NodeAnswer:
    headers = {**headers, "Content-Length": str(length), "X-Dynamo-SHA256": digest}
    try:
        return client.request("PUT", url, blocks=blocks, headers=headers)
    except Failure as failure:
        if failure.code == "digest_mismatch":
            raise _file_changed_error() from None
        raise


def _guess_content_type(name: str) -> dict[str, str]:
    content_type, encoding = guess_media_type(name)
    return {"Content-Type": content_type} if content_type and not encoding else {}


def _read_blocks(
    file: BinaryIO, start: int, length: int, on_progress: ProgressCallback
) -> Iterator[bytes]:
    """Yield `length` bytes of a file, from the offset `start`."""
    file.seek(start)
    sent_bytes = 0
    while sent_bytes < length:
        block = _read_up_to(file, min(BLOCK_BYTES, length - sent_bytes))
        if not block:
            raise _file_changed_error()
        sent_bytes += len(block)
        on_progress(sent_bytes)
        yield block


def _read_up_to(file: Readable, max_bytes: int) -> bytes:
    """Read up to `max_bytes`. `OSError` is wrapped, or it would look like a network error."""
    try:
        blocks = []
        # An unbuffered stream may return fewer bytes although more follow.
        while max_bytes and (block := file.read(max_bytes)) != b"":
            blocks.append(block)
            max_bytes -= len(block)
        return b"".join(blocks)
    except OSError as error:
        raise Failure(f"The file cannot be read: {error.strerror}.") from None


def _file_changed_error() -> Failure:
    return Failure("The file changed while it was copied. Copy it again.")


def _verify_digest(response: NodeAnswer, digest: str) -> None:
    """Compare the digest of what was sent with that of what was stored."""
    stored_etag = response.json()["etag"]
    if len(stored_etag) == len(digest) and stored_etag != digest:
        raise Failure(
            "The checksum of the stored file does not match the data sent. Copy the file again."
        )
