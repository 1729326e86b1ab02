"""Compares the CPU time of single S3 operations with MinIO, or with another commit.

    plain       PUT, GET, HEAD, copies, conditional PUTs, listings and bulk deletes of small files
    versioned   the same in a bucket with versioning
    large       256 MiB in one PUT and in parts of 8 MiB, ranges of that file, and its copy
    uploads     PUTs of 200 KiB, 1 MiB and 256 MiB, a multipart upload by boto3, and peak memory

Each operation does a fixed amount of work, through one of three servers. Each group gets new
servers, which take turns. `make bench NAME=peers ARGS=--help` explains how to install MinIO.
"""

import base64
import hashlib
import io
import random
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial

import boto3

from bench.harness.clusters import exported
from bench.harness.costs import format_mean_ratio
from bench.harness.nodes import KIB, MIB, ROOT
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.s3_jobs import LARGE, make_large_body, measure_price, put_in_parts
from bench.harness.stores import LABELS, VERSIONING, Store, enter_namespace, running_store

GROUPS = ("plain", "versioned", "large", "uploads")
STORES = ("ours", "ours-tls", "minio", "minio-tls")
CLIENTS = 16
LISTINGS = 10
RANGES = 160

Step = tuple[str, int, Callable[[], object]]
"""The name of an operation, its number of requests, and the function that sends them."""

Row = tuple[str, list[list[float]]]
"""The name of an operation, and the figures of each store."""


@dataclass
class Requests:
    """One request for each key, sent by `CLIENTS` on persistent connections."""

    store: Store
    method: str
    keys: Sequence[str]
    headers: Callable[[str], Mapping[str, str]] = lambda key: {}
    size: int = 0
    status: int = 200
    etags: dict[str, str] = field(default_factory=dict)

    def as_step(self, name: str) -> Step:
        return name, len(self.keys), self._send_all

    def _send_all(self) -> None:
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(self._send, [self.keys[first::CLIENTS] for first in range(CLIENTS)]))

    def _send(self, keys: Sequence[str]) -> None:
        with closing(self.store.connect()) as connection:
            for key in keys:
                path = f"/bench/{key}"
                headers = self.store.sign(self.method, path, self.headers(key))
                connection.request(self.method, path, random.randbytes(self.size), headers)
                response = connection.getresponse()
                text = response.read()[:300]
                if response.status != self.status or b"<Error>" in text:
                    raise SystemExit(f"{self.method} {path}: {response.status} {text!r}")
                self.etags[key] = response.headers.get("ETag", "")


def plan_small(store: Store, prefix: str, files: int) -> Iterator[Step]:
    def list_files(query: str) -> None:
        for _ in range(LISTINGS):
            if store.ask("GET", query)[0].count(b"<Key>") != files:
                raise SystemExit(f"{store.url} does not list {files} files for {query}.")

    def delete_files() -> None:
        objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
        body = f"<Delete>{objects}</Delete>".encode()
        md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        text, _ = store.ask("POST", "?delete=", body, {"content-md5": md5})
        if text.count(b"<Deleted>") != files:
            raise SystemExit(f"{store.url} has not deleted all files: {text[:300]!r}")

    def name_source(copy: str) -> dict[str, str]:
        return {"x-amz-copy-source": f"/bench/{copy.removeprefix('copy/')}"}

    keys = [f"{prefix}{number:04}" for number in range(files)]
    locks = [f"lock/{key}" for key in keys]
    copies = [f"copy/{key}" for key in keys]
    put = partial(Requests, store, "PUT", size=4 * KIB)
    yield put(keys).as_step("PUT 4 KiB")
    yield put(keys).as_step("overwrite")
    yield Requests(store, "GET", keys).as_step("GET 4 KiB")
    yield Requests(store, "HEAD", keys).as_step("HEAD")
    yield Requests(store, "HEAD", locks, status=404).as_step("HEAD, absent")
    yield Requests(store, "PUT", copies, name_source).as_step("CopyObject 4 KiB")
    creation = put(locks, lambda key: {"if-none-match": "*"})
    yield creation.as_step("PUT If-None-Match")
    yield put(locks, lambda key: {"if-match": creation.etags[key]}).as_step("PUT If-Match")
    page = f"max-keys={files}&prefix={prefix}"
    yield f"ListObjectsV2 of {files:,}", LISTINGS, partial(list_files, f"?list-type=2&{page}")
    yield f"ListObjectVersions of {files:,}", LISTINGS, partial(list_files, f"?{page}&versions=")
    yield f"DeleteObjects of {files:,}", 1, delete_files


