"""Everyday requests through the first server of any store, and their latency at a fixed rate."""

import json
import math
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager
from functools import partial
from http.client import HTTPException
from itertools import count, cycle

from bench.harness.nodes import KIB, MIB
from bench.harness.report import say
from bench.harness.s3_jobs import put_in_parts
from bench.harness.stores import VERSIONING, Store

FILES = 20
THREADS_MAX = 200
OVERRUN_S = 1.0
"""How long a fault lasts beyond the last request, unless all have ended."""

Request = Callable[[], object]
"""Sends one request. Raises `OSError` if it fails, or if its response is wrong."""

Preparation = Callable[[Store, int], Request | None]
"""Stores what so many requests need. Returns None if the request does not apply to the store."""


def _expect(is_right: bool) -> None:
    if not is_right:
        raise OSError("The response is wrong.")


def _store_files(store: Store, folder: str, size: int) -> dict[str, bytes]:
    bodies = {f"{folder}/{number}": random.randbytes(size) for number in range(FILES)}
    for key, body in bodies.items():
        store.ask("PUT", key, body)
    return bodies


def _make_reader(store: Store, bodies: Mapping[str, bytes]) -> Request:
    def read() -> None:
        key = random.choice(list(bodies))
        _expect(store.ask("GET", key)[0] == bodies[key])

    return read


def _name_files(folder: str) -> Iterator[str]:
    return map(f"{folder}/{{}}".format, count())


def _is_ours(store: Store) -> bool:
    """The servers of other stores have no administrator's token."""
    return bool(store.servers[0].headers)


def _authorize(store: Store) -> dict[str, str]:
    return {"Authorization": f"Bearer {'.'.join(store.key)}"}


def _prepare_get(store: Store, _: int) -> Request:
    return _make_reader(store, _store_files(store, "small", 4 * KIB))


def _prepare_remote_get(store: Store, _: int) -> Request | None:
    if not _is_ours(store):
        return None
    entry = store.servers[0]
    locate = partial(entry.require, "GET", headers=_authorize(store))
    bodies = {
        key: body
        for key, body in _store_files(store, "remote", MIB).items()
        if entry.name not in json.loads(locate(f"/v1/ring/bench/{key}"))["preference"]
    }
    return _make_reader(store, bodies) if bodies else None


def _prepare_versioned_read(method: str, store: Store, _: int) -> Request | None:
    def ask(method: str, path: str, body: bytes = b"") -> tuple[bytes, str]:
        path = f"/versioned-{bucket}{path}"
        return store.send(method, path, body, store.sign(method, path, {}))

    def read() -> None:
        path = random.choice(list(etags))
        _expect(ask(method, path)[1] == etags[path])

    bucket = method.lower()
    ask("PUT", "")
    try:
        ask("PUT", "?versioning=", VERSIONING)
    except OSError as error:
        if "NotImplemented" in str(error):
            return None
        raise
    paths = [f"/{number}" for number in range(FILES)] * 2
    etags = {path: ask("PUT", path, random.randbytes(4 * KIB))[1] for path in paths}
    return read


def _prepare_listing(store: Store, _: int) -> Request:
    _store_files(store, "listed", 4 * KIB)
    query = "?list-type=2&prefix=listed%2F"
    return lambda: _expect(store.ask("GET", query)[0].count(b"<Key>") == FILES)


def _prepare_upload(store: Store, _: int, *, has_parts: bool) -> Request:
    keys = _name_files("assembled" if has_parts else "uploaded")
    upload = partial(put_in_parts, store) if has_parts else partial(store.ask, "PUT")
    noise = random.randbytes(MIB - 8)
    return lambda: upload(next(keys), random.randbytes(8) + noise)


def _prepare_copy(store: Store, _: int) -> Request:
    sources = cycle(_store_files(store, "originals", MIB))
    keys = _name_files("copies")
    return lambda: store.ask(
        "PUT", next(keys), b"", {"x-amz-copy-source": f"/bench/{next(sources)}"}
    )


def _prepare_move(store: Store, request_count: int) -> Request | None:
    """S3 has no move, so this is the only request to the REST API."""

    def move() -> None:
        key = keys.pop()
        source = json.dumps({"bucket": "bench", "key": key}).encode()
        path = f"/v1/buckets/bench/move/to/{key}"
        status, body = store.servers[0].ask("POST", path, source, _authorize(store))
        _expect(status == 200 and json.loads(body)["source_deleted"])

    if not _is_ours(store):
        return None
    keys = [f"moved/{number}" for number in range(request_count)]
    for key in keys:
        store.ask("PUT", key, random.randbytes(MIB))
    return move


REQUESTS: dict[str, tuple[str, Preparation]] = {
    "get": ("GET 4 KiB", _prepare_get),
    "remote-get": ("GET 1 MiB, no local replica", _prepare_remote_get),
    "versioned-get": ("versioned GET", partial(_prepare_versioned_read, "GET")),
    "versioned-head": ("versioned HEAD", partial(_prepare_versioned_read, "HEAD")),
    "list": (f"list {FILES} files", _prepare_listing),
    "put": ("PUT 1 MiB", partial(_prepare_upload, has_parts=False)),
    "parts": ("multipart 1 MiB", partial(_prepare_upload, has_parts=True)),
    "copy": ("copy 1 MiB", _prepare_copy),
    "move": ("move 1 MiB", _prepare_move),
}
"""Each request's label and preparation, by its name in options."""


def time_requests(
    turns: Sequence[tuple[str, Request | None]], rate: float, fault: AbstractContextManager[object]
) -> Iterator[tuple[str, float]]:
    """Send requests at a fixed rate during a fault. A turn without a request stays empty.

    Yield each one's name, and the milliseconds since it was due, which are infinite if it failed.
    """

    def send(request: Request, due_at: float) -> float:
        try:
            request()
        except (OSError, HTTPException) as error:
            say(f"A request has failed: {error!r}")
            return math.inf
        return 1e3 * (time.monotonic() - due_at)

    outcomes: dict[Future[float], str] = {}
    with ThreadPoolExecutor(THREADS_MAX) as pool, fault:
        started_at = time.monotonic()
        for number, (name, request) in enumerate(turns):
            due_at = started_at + number / rate
            time.sleep(max(due_at - time.monotonic(), 0))
            if request is not None:
                outcomes[pool.submit(send, request, due_at)] = name
        wait(outcomes, OVERRUN_S)
    return ((name, outcome.result()) for outcome, name in outcomes.items())


def format_tail(times_ms: Sequence[float]) -> str:
    """Return the p90 and the maximum, or a dash if there were no requests."""
    if not times_ms:
        return "\N{EN DASH}"
    ordered = sorted(times_ms)
    tail_ms = ordered[math.ceil(0.9 * len(ordered)) - 1], ordered[-1]
    failures = ordered.count(math.inf)
    text = " / ".join(f"{ms:.{int(ms < 20)}f}" for ms in tail_ms)
    return text + f", {failures} failed" * bool(failures)
