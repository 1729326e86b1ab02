"""Limits on how large client writes can make a record.

If a client sends the same old context with each write, each write adds a concurrent version. Every
write sends the whole record to all replicas. So writes become slower, and in the end the record is
too large for a request between nodes. Above a limit, writes that make the record larger are
therefore refused. Writes that make it smaller are always allowed. Merges have no limit, because
they bring writes that were acknowledged elsewhere.
"""

from __future__ import annotations

from dynamo.errors import TooManyVersions
from dynamo.kernel.model.record import Record

VERSIONS_MANY = 10
"""A file with more concurrent versions than this is reported as a problem."""

VERSIONS_NOTED = 25
"""The log mentions a file when it reaches this many concurrent versions."""

VERSIONS_MAX = 100
"""Concurrent versions of one file that clients can make. Riak has the same two limits."""

RECORD_BYTES_MAX = 4 * 1024 * 1024
"""Size up to which clients can grow a record. A request between nodes can carry four times as
much."""

CHUNKS_MAX = 400_000
"""Chunks of one version. A request between nodes can just carry their names and lengths."""

_VERSION_BYTES = 120
_DIGEST_BYTES = 34


def size_of(record: Record) -> int:
    """Return roughly how many bytes a record takes in a message and on disk."""
    size = 50 * (1 + len(record.context) + len(record.replaced))
    for version in record.versions:
        size += _VERSION_BYTES + len(version.body) + _DIGEST_BYTES * len(version.chunks)
        for name, value in version.meta.items():
            size += len(name) + len(value)
        for note in version.notes:
            size += len(note.name) + len(note.text)
    return size


def check_growth(before: Record, after: Record) -> None:
    """Compare a record before and after a client's write.

    Raises `TooManyVersions` if the write enlarges a record beyond a limit.
    """
    count = len(after.versions)
    # A write that adds no sibling is allowed, even if the record is above a limit.
    if count < 2 or count <= len(before.versions):
        return
    apart = sum(v.size - len(v.body) for v in after.versions if v.stripped and not v.chunks)
    if count > VERSIONS_MAX or size_of(after) + apart > RECORD_BYTES_MAX:
        raise TooManyVersions(len(before.versions))
