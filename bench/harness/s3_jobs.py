"""Common workloads for any S3 store. Each PUT has unique content, to defeat deduplication."""

import math
import os
import random
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from bench.harness.costs import SETTLE_S
from bench.harness.nodes import KIB, MIB
from bench.harness.report import say
from bench.harness.stores import Store

SCRIPT = Path(__file__).with_name("links.lua")
LARGE, PART = 256 * MIB, 8 * MIB
FILES, FOLDERS = 10_000, 100
MIXED_BYTES = 10 * MIB
MIXED_REQUESTS = {"GET": 90, "HEAD": 60, "PUT": 30, "DELETE": 20}


class Price(NamedTuple):
    """Milliseconds for one unit of a job: of the clients' time, and of the CPU of all servers."""

    wall: float
    cpu: float
    failed: int = 0
    """The number of requests that failed."""


Job = Callable[[Store, str, int], Iterator[tuple[str, Price]]]
"""Takes a store, an unused prefix of keys, and the seconds of each load. Yields named prices."""


def measure_price(store: Store, units: int, work: Callable[[], object]) -> Price:
    os.sync()
    cpu, began = store.cpu(), time.monotonic()
    work()
    wall = time.monotonic() - began
    time.sleep(SETTLE_S)
    return Price(wall / units * 1e3, (store.cpu() - cpu) / units * 1e3)


def send_load(
    store: Store,
    method: str,
    links: Sequence[str],
    size: int,
    clients: int,
    seconds: int,
    drain: bool = False,
) -> tuple[int, Price]:
    """Let wrk send requests. Return the number of good answers, and the price of one.

    With `drain`, it waits for the last responses, whose CPU time would otherwise be charged to the
    earlier ones. That makes wrk copy each response, so it suits only small ones.
    """
    file = store.folder / "links"
    file.write_text("".join(f"{link}\n" for link in links))
    limit_s = seconds + 30 if drain else seconds
    wrk = ["wrk", "-t1", f"-c{clients}", f"-d{limit_s}s", "--timeout=30s", "-s", str(SCRIPT)]
    arguments = [store.url, "--", method, str(file), str(size), str(random.getrandbits(30))]
    arguments += [str(seconds)] if drain else []
    os.sync()
    cpu = store.cpu()
    told = subprocess.check_output([*wrk, *arguments], text=True)
    time.sleep(SETTLE_S)
    requests, failed, us = map(int, told.splitlines()[-1].split())
    if failed:
        say(f"  {failed} of {requests} requests to {store.url} failed")
    good = requests - failed
    if good <= 0:
        raise SystemExit(f"{store.url} has answered no {method}:\n{told}")
    return good, Price(us / good / 1e3, (store.cpu() - cpu) / good * 1e3, failed)


def put_and_get(what: str, size: int, clients: int, each_s_max: int) -> Job:
    """Return a job that writes files of `size` bytes, and then reads them."""
    drain = size <= 4 * KIB

    def job(store: Store, prefix: str, seconds: int) -> Iterator[tuple[str, Price]]:
        keys = [f"{prefix}{number}" for number in range(each_s_max * seconds)]
        links = [store.link("PUT", key) for key in keys]
        stored, price = send_load(store, "PUT", links, size, clients, seconds, drain)
        yield f"PUT {what}", price
        # Without draining, the last PUTs were still on their way, and not in order.
        certain = keys[1 : max(3, stored if drain else stored - 2 * clients)]
        links = [store.link("GET", key) for key in certain]
        yield f"GET {what}", send_load(store, "GET", links, 0, clients, seconds, drain)[1]

    return job


