"""Enlarges what a real outage has left in the stores of stopped nodes.

    python -m bench.harness.backlog STORE FILES

The first `SAMPLES` files went through the outage. Each further file gets the records and hints that
the store has for a sample with the same owners, along with their indexes and counts.
"""

import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from bench.harness.nodes import ROOT
from dynamo.features.versioning.counter import VersionCounter
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.hints import put_hint
from dynamo.kernel.storage.records.record_rows import HELD, RECORDS, put_record
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.layout_store import read_layout
from tests.support.disk import build_records, now
from tests.support.memory_chunks import MemoryChunks

FOLDER = "files/missed/"
SAMPLES = 200
PARTITIONS = 1024
COPIES = 3
COMMIT_FILES = 5000


def name_file(number: int) -> str:
    return f"{FOLDER}{number:07}"


class StoppedStore:
    """The bucket `bench` in the store of a node that is not running."""

    def __init__(self, records: RecordStore) -> None:
        buckets = BucketTable(records.engine, records.committer)
        buckets.load()
        self._records = records
        self._bucket_id = buckets.get_committed("bench").bucket_id
        self._ring = Ring(read_layout(records.engine.view()).members, PARTITIONS, COPIES)

    def find_owners(self, key: bytes) -> frozenset[str]:
        return frozenset(self._ring.owners(self._ring.partition(self._bucket_id, key), COPIES))

    def list_versions(self, owner: str) -> set[tuple[bytes, int]]:
        """Return the key and timestamp of each live version in `FOLDER` that `owner` must have."""
        return {
            (key, version.stamp)
            for key, record in self._records.scan(self._bucket_id, b"", FOLDER.encode())
            for version in record.siblings()
            if owner in self.find_owners(key)
        }

    def multiply_samples(self, files: int) -> None:
        records = self._records
        bucket_id = self._bucket_id
        samples = defaultdict(list)
        for number in range(SAMPLES):
            file = name_file(number).encode()
            rows = {
                key.removeprefix(file): records.read_owned_and_fallback(bucket_id, key)
                for key, _ in records.scan(bucket_id, b"", file)
            }
            samples[self.find_owners(file)].append(rows)

        def copy_samples(numbers: range, txn: Transaction, effects: CommitEffects) -> None:
            for number in numbers:
                file = name_file(number).encode()
                choices = samples[self.find_owners(file)]
                for suffix, (owned, fallback, targets) in choices[number % len(choices)].items():
                    for table, record in ((RECORDS, owned), (HELD, fallback)):
                        if record.has_history():
                            put_record(txn, effects, table, bucket_id, file + suffix, EMPTY, record)
                    for target in targets:
                        put_hint(txn, effects, target, bucket_id, file + suffix)

        for start in range(SAMPLES, files, COMMIT_FILES):
            numbers = range(start, min(start + COMMIT_FILES, files))
            now(records.submit(partial(copy_samples, numbers), frees_space=False))
        while now(records.key_index.flush(records.committer, records.merkle_index.copies_of)):
            pass


@contextmanager
def opened_store(path: Path) -> Iterator[StoppedStore]:
    with closing(LmdbEngine(path)) as engine:
        records = build_records(engine, MemoryChunks())
        records.counter = VersionCounter(records)
        yield StoppedStore(records)


def enlarge_backlog(stores: Sequence[Path], files: int) -> None:
    """Multiply the samples in all stores at the same time, up to so many files."""
    commands = [[sys.executable, "-m", __name__, str(store), str(files)] for store in stores]
    processes = [subprocess.Popen(command, cwd=ROOT) for command in commands]
    statuses = [process.wait() for process in processes]
    if any(statuses):
        raise SystemExit("A store could not be filled.")


if __name__ == "__main__":
    with opened_store(Path(sys.argv[1])) as stopped_store:
        stopped_store.multiply_samples(int(sys.argv[2]))
