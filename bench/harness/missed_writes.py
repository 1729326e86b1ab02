"""Finds out whether the last server of a store has received the writes that it missed.

Each class is created while that server is down. None reads files through S3, which would repair
them.
"""

import json
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import lmdb

from bench.harness.backlog import FOLDER, opened_store
from bench.harness.report import say
from bench.harness.stores import Store

SCRAPE_S = 15


class MissedWrites(ABC):
    def __init__(self, store: Store) -> None:
        self._store = store

    @abstractmethod
    def have_arrived(self) -> bool:
        """Return True if the server has caught up. This is cheap enough for polling."""

    def verify(self) -> None:  # noqa: B027
        """Exit unless the disks confirm `have_arrived`. This may kill the servers."""


def list_store_paths(store: Store) -> list[Path]:
    return [store.folder / f"n{number + 1}" / "store" for number in range(len(store.ports))]


def count_work_left(store: Store, task_name: str) -> int:
    """Return the work that a background task has left on all nodes."""
    pages = [json.loads(node.require("GET", "/v1/background")) for node in store.servers]
    tasks = (task for page in pages for task in page["tasks"])
    return sum(task["left"] for task in tasks if task["name"] == task_name)


class DynamoMissedWrites(MissedWrites):
    """Polls the number of hints, and finally compares the stores.

    It also reads the metrics as Prometheus would, because that starts redundancy surveys.
    """

    _scrape_at = 0.0

    def have_arrived(self) -> bool:
        hint_count = count_work_left(self._store, "handoff")
        if hint_count and time.monotonic() >= self._scrape_at:
            self._scrape_at = time.monotonic() + SCRAPE_S
            say(f"{hint_count:,} hints are left")
            for node in self._store.servers:
                node.require("GET", "/metrics")
        return not hint_count

    def verify(self) -> None:
        self._store.kill()
        paths = list_store_paths(self._store)
        versions = []
        for path in paths:
            with opened_store(path) as stopped_store:
                versions.append(stopped_store.list_versions(owner=paths[-1].parent.name))
        if differences := versions.pop() ^ set().union(*versions):
            raise SystemExit(f"No hint is left, but {len(differences)} versions differ.")


class MinioMissedWrites(MissedWrites):
    """Waits until each file's `xl.meta` on the server's drive is created, replaced or deleted."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        folders = [store.folder / str(port) / "bench" / FOLDER for port in store.ports]
        names = {path.name for folder in folders for path in folder.glob("*")}
        paths = [folders[-1] / name / "xl.meta" for name in sorted(names)]
        self._stale_files = [(path, _read_mtime_ns(path)) for path in paths]

    def have_arrived(self) -> bool:
        files = self._stale_files
        while files and _read_mtime_ns(files[-1][0]) != files[-1][1]:
            files.pop()
        return not files


def _read_mtime_ns(path: Path) -> int | None:
    try:
        return path.stat().st_mtime_ns
    except FileNotFoundError:
        return None


class GarageMissedWrites(MissedWrites):
    """Waits until the server's table of objects, which includes small bodies, equals the others'.

    Three servers have all objects of a bucket. In a larger cluster, this one may have none.
    """

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        tables = []
        for number in range(len(store.servers)):
            with self._opened_objects(number) as txn:
                tables.append(list(txn.cursor()))
        current_rows = max(tables[:-1], key=len) if tables[-1] else []
        self._missed_rows = [row for row in current_rows if FOLDER.encode() in row[0]]

    def have_arrived(self) -> bool:
        rows = self._missed_rows
        with self._opened_objects(len(self._store.servers) - 1) as txn:
            while rows and txn.get(rows[-1][0]) == rows[-1][1]:
                rows.pop()
        return not rows

    @contextmanager
    def _opened_objects(self, number: int) -> Iterator[Any]:
        """Read without LMDB's locks, whose format depends on the build, so freeze the server."""
        server = self._store.servers[number]
        path = self._store.folder / f"meta{number}" / "db.lmdb"
        if server.running:
            server.freeze()
        try:
            with (
                lmdb.open(str(path), readonly=True, lock=False, max_dbs=1) as database,
                database.begin(database.open_db(b"object:table", create=False)) as txn,
            ):
                yield txn
        finally:
            if server.running:
                server.thaw()


def find_missed_writes(name: str, store: Store) -> MissedWrites:
    if name == "minio":
        return MinioMissedWrites(store)
    return GarageMissedWrites(store) if name == "garage" else DynamoMissedWrites(store)