def make_large_body() -> bytes:
    return b"".join(random.randbytes(PART) for _ in range(LARGE // PART))


def _large(store: Store, prefix: str, seconds: int) -> Iterator[tuple[str, Price]]:
    def download() -> None:
        curl = ["curl", "-sfk", "-o", os.devnull, "-w", "%{size_download}"]
        if int(subprocess.check_output([*curl, store.url + store.link("GET", key)])) != LARGE:
            raise SystemExit(f"{store.url} has sent a part of a large file.")

    key, body = f"{prefix}file", make_large_body()
    yield "PUT 256 MiB", measure_price(store, 1, lambda: store.ask("PUT", key, body))
    yield "GET 256 MiB", measure_price(store, 1, download)


def put_in_parts(store: Store, key: str, body: bytes) -> None:
    """Send ten parts at a time, as the AWS CLI does."""

    def send_part(number: int) -> str:
        part = memoryview(body)[(number - 1) * PART : number * PART]
        _, etag = store.ask("PUT", f"{key}?partNumber={number}&{where}", part)
        return f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"

    where = "uploadId=" + _element(store.ask("POST", f"{key}?uploads=")[0], "UploadId")
    with ThreadPoolExecutor(10) as pool:
        parts = "".join(pool.map(send_part, range(1, math.ceil(len(body) / PART) + 1)))
    whole = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
    store.ask("POST", f"{key}?{where}", whole.encode())


def _parts(store: Store, prefix: str, seconds: int) -> Iterator[tuple[str, Price]]:
    """Upload a file in parts. Read ranges, as readers of Parquet do."""
    key, body = f"{prefix}file", make_large_body()
    yield "PUT 256 MiB in parts", measure_price(store, 1, lambda: put_in_parts(store, key, body))
    links = [store.link("GET", key)]
    yield "16 KiB out of 256 MiB, 8 clients", send_load(store, "GET", links, LARGE, 8, seconds)[1]


def mixed_workload() -> Job:
    """Return the job of `warp mixed`: 20 clients send `MIXED_REQUESTS` for 10 MiB objects.

    Its first run on a store creates the objects to read and to delete.
    """
    keys_by_port: dict[int, list[str]] = {}

    def job(store: Store, prefix: str, seconds: int) -> Iterator[tuple[str, Price]]:
        def send(method: str, key: str) -> None:
            # Slices with different offsets have no chunk in common.
            start = random.randrange(len(noise) - MIXED_BYTES)
            body = noise[start : start + MIXED_BYTES] if method == "PUT" else b""
            content, _ = store.ask(method, key, body)
            if method == "GET" and len(content) != MIXED_BYTES:
                raise SystemExit(f"{store.url} has sent a part of an object.")

        def send_all(requests: Sequence[tuple[str, str]]) -> None:
            with ThreadPoolExecutor(20) as pool:
                list(pool.map(lambda request: send(*request), requests))

        noise = memoryview(random.randbytes(4 * MIXED_BYTES))
        deletes = MIXED_REQUESTS["DELETE"]
        keys = keys_by_port.setdefault(store.port, [])
        if not keys:
            keys += [f"{prefix}old/{number}" for number in range(deletes + 10)]
            send_all([("PUT", key) for key in keys])
        new_keys = [f"{prefix}{number}" for number in range(MIXED_REQUESTS["PUT"])]
        requests = [("PUT", key) for key in new_keys] + [("DELETE", key) for key in keys[:deletes]]
        del keys[:deletes]
        for method in ("GET", "HEAD"):
            requests += [(method, key) for key in random.choices(keys, k=MIXED_REQUESTS[method])]
        random.shuffle(requests)
        keys += new_keys
        yield (
            "mixed 10 MiB, 20 clients",
            measure_price(store, len(requests), lambda: send_all(requests)),
        )

    return job


def count_names(store: Store, prefix: str, delimiter: str = "", element: bytes = b"<Key>") -> int:
    """List all pages, and count an element. `delimiter` is "" or a parameter with its `&`."""
    query, found, token = f"{delimiter}list-type=2&prefix={quote(prefix, safe='')}", 0, ""
    while True:
        page, _ = store.ask("GET", f"?{token and f'continuation-token={token}&'}{query}")
        found += page.count(element)
        if not (token := _element(page, "NextContinuationToken")):
            return found


def _listings(store: Store, prefix: str, seconds: int) -> Iterator[tuple[str, Price]]:
    def list_all(delimiter: str, element: bytes, expected: int) -> None:
        found = count_names(store, prefix, delimiter, element)
        if found != expected:
            raise SystemExit(f"{store.url} lists {found} names instead of {expected}.")

    def list_folders() -> None:
        for _ in range(10):
            list_all("delimiter=%2F&", b"<CommonPrefixes>", FOLDERS)

    keys = [f"{prefix}{number % FOLDERS}/{number}" for number in range(FILES)]
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda key: store.ask("PUT", key, key.encode()), keys))
    yield (
        "list 1,000 files",
        measure_price(store, FILES // 1000, lambda: list_all("", b"<Key>", FILES)),
    )
    yield "list 100 folders of 100 files", measure_price(store, 10, list_folders)


def list_folder(folders: int, files: int, clients: int) -> Job:
    """Return a job that lists one of `folders` at a time, each of which has so many `files`.

    Its first run on a store creates them.
    """
    prefixes = [f"folders-of-{files}/{number}/" for number in range(folders)]
    keys = [f"{prefix}{number}" for prefix in prefixes for number in range(files)]

    def count_files(store: Store) -> int:
        page, _ = store.ask("GET", f"?list-type=2&prefix={quote(prefixes[-1], safe='')}")
        return page.count(b"<Key>")

    def job(store: Store, prefix: str, seconds: int) -> Iterator[tuple[str, Price]]:
        if not count_files(store):
            with ThreadPoolExecutor(16) as pool:
                list(pool.map(lambda key: store.ask("PUT", key, key.encode()), keys))
            time.sleep(SETTLE_S)
        if count_files(store) != files:
            raise SystemExit(f"{store.url} does not list all {files} files of a folder.")
        query = {"delimiter": "/", "list-type": "2"}
        links = [store.link_bucket({**query, "prefix": folder}) for folder in prefixes]
        _, price = send_load(store, "GET", links, 0, clients, seconds, drain=True)
        yield f"list {files:,} files, {clients} clients", price

    return job


def _element(xml: bytes, name: str) -> str:
    """Return the text of an element, encoded for a query, or "" if there is none."""
    found = re.search(f"<{name}>(.*?)<", xml.decode())
    return quote(found[1], safe="") if found else ""


JOBS: dict[str, Job] = {
    "small": put_and_get("4 KiB, 32 clients", 4 * KIB, 32, 8000),
    "alone": put_and_get("4 KiB, 1 client", 4 * KIB, 1, 2000),
    "medium": put_and_get("1 MiB, 16 clients", MIB, 16, 1000),
    "large": _large,
    "parts": _parts,
    "mixed": mixed_workload(),
    "listings": _listings,
    "list-page": list_folder(1, 1000, 4),
    "list-small": list_folder(40, 5, 16),
}
