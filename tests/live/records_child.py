"""The process that `test_crash` kills while it writes small files.

Run as `python -m tests.live.records_child DIRECTORY FIRST`. The writes are numbered, and their
content follows from the number. Up to `AT_ONCE` of them are on their way at a time. The process
prints the number of a write once it was acknowledged.
"""

import random
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.storage.disk.chunks import FileChunks
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.runtime.worker_threads import Executor, run_inline
from tests.live.storage_child import say
from tests.support.disk import build_records

AT_ONCE = 32
KEYS = 60
SIZES = (0, 200, 300, 4_096, 4_096, 4_096, 20_000, 60_000)
BUCKET_ID = b"bucket-1"


def write_of(number: int) -> tuple[bytes, bytes | None]:
    """Return the key of a write, and its content, or None for a delete."""
    rng = random.Random(number)
    key = b"%d" % rng.randrange(KEYS)
    return key, None if rng.random() < 0.2 else rng.randbytes(rng.choice(SIZES))


def open_records(directory: Path, run: Executor = run_inline) -> RecordStore:
    """Open the store in a directory. `run` runs the commits."""
    engine = LmdbEngine(directory / "db", reserve_bytes=0)
    records = build_records(engine, FileChunks(directory / "chunks", run_inline), run)
    records.resume()
    return records


def main(directory: str, first: int) -> None:
    calls: list[tuple[Callable[[], Any], Deferred[Any]]] = []

    def run(call: Callable[[], Any], /) -> Deferred[Any]:
        """Keep a commit until many writes wait for the next one."""
        calls.append((call, Deferred()))
        return calls[-1][1]

    records = open_records(Path(directory), run)
    say("ready")
    number, rng = first, random.Random(first)
    while True:
        for _ in range(rng.randint(1, AT_ONCE)):
            key, body = write_of(number)
            draft = None
            if body is not None:
                draft = make_draft(write=b"%d" % number, size=len(body), etag="", body=body)
            stored = records.store_client_write(
                BUCKET_ID, key, draft, actor="me", stamp=number, context=None
            )
            stored.addCallback(partial(tell, number))
            number += 1
        while calls:
            call, done = calls.pop(0)
            done.callback(call())


def tell(number: int, stored: Record) -> None:
    """Print that a write was acknowledged."""
    say(str(number))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
