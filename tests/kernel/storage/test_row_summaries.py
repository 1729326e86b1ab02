"""A record is read without its long lists of chunks, and a part of a list without the rest."""

import random
from itertools import accumulate
from pathlib import Path

import msgspec
import pytest

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.model.chunk_spans import PAST_END_OFFSET, ChunkList, ChunkSpans
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.row_codec import PACKED_FORMAT, RECORD_ROWS, ROW_FORMAT, SEAL_BYTES
from dynamo.kernel.storage.row_summaries import PAGE_CHUNKS
from tests.support.disk import build_records
from tests.support.memory_chunks import MemoryChunks

BUCKET = b"bucket-1"
ROW = row_keys.row_key(BUCKET, b"k")
CODEC = RECORD_ROWS["records"]


def version_with(rng: random.Random, counter: int, count: int, *, is_even: bool) -> Version:
    """Return a version with `count` chunks, some of them equal."""
    names = [rng.randbytes(32) for _ in range(rng.choice([1, count]))]
    chunks = tuple(rng.choices(names, k=count))
    sizes = () if is_even else tuple(rng.choices([1, 200, 70_000, 1 << 20], k=count))
    size = sum(sizes) or (count << 20) - 5
    stored = {"chunk_size": 1 << 20, "chunks": chunks, "sizes": sizes}
    return Version("n1", counter, 7, b"w%d" % counter, size, "ab", **stored)


@pytest.mark.parametrize("seed", range(20))
def test_pages_give_the_same_spans_as_the_whole_list(seed: int) -> None:
    rng = random.Random(seed)
    count = rng.choice([PAGE_CHUNKS + 1, 2 * PAGE_CHUNKS, 2 * PAGE_CHUNKS + 16, 1000])
    long = version_with(rng, 1, count, is_even=seed % 2 == 0)
    short = version_with(rng, 2, 3, is_even=seed % 3 == 0)
    small = Version("n1", 3, 7, b"w3", 4, "ab", body=b"body")
    record = Record({"n1": 3}, (long, short, small), {b"r" * 16: 5})
    data = CODEC.encode(ROW, record, rng.choice([ROW_FORMAT, PACKED_FORMAT]))
    assert CODEC.decode(ROW, data) == record
    outline, said = CODEC.read_summary(ROW, data), memoryview(data)[SEAL_BYTES:]
    assert outline is not None
    assert outline.record.versions == (long.strip(), short.strip(), small)
    for version in (long, short):
        whole = ChunkList(version.chunks, version.sizes)
        ends = [*accumulate(version.sizes or [1 << 20] * len(version.chunks), initial=0)]
        edges = {end + off for end in ends[::PAGE_CHUNKS] for off in (-1, 0, 1)}
        points = sorted({version.size, *(at for at in edges if 0 <= at < version.size)})
        for start, stop in ((a, b) for a in points for b in points[:7] + points[-1:] if a < b):
            some = outline.chunks_of(said, version.id, start, stop)
            assert some is not None
            got, wanted = (ChunkSpans(version, each, start, stop) for each in (some, whole))
            assert (got.digests, got[0], got[-1]) == (wanted.digests, wanted[0], wanted[-1])
            assert len(some.digests) < len(wanted) + 2 * PAGE_CHUNKS
        last = outline.chunks_of(said, version.id, PAST_END_OFFSET, PAST_END_OFFSET)
        assert last is not None
        assert last.digests == version.chunks[last.first :]


def test_the_decoder_of_earlier_releases_reads_a_row_with_a_summary() -> None:
    record = Record({"n1": 1}, (version_with(random.Random(1), 1, 300, is_even=True),))
    data = CODEC.encode(ROW, record)
    assert CODEC.read_summary(ROW, data) is not None
    assert msgspec.msgpack.decode(data[SEAL_BYTES:], type=Record) == record
    assert CODEC.read_summary(row_keys.row_key(BUCKET, b"other"), data) is None


def test_no_damaged_byte_of_a_long_row_gives_a_wrong_response(tmp_path: Path) -> None:
    """The row is long enough to be read in LMDB's map. Damage elsewhere in it does no harm."""
    rng, engine = random.Random(2), LmdbEngine(tmp_path)
    version = version_with(rng, 1, 3000, is_even=False)
    records = build_records(engine, MemoryChunks())
    data = CODEC.encode(ROW, Record({"n1": 1}, (version,)))
    start, outcomes = sum(version.sizes[:1500]), set()
    in_page = data.index(b"".join(b"\xc4\x20" + each for each in version.chunks[:1500])) + 34 * 1500
    for at in (0, SEAL_BYTES, 50, in_page, len(data) - 300, len(data) - 6, len(data) - 1):
        damaged = bytearray(data)
        damaged[at] ^= 0x10
        engine.commit([lambda txn, row=bytes(damaged): txn.put("records", ROW, row)])
        try:
            assert records.read(BUCKET, b"k", brief=True).versions == (version.strip(),)
            assert next(records.scan(BUCKET, b"", b""))[1].versions == (version.strip(),)
            some = records.chunks_of(BUCKET, b"k", version.id, start, start + 1)
            assert some.digests == version.chunks[some.first : some.first + PAGE_CHUNKS]
        except Corrupt:
            outcomes.add(at)
        with pytest.raises(Corrupt):
            records.read(BUCKET, b"k")
    assert 50 not in outcomes
    assert len(outcomes) == 6
    engine.commit([lambda txn: txn.put("records", ROW, data)])
    with pytest.raises(MissingChunks):
        records.chunks_of(BUCKET, b"k", "n1.2", 0, 1)
    engine.close()
