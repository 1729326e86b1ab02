"""Fills the stores of stopped nodes with small objects, without requests over HTTP.

To put a million objects through three nodes takes the better part of an hour. Writing the same
records into their stores takes some minutes.

    python -m bench.harness.direct_fill STORE PREFIX CLIENTS EACH SIZE MILLISECONDS

The store must have an object already. The new ones get the same bucket and the same actor, and the
names and bytes that `bench/harness/clients.py` expects of objects that its clients have put. Their
time stamps begin so many milliseconds after 1970.
"""

import hashlib
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from twisted.internet.defer import Deferred

from bench.harness.clients import body_of, filler
from bench.harness.nodes import ROOT
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.repair.packing import PagePacker
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.record_rows import decode_stored
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from sim.world.history import etag_of
from tests.support.disk import build_records, now
from tests.support.memory_chunks import MemoryChunks

AT_ONCE = 1000
"""Objects in a commit."""


def fill_all(stores: Sequence[Path], prefix: str, clients: int, each: int, size: int) -> None:
    """Fill all of these stores at the same time, with `each` objects of every client."""
    # All copies need the same time. As in a real store, it is later than that of older objects.
    told = [prefix, str(clients), str(each), str(size), str(int(time.time() * 1000))]
    commands = [[sys.executable, "-m", __name__, str(store), *told] for store in stores]
    running = [subprocess.Popen(command, cwd=ROOT) for command in commands]
    statuses = [process.wait() for process in running]
    if any(statuses):
        raise SystemExit("A store could not be filled.")


def fill(store: Path, prefix: str, clients: int, each: int, size: int, now_ms: int) -> None:
    """Fill one store."""
    engine = LmdbEngine(store)
    records = build_records(engine, MemoryChunks())
    row, data = next(engine.view().scan("records", b""))
    sample = decode_stored("records", row, data).record.versions[0]
    rest = filler(size)
    names = [f"{prefix}/{client}-{number}" for number in range(each) for client in range(clients)]
    for start in range(0, len(names), AT_ONCE):
        many = []
        for number, name in enumerate(names[start : start + AT_ONCE], start):
            body = body_of(name, size, rest)
            write = hashlib.blake2b(name.encode(), digest_size=len(sample.write)).digest()
            draft = make_draft(write=write, size=size, etag=etag_of(body), body=body)
            stamp = (now_ms << LOGICAL_BITS) + number
            record = Record().put(draft, actor=sample.actor, stamp=stamp, context={})
            many.append((row[:BASE_BYTES], name.encode(), record, False))
        now(records.merge_all(many))
        while now(records.key_index.flush(records.committer, records.merkle_index.copies_of)):
            pass
    # A node does this in the background, as soon as not everything fits into memory.
    packing = PagePacker(records)
    while now(Deferred.fromCoroutine(packing.step())):
        pass
    engine.close()


if __name__ == "__main__":
    fill(Path(sys.argv[1]), sys.argv[2], *map(int, sys.argv[3:]))
