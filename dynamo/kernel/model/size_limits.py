"""Limits on record size, which prevent sibling explosion.

Each write with a stale context adds a sibling, and each write replicates the whole record. Beyond a
limit, writes that add siblings are rejected. Merges are never limited, because they carry writes
that were already acknowledged.
"""

from dynamo.errors import CallersFault, TooLarge, TooManyVersions
from dynamo.kernel.model.record import Record

VERSIONS_MANY = 10
"""A file with more siblings than this is reported as a health problem."""

SIBLINGS_LOGGED = 25
"""A file that reaches this many siblings is logged."""

VERSIONS_MAX = 100
"""Maximum siblings that client writes can create, as in Riak."""

RECORD_BYTES_MAX = 4 * 1024 * 1024
"""Maximum record size for client writes: a quarter of the inter-node request limit."""

CHUNKS_MAX = 400_000
"""Maximum chunks per version, so that the chunk list fits into one inter-node request."""

_VERSION_BYTES = 120
_DIGEST_BYTES = 34


class TooManyChunks(TooLarge):
    """The parts of a file have more than `CHUNKS_MAX` chunks."""

    def __init__(self) -> None:
        CallersFault.__init__(
            self,
            "The object is larger than this cluster accepts. The limit is 1.6 TB if the parts have "
            "at least 32 MiB and a declared length. Otherwise it is 419 GB.",
        )


def estimate_record_size(record: Record) -> int:
    """Return roughly how many bytes a record takes in a message and on disk."""
    size = 50 * (1 + len(record.context) + len(record.replaced))
    for version in record.versions:
        size += _VERSION_BYTES + len(version.body) + _DIGEST_BYTES * len(version.chunks)
        for name, value in version.meta.items():
            size += len(name) + len(value)
        for note in version.notes:
            size += len(note.name) + len(note.text)
    return size


def check_sibling_limits(old_record: Record, new_record: Record) -> None:
    """Raise `TooManyVersions` if a write adds a sibling beyond the count or size limit."""
    count = len(new_record.versions)
    # A write that adds no sibling is allowed, even if the record is above a limit.
    if count < 2 or count <= len(old_record.versions):
        return
    detached_bytes = sum(
        v.size - len(v.body) for v in new_record.versions if v.stripped and not v.chunks
    )
    if count > VERSIONS_MAX or estimate_record_size(new_record) + detached_bytes > RECORD_BYTES_MAX:
        raise TooManyVersions(len(old_record.versions))
