"""The process that `test_crash` kills. It commits numbered batches.

Run as `python -m tests.live.storage_child DIRECTORY FIRST [compact]`. Each batch is a chunk and two
rows that refer to it. Every third batch also deletes an older one. The process prints the number of
a batch once its commit was acknowledged. With `compact`, it compacts the store all the time.
"""

import os
import sys
from itertools import count
from pathlib import Path
from typing import Any

from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.runtime.worker_threads import run_inline
from tests.support.compaction import compact


def key_of(number: int) -> bytes:
    return b"%08d" % number


def chunk_of(number: int) -> bytes:
    """Return the bytes of batch `number`, some 60 KB."""
    return (b"chunk %d;" % number) * 6000


def is_deleted_by(number: int) -> int | None:
    """Return the older batch that batch `number` deletes, or None."""
    return number - 5 if number % 3 == 0 and number >= 5 else None


def make_job(number: int) -> Any:
    digest = digest_of(chunk_of(number))

    def job(t: Any) -> int:
        t.put("places", key_of(number), digest)
        t.put("refs", digest, key_of(number))
        old = is_deleted_by(number)
        if old is not None:
            gone = t.get("places", key_of(old))
            t.delete("places", key_of(old))
            t.delete("refs", gone)
        return number

    return frees_space(job)


def say(line: str) -> None:
    """Print a line in one write, so that a kill never leaves half a line."""
    os.write(1, line.encode() + b"\n")


def main(directory: str, first: int, is_compacting: bool) -> None:
    engine = LmdbEngine(Path(directory) / "db", reserve_bytes=0)
    chunks = FileChunks(Path(directory) / "chunks", run_inline)
    committer = GroupCommitter(engine, run_inline)
    say("ready")
    numbers = count(first)

    def commit_batch() -> None:
        number = next(numbers)
        data = chunk_of(number)
        chunks.write(digest_of(data), data)
        committer.submit(make_job(number)).addCallback(lambda done: say(str(done)))
        old = is_deleted_by(number)
        if old is not None:
            chunks.delete(digest_of(chunk_of(old)))

    while True:
        commit_batch()
        if is_compacting:
            compact(engine, between_steps=commit_batch)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), "compact" in sys.argv[3:])
