"""Compares a multi-process host with a single-process node. Requires wrk.

Each is a separate cluster with N=1. In alternating runs, 32 clients PUT and GET 4 KiB objects
through presigned URLs or unauthenticated `/v1`. The clients share the servers' cores; their CPU use
is reported. The row "2 stores", two independent nodes with half of the clients each, is the upper
bound for this machine.

`--rest` measures the CPU time and memory of an idle host.
"""

import resource
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.harness.clusters import S3_PROPERTIES, running_cluster
from bench.harness.nodes import Process
from bench.harness.report import add_quick, format_table, make_parser, publish
from dynamo.features.access.rules.signature_v4 import presign_query

SCRIPT = Path(__file__).parent / "harness" / "cores.lua"
CLIENTS, SIZE = 32, 4096
PUTS_MAX = 15_000
"""PUTs a second for which links are signed."""

ONE_COPY = "replication: {n: 1}\n"

SETTLE_S = 20.0
"""Seconds after the start in which the members still compare their data."""


class Run(NamedTuple):
    """The result of one run of wrk."""

    requests: int
    """Requests to the store that has got the fewest."""

    per_s: float
    host_us: float
    """Processor time of the host for each request."""

    client_cores: float


class Store(NamedTuple):
    """A running host. `address` and `path` lead to its bucket, for S3 with an `access_key`."""

    host: Process
    address: str
    path: str
    access_key: tuple[str, str] | None


def sign_links(store: Store, method: str, prefix: str, count: int) -> list[str]:
    """Write the queries of links to so many objects. Return the file's name, if there is one."""
    if store.access_key is None:
        return []
    file, now = store.host.log.with_name("links"), time.time()
    paths = (f"{store.path}{prefix}{number}".encode() for number in range(1, count + 1))
    told = store.address.encode(), *store.access_key, now, 3600
    file.write_bytes(b"\n".join(presign_query(method.encode(), path, *told) for path in paths))
    return [str(file)]


def run_wrk(stores: Sequence[Store], method: str, prefix: str, amount: int, seconds: int) -> Run:
    """Put objects of `amount` bytes, or get any of the first `amount`. Stores share the clients."""
    options = ["-t1", f"-c{CLIENTS // len(stores)}", f"-d{seconds}s", "--timeout=10s"]
    wrk, commands = ["wrk", *options, "-s", str(SCRIPT)], []
    for store in stores:
        links = sign_links(store, method, prefix, amount if method == "GET" else PUTS_MAX * seconds)
        url = f"http://{store.address}{store.path}{prefix}"
        commands.append([*wrk, url, "--", method, str(amount), *links])

    def used() -> tuple[float, float]:
        clients = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        return sum(store.host.cpu() for store in stores), clients

    before, counts, rate = used(), [], 0.0
    for client in [subprocess.Popen(each, stdout=subprocess.PIPE, text=True) for each in commands]:
        told = client.communicate()[0]
        requests, failed, us = map(int, told.splitlines()[-1].split())
        if failed or not requests:
            raise SystemExit(f"{failed} of {requests} requests failed:\n{told}")
        counts.append(requests)
        rate += requests * 1e6 / us
    host_s, client_s = (now - then for now, then in zip(used(), before, strict=True))
    return Run(min(counts), rate, host_s * 1e6 / sum(counts), client_s / seconds)


@contextmanager
def running_store(processes: int, api: str) -> Iterator[Store]:
    """Yield a host with a bucket. Its S3 clients need an access key."""
    is_s3 = api == "S3"
    with running_cluster(1, ONE_COPY, s3=True, keys=is_s3, processes=processes) as cluster:
        cluster.add_bucket("bench", S3_PROPERTIES if is_s3 else None)
        (host,) = cluster.nodes
        if is_s3:
            yield Store(host, f"127.0.0.1:{cluster.s3_ports[0]}", "/bench/", cluster.access_key)
        else:
            yield Store(host, f"127.0.0.1:{host.port}", "/v1/buckets/bench/objects/", None)


def compare(processes: int, api: str, rounds: int, seconds: int) -> str:
    """Return the rates of one process, of a host with several, and of as many separate nodes."""
    runs: dict[tuple[str, str], list[Run]] = {}
    one, several = "1 process", f"{processes} processes"
    with ExitStack() as stack:
        counts = [processes, *[1] * processes]
        stores = [stack.enter_context(running_store(count, api)) for count in counts]
        ways = [(one, stores[1:2]), (several, stores[:1]), (f"{processes} stores", stores[1:])]
        for number in range(rounds):
            for name, used in ways[:: -1 if number % 2 else 1]:
                prefix = f"r{number}-{len(used)}-"
                put = run_wrk(used, "PUT", prefix, SIZE, seconds)
                # The last PUTs were still on their way, and not in order.
                get = run_wrk(used, "GET", prefix, put.requests * 4 // 5, seconds)
                runs.setdefault(("PUT", name), []).append(put)
                runs.setdefault(("GET", name), []).append(get)
    rows = []
    for (method, name), found in sorted(runs.items()):
        _, rate, cost_us, cores = map(median, zip(*found, strict=True))
        gain = rate / median(run.per_s for run in runs[method, one])
        figures = [f"{rate:.0f}", f"{gain:.2f}", f"{cost_us:.0f}", f"{cores:.2f}"]
        rows.append([method, name, *figures])
    head = [f"{api}, N=1", "", "requests/s", "speedup", "CPU µs", "client cores"]
    return format_table(head, rows, labels=2)


def measure_rest(processes: int, seconds: int) -> str:
    """Return what a host without clients costs, with its supervisor."""
    with running_store(processes, "/v1") as (host, *_):
        time.sleep(SETTLE_S)
        before = host.cpu()
        time.sleep(seconds)
        core, mib = (host.cpu() - before) / seconds, max(host.unshared_bytes()) / 2**20
    return (
        f"At rest, {processes} processes take {core:.1%} of a core together, "
        f"and each up to {mib:.0f} MiB of its own."
    )


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--processes", type=int)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, help="how long each measurement runs")
    parser.add_argument("--api", choices=("/v1", "S3"), default="S3")
    parser.add_argument("--rest", action="store_true", help="measure a host without clients")
    add_quick(parser, rounds=1, seconds=1)
    given = parser.parse_args()
    if given.rest:
        text = measure_rest(given.processes or 8, given.seconds or 60)
        publish(text, given.page, "cores at rest")
    elif shutil.which("wrk") is None:
        raise SystemExit("This benchmark needs the program wrk. Install the package wrk.")
    else:
        table = compare(given.processes or 2, given.api, given.rounds, given.seconds or 5)
        publish(table, given.page, "cores")


if __name__ == "__main__":
    main()
