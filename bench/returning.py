"""Measures a gray failure that follows an outage: a node is up again, but has not caught up.

The last node misses the writes, overwrites or deletes of a folder of small files. While it is down
and while it catches up, a client of each node reads one of these files, writes another, and lists
the first page of the parent folder. Wrong results are counted, and fatal for this store. The time
to catch up begins when the node serves, and is checked against its disk.

A store is `ours`, a commit of this repository, `minio` or `garage`, which has no versioning. For
this store, only some files go through the outage, and their state is then multiplied on disk.
"""

import argparse
import base64
import hashlib
import math
import random
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import product

from bench.gray import start_store
from bench.harness.backlog import SAMPLES, enlarge_backlog, name_file
from bench.harness.clusters import scratch_folder
from bench.harness.missed_writes import count_work_left, find_missed_writes, list_store_paths
from bench.harness.nodes import START_S, free_port, stop_all, wait_until
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.stores import (
    LABELS,
    OTHERS,
    VERSIONING,
    Store,
    describe_setup,
    enter_namespace,
    patiently,
)
from bench.listing import PAGE_FILES

MISSED = ("writes", "overwrites", "deletes")
NEIGHBORS = ("files/a", "files/z")
OLD_BODY = b"old " * 64
NEW_BODY = b"new " * 64
PAUSE_S = 0.2
POLL_S = 0.5

Row = list[object]


@dataclass(frozen=True)
class Case:
    nodes: int
    missed: str
    versioning: str
    files: int
    store: str

    def __str__(self) -> str:
        backlog = f"{self.files:,} {'versioned ' * (self.versioning == 'on')}{self.missed}"
        return f"{LABELS.get(self.store, self.store)}, {self.nodes} nodes, {backlog}"


class Client:
    """Sends requests through one node, and checks their results."""

    def __init__(self, case: Case, store: Store, port: int) -> None:
        self._case = case
        self._store = replace(store, ports=[port])
        live_count = 0 if case.missed == "deletes" else min(case.files, PAGE_FILES)
        self._page = sorted([*NEIGHBORS, *map(name_file, range(live_count))])[:PAGE_FILES]
        self._wrong_count = 0

    def get(self) -> None:
        key = name_file(random.randrange(self._case.files))
        body = None
        try:
            body = self._store.ask("GET", key)[0]
        except OSError as error:
            if "NoSuchKey" not in str(error):
                raise
        if body != (None if self._case.missed == "deletes" else NEW_BODY):
            self._count_wrong(f"The GET of {key} returned {body!r}")

    def put(self) -> None:
        self._store.ask("PUT", f"other/{random.randbytes(8).hex()}", NEW_BODY)

    def list_page(self) -> None:
        query = {"list-type": "2", "prefix": "files/"}
        page = self._store.send("GET", self._store.link_bucket(query))[0].decode()
        if re.findall("<Key>(.*?)</Key>", page) != self._page:
            self._count_wrong(f"A listing returned {page[:1000]}")

    def _count_wrong(self, description: str) -> None:
        if self._case.store not in OTHERS:
            raise SystemExit(f"{self._case}: a result is wrong. {description}")
        self._wrong_count += 1

    def run(self, end: threading.Event) -> list[str]:
        """Return the milliseconds for each kind of request, and the number of wrong results."""
        rounds: list[list[float]] = []
        while not (rounds and end.wait(PAUSE_S)):
            rounds.append([time_ms(request) for request in (self.get, self.put, self.list_page)])
        wrong_count, self._wrong_count = self._wrong_count, 0
        return [*map(format_range, zip(*rounds, strict=True)), str(wrong_count)]


def time_ms(request: Callable[[], None]) -> float:
    """Return the duration of a request, which is infinite if it fails."""
    began = time.monotonic()
    try:
        request()
    except OSError as error:
        say(str(error))
        return math.inf
    return (time.monotonic() - began) * 1e3


@contextmanager
def running_clients(clients: Sequence[Client]) -> Iterator[list[list[str]]]:
    """Yield a list that has each client's times after the block."""
    end = threading.Event()
    cells: list[list[str]] = []
    with ThreadPoolExecutor(len(clients) or 1) as pool:
        runs = [pool.submit(client.run, end) for client in clients]
        try:
            yield cells
        finally:
            end.set()
        cells += [run.result() for run in runs]


def put_files(store: Store, keys: Sequence[str], body: bytes) -> None:
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(patiently, [partial(store.ask, "PUT", key, body) for key in keys]))


def delete_files(store: Store, keys: Sequence[str]) -> None:
    for start in range(0, len(keys), PAGE_FILES):
        objects = [f"<Object><Key>{key}</Key></Object>" for key in keys[start : start + PAGE_FILES]]
        body = f"<Delete><Quiet>true</Quiet>{''.join(objects)}</Delete>".encode()
        headers = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
        patiently(partial(store.ask, "POST", "?delete=", body, headers))


