"""Real stores with known contents, and ways to damage their files."""

import os
from contextlib import closing
from pathlib import Path
from random import Random

from twisted.internet.defer import Deferred

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.lmdb_pages import PAGE_BYTES
from dynamo.kernel.storage.state.node_state import NodeState
from tests.support.disk import build_records, draft, now
from tests.support.memory_chunks import MemoryChunks

BUCKET = Bucket("b").create(1, 1, BucketProperties())


def fill_store(folder: Path, writes: int) -> dict[bytes, list[Record]]:
    """Make a store of node n1 with files of all sizes. Return the states that each key has had."""
    rng, chunks = Random(1), MemoryChunks()
    history: dict[bytes, list[Record]] = {}
    with closing(LmdbEngine(folder)) as engine:
        records = build_records(engine, chunks)
        now(NodeState(engine, records.committer).save("n1", "demo/64"))
        now(BucketTable(engine, records.committer).merge([BUCKET]))
        for number in range(writes):
            key = b"file %d" % rng.randrange(writes) + b"." * rng.choice([0] * 20 + [600])
            body, chunk = rng.randbytes(rng.choice([10, 10, 300, 3000, 9000])), b"%d" % number
            now(chunks.write(digest_of(chunk), chunk))
            kinds = [draft(f"{number}", body)] * 6 + [
                draft(f"{number}", b"", digest_of(chunk)),
                None,
            ]
            stored: Deferred[Record] = records.store_client_write(
                BUCKET.bucket_id, key, rng.choice(kinds), actor="n1", stamp=number + 1, context=None
            )
            if now(stored).has_history():
                history.setdefault(key, []).append(records.read(BUCKET.bucket_id, key))
            while number == writes * 3 // 4 and now(
                records.key_index.flush(records.committer, lambda _: 3)
            ):
                pass
    return history


def overwrite(path: Path, at: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(data)


def page_with(path: Path, text: bytes) -> list[int]:
    """Return where the pages begin that have these bytes."""
    data = path.read_bytes()
    return [at for at in range(0, len(data), PAGE_BYTES) if text in data[at : at + PAGE_BYTES]]


def damage_at_random(path: Path, rng: Random) -> str:
    """Cut the file, or spoil some of its pages. Return a name for what was done."""
    size, kind = (
        path.stat().st_size,
        rng.choice(["cut", "zeros", "garbage", "moved", "bits", "head"]),
    )
    if kind == "cut":
        os.truncate(path, rng.randrange(size))
    elif kind == "head" and rng.random() < 0.7:
        overwrite(path, rng.randrange(2) * PAGE_BYTES + rng.randrange(152), rng.randbytes(1))
    elif kind == "head":
        overwrite(path, rng.randrange(2) * PAGE_BYTES, rng.randbytes(rng.choice([512, 8192])))
    for _ in range(rng.choice([1, 3, 20]) if kind not in ("cut", "head") else 0):
        at, other = (rng.randrange(size // PAGE_BYTES) * PAGE_BYTES for _ in range(2))
        if kind == "bits":
            overwrite(path, at + rng.randrange(40), rng.randbytes(1))
        elif kind == "moved":
            overwrite(path, at, path.read_bytes()[other : other + PAGE_BYTES])
        else:
            overwrite(path, at, bytes(PAGE_BYTES) if kind == "zeros" else rng.randbytes(PAGE_BYTES))
    return kind
