"""Holds the source's listings and the planned steps, so that memory does not grow with them.

They are in a temporary SQLite database, which has no name and ends with the process.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import groupby
from threading import Lock
from typing import Any

import msgspec

from dynamo.cli.migrate.rules.inspection import DriveVersion, VersionHint
from dynamo.cli.migrate.rules.plan import Removal, Step
from dynamo.features.migration.rules.entries import SourceEntry

PAGE_ROWS = 200

_SCHEMA = """
PRAGMA journal_mode = OFF;
PRAGMA cache_size = -1000;
CREATE TABLE entries (
    bucket TEXT, key BLOB, version_id TEXT, date_ms INTEGER, number INTEGER, entry BLOB,
    PRIMARY KEY (bucket, key, version_id)
) WITHOUT ROWID;
CREATE TABLE drives (
    key BLOB, version_id TEXT, date_ns INTEGER, is_marker INTEGER, signature BLOB,
    set_size INTEGER, metadata BLOB, drive_count INTEGER,
    PRIMARY KEY (key, version_id, date_ns, signature)
) WITHOUT ROWID;
CREATE TABLE unconfirmed (entry BLOB, set_size INTEGER, metadata BLOB, drive_count INTEGER);
CREATE TABLE steps (number INTEGER PRIMARY KEY, bucket TEXT, is_removal INTEGER, step BLOB);
CREATE INDEX steps_of_bucket ON steps (bucket, is_removal);
"""

_UNLISTED = """
SELECT key, version_id, max(date_ns) AS newest_ns, is_marker FROM drives AS d
WHERE NOT EXISTS (
    SELECT 1 FROM entries WHERE bucket = ?1 AND key = d.key AND version_id = d.version_id
)
GROUP BY key, version_id
HAVING NOT EXISTS (SELECT 1 FROM entries WHERE bucket = ?1 AND key = d.key)
    OR sum(drive_count) < (SELECT max(set_size) FROM drives WHERE key = d.key)
