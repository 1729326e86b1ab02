"""The references that a replica keeps for the parts of an object that it does not have yet."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model.formats.upload_names import (
    UPLOAD_META,
    make_joined_write_id,
    make_upload_id,
    part_key,
)
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import actor_epochs, chunk_references
from dynamo.kernel.storage.records.chunk_references import (
    PENDING_PREFIX,
    UPLOAD_PREFIX,
    add_pending_list,
    change_references,
    count_references,
    pending_list_numbers,
)
from dynamo.kernel.storage.records.commit_effects import CommitEffects, CompletedUpload
from dynamo.kernel.storage.records.retained_parts import (
    assign_list,
    find_uploads,
    read_retained_lists,
    release_lists,
    retain_joined_part,
)
from sim.world.memory_tables import MemoryTransaction
from tests.support.disk import BUCKET_ID, Disk, draft, record

UPLOAD = CompletedUpload(BUCKET_ID, "file", make_upload_id(1, "0" * 20))
PART_KEY = part_key(UPLOAD.key, UPLOAD.id, 1).encode()
JOINED = Record({"n1": 2}, replaced=(make_joined_write_id(2),))
A, B, C, D = sorted(digest_of(bytes(size)) for size in range(4))


@pytest.fixture
def txn():
    return MemoryTransaction(Disk().engine.tables)


def store_part(txn, *chunks):
    for digest in chunks:
        change_references(txn, digest, 1)
    return record("part", "n1", 1, *chunks)


def store_list(txn, *chunks):
    store_part(txn, *chunks)
    return add_pending_list(txn, [chunks], is_counted=True)


def count_all(txn):
    return [count_references(txn, digest) for digest in (A, B, C, D)]


def test_only_last_references_are_kept_and_their_release_spares_other_files(txn):
    store_part(txn, A)
    effects = CommitEffects()
    for chunks in ([A], [A, B, C], [D]):
        part = store_part(txn, *chunks)
        assert retain_joined_part(txn, effects, BUCKET_ID, PART_KEY, part, JOINED)
    assert count_all(txn) == [1, 1, 1, 1]
    assert tuple(read_retained_lists(txn)) == effects.retained_lists == ((UPLOAD, 1), (UPLOAD, 2))
    store_part(txn, B)
    assert release_lists([1, 2], txn, effects) == 2
    assert (count_all(txn), effects.unused_chunks) == ([1, 1, 0, 0], [C, D])
    assert list(read_retained_lists(txn)) == []


@pytest.mark.parametrize(
    ("key", "chunks", "new"),
    [
        (b"file", [A], JOINED),
        (b"file\0\xff", [A], JOINED),
        (PART_KEY, [], JOINED),
        (PART_KEY, [A], Record({"n1": 2})),
    ],
    ids=["file", "other internal key", "inline part", "aborted upload"],
)
def test_other_deletes_retain_nothing(txn, key, chunks, new):
    part = store_part(txn, *chunks)
    assert not retain_joined_part(txn, CommitEffects(), BUCKET_ID, key, part, new)
    assert pending_list_numbers(txn) == []


def test_a_job_releases_a_limited_number_of_chunks_and_passes_long_lists_on(txn, monkeypatch):
    monkeypatch.setattr(chunk_references, "CHUNKS_PER_JOB", 2)
    numbers = [add_pending_list(txn, [[C, D]], is_counted=False)]
    numbers += [store_list(txn, *chunks) for chunks in ([C, D], [A], [B], [C])]
    effects = CommitEffects()
    assert release_lists(numbers, txn, effects) == 4
    assert (effects.released_lists, effects.unused_chunks) == ((1, 2), [A, B])
    assert pending_list_numbers(txn) == [1, 2, 5]


def test_a_corrupt_list_frees_nothing_and_blocks_no_other(txn):
    numbers = [store_list(txn, A), store_list(txn, B)]
    assign_list(txn, 2, UPLOAD)
    for prefix in (PENDING_PREFIX, UPLOAD_PREFIX):
        txn.put("meta", prefix + numbers[0].to_bytes(8), b"damaged")
    assert list(read_retained_lists(txn)) == [(UPLOAD, 2)]
    assert release_lists(numbers, txn, CommitEffects()) == 2
    assert (count_all(txn), pending_list_numbers(txn)) == ([1, 0, 0, 0], [])
    assert txn.get("meta", actor_epochs.RECOUNT_REQUEST)


@pytest.mark.parametrize(
    ("key", "name"), [(b"file", "file"), (b"file\0version", "file"), (b"\xff", "\ufffd")]
)
def test_an_object_names_its_upload(key, name):
    versions = [draft("put"), replace(draft("completion"), meta={UPLOAD_META: UPLOAD.id})]
    assert list(find_uploads((BUCKET_ID, key), versions)) == [UPLOAD._replace(key=name)]