def plan_large(store: Store, prefix: str) -> Iterator[Step]:
    def draw_range(size: int, key: str) -> dict[str, str]:
        first = random.randrange(LARGE - size)
        return {"range": f"bytes={first}-{first + size - 1}"}

    key = f"{prefix}parts"
    yield "PUT 256 MiB", 1, lambda: store.ask("PUT", f"{prefix}whole", make_large_body())
    yield "PUT 256 MiB in parts", 1, lambda: put_in_parts(store, key, make_large_body())
    for name, size in (("16 KiB", 16 * KIB), ("1 MiB", MIB)):
        ranges = Requests(store, "GET", [key] * RANGES, partial(draw_range, size), status=206)
        yield ranges.as_step(f"range of {name}")
    source = {"x-amz-copy-source": f"/bench/{key}"}
    yield "CopyObject 256 MiB", 1, partial(store.ask, "PUT", f"{prefix}copy", headers=source)


def plan_uploads(store: Store, prefix: str) -> Iterator[Step]:
    def upload_with_boto3() -> None:
        session = boto3.Session(*store.key, region_name="us-east-1")
        with warnings.catch_warnings(action="ignore"):  # The certificate is self-signed.
            client = session.client("s3", endpoint_url=store.url, verify=False)
            client.upload_fileobj(io.BytesIO(make_large_body()), "bench", f"{prefix}boto3")

    for name, size, count in (("200 KiB", 200 * KIB, 320), ("1 MiB", MIB, 128)):
        keys = [f"{prefix}{size}/{number}" for number in range(count)]
        yield Requests(store, "PUT", keys, size=size).as_step(f"PUT {name}")
    yield "PUT 256 MiB", 1, lambda: store.ask("PUT", f"{prefix}whole", make_large_body())
    yield "256 MiB by boto3", 1, upload_with_boto3


PLANS = {"large": plan_large, "uploads": plan_uploads}


def measure(stores: Sequence[Store], group: str, rounds: int, files: int) -> Iterator[Row]:
    """Yield the table's rows. The deletes of all rounds come last, because purges follow them."""
    if group == "versioned":
        for store in stores:
            store.ask("PUT", "?versioning=", VERSIONING)
        time.sleep(3)  # Until all servers know the setting.
    indexes = range(len(stores))
    turns = [index for number in range(rounds) for index in indexes[:: -1 if number % 2 else 1]]
    plan = PLANS.get(group) or partial(plan_small, files=files)
    plans = [plan(stores[index], f"{turn}-") for turn, index in enumerate(turns)]
    for steps in zip(*plans, strict=True):
        name = f"{group}: {steps[0][0]}"
        say(name)
        cpu_ms: list[list[float]] = [[] for _ in stores]
        for index, (_, requests, send) in zip(turns, steps, strict=True):
            cpu_ms[index].append(measure_price(stores[index], requests, send).cpu)
        yield name, cpu_ms
    if group == "uploads":
        peaks = [[server.memory()["VmHWM"] / MIB for server in store.servers] for store in stores]
        yield f"{group}: peak memory of a server, MiB", peaks


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--stores", nargs="+", choices=STORES, default=["ours", "minio"])
    parser.add_argument("--commit", help="add a column for this commit, set up as the first store")
    parser.add_argument("--groups", nargs="+", choices=GROUPS, default=GROUPS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--files", type=int, default=1000, help="at most 1000, which is one page")
    add_quick(parser, stores=["ours"], groups=["plain"], rounds=1, files=100)
    options = parser.parse_args()
    if options.commit and not options.stores[0].startswith("ours"):
        parser.error("With --commit, the first of --stores must be `ours` or `ours-tls`.")
    enter_namespace(options.stores, ["openssl"])
    rows: list[list[str]] = []
    for group in options.groups:
        with ExitStack() as stack:
            setups = {LABELS[name]: (name, ROOT) for name in options.stores}
            if options.commit:
                old_tree = stack.enter_context(exported(options.commit))
                setups[options.commit] = options.stores[0], old_tree
            stores = [
                stack.enter_context(running_store(name, 3, tree)) for name, tree in setups.values()
            ]
            for name, figures in measure(stores, group, options.rounds, options.files):
                ratio = [format_mean_ratio(figures[0], figures[-1])] if options.commit else []
                rows.append([name, *map(format_range, figures), *ratio])
    head = ["CPU ms", *setups, *(["ratio"] if options.commit else [])]
    publish(format_table(head, rows), options.page, "operations")


if __name__ == "__main__":
    main()