ORDER BY key, newest_ns DESC
"""

_SAME_VERSION = "d.key = e.key AND d.version_id = e.version_id AND d.date_ns / 1000000 = e.date_ms"

_UNCONFIRMED = f"""
SELECT entry, set_size, metadata, drive_count
FROM entries AS e LEFT JOIN drives AS d ON {_SAME_VERSION}
WHERE bucket = ? AND NOT EXISTS (
    SELECT 1 FROM drives AS d WHERE {_SAME_VERSION} AND (is_marker OR drive_count = set_size)
)
ORDER BY e.key, e.version_id
"""

_entry_decoder = msgspec.msgpack.Decoder(SourceEntry)
_step_decoder: msgspec.msgpack.Decoder[Step] = msgspec.msgpack.Decoder(Step)


class Inventory:
    """Threads may share the methods that add, and those for steps. All raise `sqlite3.Error`."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.executescript(_SCHEMA)
        self._entry_count = 0
        self._lock = Lock()

    def close(self) -> None:
        self._database.close()

    def clear_entries(self, bucket: str) -> None:
        self._execute("DELETE FROM entries WHERE bucket = ?", bucket)
        self._execute("DELETE FROM drives")

    def add_entries(self, bucket: str, entries: list[SourceEntry]) -> None:
        """Add versions in the source's order. A listing may repeat one while it changes."""
        encode = msgspec.msgpack.encode
        rows = (
            (bucket, entry.key.encode(), entry.version_id, entry.date_ms, number, encode(entry))
            for number, entry in enumerate(entries, self._entry_count)
        )
        self._execute_many("INSERT OR IGNORE INTO entries VALUES (?, ?, ?, ?, ?, ?)", rows)
        self._entry_count += len(entries)

    def replace_entry(self, bucket: str, entry: SourceEntry) -> None:
        query = "UPDATE entries SET entry = ? WHERE bucket = ? AND key = ? AND version_id = ?"
        name = bucket, entry.key.encode(), entry.version_id
        self._execute(query, msgspec.msgpack.encode(entry), *name)

    def has_key(self, bucket: str, key: str) -> bool:
        query = "SELECT 1 FROM entries WHERE bucket = ? AND key = ? LIMIT 1"
        return bool(self._execute(query, bucket, key.encode()))

    def list_entries(self, bucket: str) -> Iterator[SourceEntry]:
        """Yield a bucket's versions by key, and the newest of each key first."""
        query = "SELECT entry FROM entries WHERE bucket = ? ORDER BY key, date_ms DESC, number"
        return (_entry_decoder.decode(row[0]) for row in self._database.execute(query, (bucket,)))

    def digest_entries(self, bucket: str) -> bytes:
        """Leave out the attributes, which two listings may take from different drives."""
        digest = blake2b()
        query = "SELECT entry FROM entries WHERE bucket = ? ORDER BY key, version_id"
        for row in self._database.execute(query, (bucket,)):
            e = _entry_decoder.decode(row[0])
            fields = e.key, e.version_id, e.date_ms, e.etag, e.size, e.is_marker
            digest.update(msgspec.msgpack.encode(fields))
        return digest.digest()

    def add_drive_versions(self, versions: Iterable[tuple[str, DriveVersion]]) -> None:
        """Count each as one drive's state of a version of that key, in the latest bucket."""
        self._execute_many(
            "INSERT INTO drives VALUES (?, ?, ?, ?, ?, ?, ?, 1) "
            "ON CONFLICT (key, version_id, date_ns, signature) "
            "DO UPDATE SET drive_count = drive_count + 1",
            ((key.encode(), *version) for key, version in versions),
        )

    def list_unlisted(self, bucket: str) -> Iterator[tuple[str, VersionHint]]:
        """Yield the versions of unlisted keys, and the unlisted ones that some drives lack.

        The newest of each key comes first.
        """
        for key, version_id, date_ns, is_marker in self._database.execute(_UNLISTED, (bucket,)):
            date_ms = max(date_ns // 1_000_000, 0)
            yield key.decode(), VersionHint(version_id, date_ms, bool(is_marker))

    def list_unconfirmed(
        self, bucket: str
    ) -> Iterator[tuple[SourceEntry, int, list[tuple[bytes, int]]]]:
        """Yield each entry that is not the same on all its drives, with the size of their set.

        The list has each state's metadata and number of drives. The entry may be replaced.
        """
        self._execute("DELETE FROM unconfirmed")
        self._execute(f"INSERT INTO unconfirmed {_UNCONFIRMED}", bucket)
        all_rows = self._database.execute("SELECT * FROM unconfirmed ORDER BY rowid")
        for entry, group in groupby(all_rows, lambda row: row[0]):
            rows = [row for row in group if row[1]]
            set_size = max((row[1] for row in rows), default=0)
            yield _entry_decoder.decode(entry), set_size, [row[2:] for row in rows]

    def clear_steps(self, bucket: str) -> None:
        self._execute("DELETE FROM steps WHERE bucket = ?", bucket)

    def add_step(self, bucket: str, step: Step) -> None:
        row = bucket, isinstance(step, Removal), msgspec.msgpack.encode(step)
        self._execute("INSERT INTO steps VALUES (NULL, ?, ?, ?)", *row)

    def drop_step(self, number: int) -> None:
        self._execute("DELETE FROM steps WHERE number = ?", number)

    def list_steps(self, bucket: str, *, removals: bool) -> Iterator[tuple[int, Step]]:
        """Yield either the removals of a bucket or its other steps, each with its number."""
        query = (
            "SELECT number, step FROM steps WHERE bucket = ? AND is_removal = ? AND number > ? "
            "ORDER BY number LIMIT ?"
        )
        after = 0
        while rows := self._execute(query, bucket, removals, after, PAGE_ROWS):
            yield from ((number, _step_decoder.decode(step)) for number, step in rows)
            after = rows[-1][0]

    def _execute_many(self, query: str, rows: Iterable[tuple[object, ...]]) -> None:
        with self._lock:
            self._database.executemany(query, rows)

    def _execute(self, query: str, *parameters: object) -> list[Any]:
        with self._lock:
            return self._database.execute(query, parameters).fetchall()