def prepare_backlog(case: Case, store: Store, real_files: int) -> None:
    """Stop the last server, and let it miss the writes. Only `real_files` go through requests."""
    keys = [name_file(number) for number in range(real_files)]
    if case.versioning == "on":
        patiently(partial(store.ask, "PUT", "?versioning=", VERSIONING))
    for port in store.ports:
        put_files(replace(store, ports=[port]), NEIGHBORS, OLD_BODY)
    if case.missed != "writes":
        put_files(store, keys, OLD_BODY)
    if case.store not in OTHERS:
        wait_until("no hint is left", lambda: not count_work_left(store, "handoff"), START_S)
    *survivors, last_server = store.servers
    last_server.stop()
    if case.missed == "deletes":
        delete_files(store, keys)
    else:
        put_files(store, keys, NEW_BODY)
    if real_files < case.files:
        stop_all(survivors)
        enlarge_backlog(list_store_paths(store), case.files)
        for server in survivors:
            server.start()
        for server in survivors:
            server.wait("/readyz", [200])


def time_until(store: Store, holds: Callable[[], bool], limit_s: float) -> tuple[bool, Row]:
    """Wait for a condition. Return whether it holds, the seconds, and the servers' CPU seconds."""
    began = time.monotonic()
    cpu_s = store.cpu()
    while not (is_done := holds()) and time.monotonic() < began + limit_s:
        time.sleep(POLL_S)
    seconds = f"{time.monotonic() - began:.1f}" if is_done else f"over {limit_s:g}"
    return is_done, [seconds, f"{store.cpu() - cpu_s:.1f}"]


def measure(case: Case, store: Store, options: argparse.Namespace) -> tuple[Row, list[Row]]:
    """Return the case's row in the table of totals, and its rows in that of requests."""
    missed_writes = find_missed_writes(case.store, store)
    clients = [Client(case, store, port) for port in store.ports]
    first_listing_ms = time_ms(partial(patiently, clients[0].list_page))
    with running_clients(clients[:-1]) as down_cells:
        time.sleep(options.seconds)
    say(f"{case}: the node returns")
    store.servers[-1].start()
    patiently(partial(replace(store, ports=store.ports[-1:]).ask, "GET", NEIGHBORS[0]))
    with running_clients([] if options.idle else clients) as return_cells:
        has_arrived, totals = time_until(store, missed_writes.have_arrived, options.limit)
    if options.purge:
        count_tombstones = partial(count_work_left, store, "tombstones")
        totals += time_until(store, lambda: not count_tombstones(), options.limit)[1]
    if has_arrived:
        missed_writes.verify()
    request_rows: list[Row] = [
        [case, phase, f"n{number}", *client_cells]
        for phase, cells in (("down", down_cells), ("catching up", return_cells))
        for number, client_cells in enumerate(cells, start=1)
    ]
    return [case, f"{first_listing_ms:.0f}", *totals], request_rows


def run_case(case: Case, options: argparse.Namespace) -> tuple[Row, list[Row]]:
    with scratch_folder() as folder, ExitStack() as stack:
        store = Store(folder, [free_port() for _ in range(case.nodes)], tls=False)
        start_store(case.store, store, stack)
        say(f"{case}: preparing the backlog")
        is_all_real = options.real or case.store in OTHERS
        prepare_backlog(case, store, case.files if is_all_real else min(case.files, SAMPLES))
        return measure(case, store, options)


def parse_options() -> argparse.Namespace:
    parser = make_parser(__doc__)
    parser.add_argument("--stores", nargs="+", default=["ours"])
    parser.add_argument("--sizes", nargs="+", type=int, choices=[3, 5], default=[3])
    parser.add_argument("--files", nargs="+", type=int, default=[20_000, 200_000])
    parser.add_argument("--missed", nargs="+", choices=MISSED, default=MISSED)
    parser.add_argument("--versioning", nargs="+", choices=["off", "on"], default=["off", "on"])
    parser.add_argument("--seconds", type=float, default=3, help="of requests while it is down")
    parser.add_argument("--limit", type=float, default=600, help="seconds to wait for it")
    parser.add_argument("--real", action="store_true", help="send a request for every file")
    parser.add_argument("--idle", action="store_true", help="catch up without clients")
    parser.add_argument("--purge", action="store_true", help="then wait until no tombstone is left")
    add_quick(parser, files=[2000], missed=["deletes"], versioning=["off"])
    options = parser.parse_args()
    if min(options.files) < 1:
        parser.error("--files must be at least 1.")
    if options.purge and OTHERS.keys() & options.stores:
        parser.error("--purge works only with this store.")
    return options


def main() -> None:
    options = parse_options()
    enter_namespace(options.stores, tools=())
    axes = options.sizes, options.missed, options.versioning, options.files, options.stores
    total_rows = []
    request_rows = []
    for case in (Case(*values) for values in product(*axes)):
        if (case.store, case.versioning) != ("garage", "on"):
            totals, requests = run_case(case, options)
            say("\n".join(" | ".join(map(str, row)) for row in (totals, *requests)))
            total_rows.append(totals)
            request_rows += requests
    total_head = ["missed", "first listing, ms", "catching up, s", "CPU s"]
    total_head += ["purging, s", "CPU s"] * options.purge
    request_head = ["missed", "last node", "through", "GET, ms", "PUT, ms", "listing, ms", "wrong"]
    tables = format_table(total_head, total_rows), format_table(request_head, request_rows, 3)
    publish("\n\n".join([describe_setup(options.stores), *tables]), options.page, "returning")


if __name__ == "__main__":
    main()
