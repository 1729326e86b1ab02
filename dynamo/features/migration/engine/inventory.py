"""Holds the source's listings and the planned steps, so that memory does not grow with them.

They are in a temporary SQLite database, which has no name and ends with the process.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from threading import Lock
from typing import Any

import msgspec

from dynamo.features.migration.rules.entries import SourceEntry
from dynamo.features.migration.rules.inspection import VersionHint
from dynamo.features.migration.rules.plan import Removal, Step

PAGE_ROWS = 200

_SCHEMA = """
PRAGMA journal_mode = OFF;
PRAGMA cache_size = -1000;
CREATE TABLE entries (
    bucket TEXT, key BLOB, version_id TEXT, date_ms INTEGER, number INTEGER, entry BLOB,
    PRIMARY KEY (bucket, key, version_id)
) WITHOUT ROWID;
CREATE TABLE hints (
    key TEXT, version_id TEXT, date_ns INTEGER, is_marker INTEGER,
    PRIMARY KEY (key, version_id, date_ns)
) WITHOUT ROWID;
CREATE TABLE steps (number INTEGER PRIMARY KEY, bucket TEXT, is_removal INTEGER, step BLOB);
CREATE INDEX steps_of_bucket ON steps (bucket, is_removal);
"""

_entry_decoder = msgspec.msgpack.Decoder(SourceEntry)
_step_decoder: msgspec.msgpack.Decoder[Step] = msgspec.msgpack.Decoder(Step)


class Inventory:
    """Threads may share the methods for steps. All methods raise `sqlite3.Error`."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.executescript(_SCHEMA)
        self._entry_count = 0
        self._lock = Lock()

    def close(self) -> None:
        self._database.close()

    def clear_entries(self, bucket: str) -> None:
        self._execute("DELETE FROM entries WHERE bucket = ?", bucket)
        self._execute("DELETE FROM hints")

    def add_entries(self, bucket: str, entries: list[SourceEntry]) -> None:
        """Add versions in the source's order. A listing may repeat one while it changes."""
        encode = msgspec.msgpack.encode
        rows = (
            (bucket, entry.key.encode(), entry.version_id, entry.date_ms, number, encode(entry))
            for number, entry in enumerate(entries, self._entry_count)
        )
        self._database.executemany("INSERT OR IGNORE INTO entries VALUES (?, ?, ?, ?, ?, ?)", rows)
        self._entry_count += len(entries)

    def has_key(self, bucket: str, key: str) -> bool:
        query = "SELECT 1 FROM entries WHERE bucket = ? AND key = ? LIMIT 1"
        return bool(self._execute(query, bucket, key.encode()))

    def list_entries(self, bucket: str) -> Iterator[SourceEntry]:
        """Yield a bucket's versions by key, and the newest of each key first."""
        query = "SELECT entry FROM entries WHERE bucket = ? ORDER BY key, date_ms DESC, number"
        return (_entry_decoder.decode(row[0]) for row in self._database.execute(query, (bucket,)))

    def digest_entries(self, bucket: str) -> bytes:
        digest = blake2b()
        query = "SELECT entry FROM entries WHERE bucket = ? ORDER BY key, version_id"
        for row in self._database.execute(query, (bucket,)):
            digest.update(row[0])
        return digest.digest()

    def add_hints(self, key: str, hints: Iterable[VersionHint]) -> None:
        rows = ((key, *hint) for hint in hints)
        self._database.executemany("INSERT OR IGNORE INTO hints VALUES (?, ?, ?, ?)", rows)

    def list_hints(self) -> Iterator[tuple[str, VersionHint]]:
        """Yield each version that any drive has, and the newest of each key first."""
        query = (
            "SELECT key, version_id, max(date_ns) AS newest_ns, is_marker FROM hints "
            "GROUP BY key, version_id ORDER BY key, newest_ns DESC"
        )
        for key, version_id, date_ns, is_marker in self._database.execute(query):
            yield key, VersionHint(version_id, date_ns, bool(is_marker))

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

    def _execute(self, query: str, *parameters: object) -> list[Any]:
        with self._lock:
            return self._database.execute(query, parameters).fetchall()
