"""Compares a source with its target, for `--skip-unchanged`. What cannot be compared differs."""

import os
import stat
from collections.abc import Iterator
from functools import partial

from dynamo.cli.copying.etags import has_etag
from dynamo.cli.path_lookup import StoredFile
from dynamo.client.download import Download, FileReplaced
from dynamo.client.node_client import BLOCK_BYTES, NodeClient
from dynamo.client.paths import StoredPath


def equals_local_file(file: StoredFile, path: str, part_bytes: int | None) -> bool:
    def read() -> Iterator[bytes]:
        with open(path, "rb") as local_file:
            yield from iter(partial(local_file.read, BLOCK_BYTES), b"")

    try:
        status = os.stat(path)
        # Reading a pipe would consume it.
        may_be_equal = stat.S_ISREG(status.st_mode) and status.st_size == file.size
        return may_be_equal and has_etag(read, status.st_size, file.etag, part_bytes)
    except OSError:
        return False


def equals_stored_file(
    client: NodeClient, file: StoredFile, source: StoredFile, path: StoredPath, version: str | None
) -> bool:
    """Compare `file` with `source`, which describes the version at `path`."""
    if not (file.etag and source.etag) or file.size is None or file.size != source.size:
        return False
    if file.etag == source.etag:
        return True
    if len(file.etag) == len(source.etag) and "-" not in file.etag:
        return False
    # A copy of a file from S3 has another kind of ETag, so only the content can tell.
    try:
        return has_etag(partial(Download, client, path, version), file.size, file.etag, None)
    except FileReplaced:
        return False
