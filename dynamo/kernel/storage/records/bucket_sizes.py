"""Counts of the files and bytes that a node owns, per bucket and in total.

They are committed with the records. If the sizes do not add up to the total, the next start
recounts them.
"""

import struct
from collections.abc import Iterable
from operator import add, sub
from typing import NamedTuple

from dynamo.kernel.model.formats.deliveries import CHECKPOINT_PREFIX
from dynamo.kernel.model.formats.versions import VERSION_PREFIX
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.facts import read_optional_fact, write_fact


class BucketSize(NamedTuple):
    """A bucket's usage on this node, or a change in that usage."""

    files: int = 0
    """Keys of files with a live version."""

    companions: int = 0
    """Auxiliary keys that listings hide, such as multipart upload parts."""

    size: int = 0
    """Bytes of all versions of files and auxiliary keys."""

    def plus(self, other: BucketSize) -> BucketSize:
        return BucketSize(*map(add, self, other, strict=True))

    def minus(self, other: BucketSize) -> BucketSize:
        return BucketSize(*map(sub, self, other, strict=True))


NO_FILES = BucketSize()


TOTALS_KEY = b"totals"
"""The row of `meta` with the number of owned keys and their bytes."""

SIZE_PREFIX = b"size:"
"""Prefix of the rows of `meta` with the `BucketSize` of a bucket. The bucket id follows."""

_PAIR = struct.Struct(">qq")
_SIZE = struct.Struct(">qqq")
_CHECKPOINT_PREFIX = CHECKPOINT_PREFIX.encode()


def read_totals(view: View) -> tuple[int, int]:
    """Return the number of owned keys with a live version, and the bytes of all owned versions."""
    return _PAIR.unpack(read_optional_fact(view, TOTALS_KEY) or bytes(_PAIR.size))


def read_sizes(view: View) -> dict[bytes, BucketSize]:
    """Return this node's usage by bucket id."""
    rows = [row for row, _ in scan_prefix(view, "meta", SIZE_PREFIX)]
    return {row.removeprefix(SIZE_PREFIX): _read_size(view, row) for row in rows}


def _read_size(view: View, row: bytes) -> BucketSize:
    """Return a stored bucket size. A corrupt row reads as zero, which triggers a recount."""
    stored_value = read_optional_fact(view, row)
    return BucketSize(*_SIZE.unpack(stored_value)) if stored_value else NO_FILES


def add_size_change(
    sizes: dict[bytes, BucketSize], bucket_id: bytes, key: bytes, old: Record, new: Record
) -> None:
    """Add the difference between two states of an owned record to `sizes`."""
    objects, size = _measure_record(new)
    if old.versions:
        objects_before, size_before = _measure_record(old)
        objects = objects - objects_before
        size = size - size_before
    if objects or size:
        files, companions, total_bytes = sizes.get(bucket_id, NO_FILES)
        if not is_auxiliary_key(key):
            files += objects
        elif key.startswith(_CHECKPOINT_PREFIX):
            return  # Internal progress records do not count as usage.
        else:
            companions += objects
        sizes[bucket_id] = BucketSize(files, companions, total_bytes + size)


def store_size_changes(txn: Transaction, changes: Iterable[tuple[bytes, BucketSize]]) -> None:
    """Add a whole commit's changes, each with its bucket id, to the stored sizes and totals."""
    sizes: dict[bytes, BucketSize] = {}
    objects = size = 0
    for bucket_id, change in changes:
        row = SIZE_PREFIX + bucket_id
        sizes[row] = (sizes.get(row) or _read_size(txn, row)).plus(change)
        objects += change.files + change.companions
        size += change.size
    for row, new_size in sizes.items():
        if any(new_size):
            write_fact(txn, row, _SIZE.pack(*new_size))
        else:
            txn.delete("meta", row)
    if sizes:
        write_fact(
            txn, TOTALS_KEY, _PAIR.pack(*map(add, read_totals(txn), (objects, size), strict=True))
        )


def correct_totals(txn: Transaction, excess: tuple[int, int]) -> None:
    """Correct the node's totals by an earlier result of `totals_excess`."""
    write_fact(txn, TOTALS_KEY, _PAIR.pack(*map(sub, read_totals(txn), excess, strict=True)))


def totals_excess(view: View) -> tuple[int, int]:
    """Return by how many objects and bytes the totals exceed the sizes of all buckets."""
    (objects, size) = read_totals(view)
    sizes = read_sizes(view).values()
    bucket_objects = sum(bucket_size.files + bucket_size.companions for bucket_size in sizes)
    return objects - bucket_objects, size - sum(bucket_size.size for bucket_size in sizes)


def _measure_record(record: Record) -> tuple[int, int]:
    """Return 1 if the record has a live version, otherwise 0, and the bytes of all versions."""
    objects = size = 0
    for version in record.versions:
        size += version.size
        if not version.deleted:
            objects = 1
    return objects, size


def is_auxiliary_key(key: bytes) -> bool:
    """Return True for an auxiliary key. Noncurrent object versions count as files."""
    return b"\0" in key and not key.partition(b"\0")[2].startswith(VERSION_PREFIX)
