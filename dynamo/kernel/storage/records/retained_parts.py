"""Keeps the chunks of a multipart upload's parts until this replica has the completed object.

The parts are deleted once a quorum has the object, so a late replica may get their tombstones
first. Those of a completion are flagged (`make_joined_write_id`). If such a tombstone would remove
a chunk's last reference, a pending list (`chunk_references`) takes that reference over. The
list that counts a large object may hold the last references too, so it stays if its write fails.

The lists are local, and count towards no quota. They only save a transfer, so releasing one early
loses nothing. The arrival of the object releases them, and otherwise the lifecycle task does.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

import msgspec

from dynamo.errors import Corrupt
from dynamo.kernel.model.formats.upload_names import UPLOAD_META, is_joined_part, parse_upload_key
from dynamo.kernel.model.record import Record, RecordId, Version
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import chunk_references
from dynamo.kernel.storage.records.chunk_references import UPLOAD_PREFIX
from dynamo.kernel.storage.records.commit_effects import CommitEffects, CompletedUpload


def retain_joined_part(
    txn: Transaction, effects: CommitEffects, bucket_id: bytes, key: bytes, old: Record, new: Record
) -> bool:
    """Update the references of a part that a completion deletes. Return False for other changes."""
    if b"\0" not in key or not old.chunk_lists() or not is_joined_part(new):
        return False
    if (parsed_key := parse_upload_key(key.decode(errors="replace"))) is None:
        return False
    last_references = []
    for digest in sorted(old.chunk_digests()):
        if not chunk_references.change_references(txn, digest, -1):
            chunk_references.change_references(txn, digest, 1)
            last_references.append(digest)
    if last_references:
        upload = CompletedUpload(bucket_id, *parsed_key[:2])
        list_number = chunk_references.add_pending_list(txn, [last_references], is_counted=True)
        assign_list(txn, list_number, upload)
        effects.retained_lists += ((upload, list_number),)
    return True


def assign_list(txn: Transaction, list_number: int, upload: CompletedUpload) -> None:
    """Let a pending list wait for the object of an upload, even across a restart."""
    write_fact(txn, UPLOAD_PREFIX + list_number.to_bytes(8), msgspec.msgpack.encode(upload))


def release_lists(list_numbers: Sequence[int], txn: Transaction, effects: CommitEffects) -> int:
    """Release as many of the first lists as fit into one job, and return their number."""
    chunk_count = 0
    for index, list_number in enumerate(list_numbers):
        if chunk_count >= chunk_references.CHUNKS_PER_JOB:
            return index
        try:
            if chunk_references.read_progress(txn, list_number)[0] > 1:
                effects.released_lists += (list_number,)  # It needs several jobs.
                continue
            digests = list(chain(*chunk_references.read_counted_groups(txn, list_number)))
        except Corrupt:
            chunk_references.drop_corrupt_list(txn, list_number)
            continue
        chunk_references.delete_pending_list(txn, list_number)
        effects.unused_chunks += [
            digest for digest in digests if not chunk_references.change_references(txn, digest, -1)
        ]
        chunk_count += len(digests)
    return len(list_numbers)


def read_retained_lists(view: View) -> Iterator[tuple[CompletedUpload, int]]:
    """Yield the pending lists that wait for an object. One with a corrupt row is left out."""
    for row, _ in scan_prefix(view, "meta", UPLOAD_PREFIX):
        if data := read_optional_fact(view, row):
            upload = msgspec.msgpack.decode(data, type=CompletedUpload)
            yield upload, int.from_bytes(row.removeprefix(UPLOAD_PREFIX))


def find_uploads(record_id: RecordId, versions: Iterable[Version]) -> Iterator[CompletedUpload]:
    """Yield the uploads that have created these versions."""
    bucket_id, key = record_id
    for version in versions:
        if upload_id := version.meta.get(UPLOAD_META):
            object_key = key.partition(b"\0")[0].decode(errors="replace")
            yield CompletedUpload(bucket_id, object_key, upload_id)
