"""Measures tail latency at a fixed rate while one node is slow. It prints two tables.

`small`: S3 clients send PUTs and GETs through HAProxy. The faulty node gets its share of them, but
only the requests through the other nodes are measured, from the moment at which the fault begins.
This store's nodes use TLS between each other. This table needs root.

    stalls      the process is frozen for 0.7 s of every 0.8 s
    slow disk   writes to its file system block for 0.2 s of every 0.22 s
    distant     its round trip takes 100 ms

`requests`: everyday requests take turns through the first node, each on a new connection. A fault
hits the second node and then the third, because a store may prefer one of them.

    stalls      as above
    hangs       the process is frozen until a second after the last request was due

A store is `ours`, a commit of this repository, `minio` or `garage`.
`make bench NAME=peers ARGS=--help` lists the other programs.
"""

import argparse
import asyncio
import gc
import json
import math
import os
import random
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from itertools import cycle, pairwise, product
from pathlib import Path

from bench.harness.balancer import running_balancer
from bench.harness.clusters import exported, scratch_folder
from bench.harness.everyday_requests import REQUESTS, format_tail, time_requests
from bench.harness.faulty_machine import FaultyMachine, stalling
from bench.harness.fixed_rate import LoadGenerator, Result, percentile_s
from bench.harness.headlines import parse_with_headlines, publish_headlines
from bench.harness.nodes import (
    ADMIN,
    ADMIN_TOKEN,
    KIB,
    ROOT,
    SECRET,
    TWISTD,
    Process,
    free_port,
    wait_for_ring,
)
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.stores import (
    LABELS,
    OTHERS,
    Store,
    describe_setup,
    enter_namespace,
    patiently,
    running_store,
    with_tls,
)

PHASES = ("healthy", "stalls", "slow disk", "distant")
OBJECTS = 200
WARM_UP_S = 5
RECOVERY_S = 8
STALL_S, STALL_PERIOD_S = 0.7, 0.8
REQUEST_PHASES = ("healthy", "stalls", "hangs")
REQUEST_RECOVERY_S = 4


def start_ours(store: Store, tree: Path) -> None:
    addresses = [f"{store.machine_of(port).address}:{free_port()}" for port in store.ports]
    for number, port in enumerate(store.ports):
        machine = store.machine_of(port)
        name = f"n{number + 1}"
        api_port = free_port()
        settings = {
            "node": {"name": name, "data_dir": str(machine.disk / name)},
            "listen": {
                "api": f"127.0.0.1:{api_port}",
                "s3": f"0.0.0.0:{port}",
                "cluster": addresses[number],
            },
            "advertise": {"s3": f"{machine.address}:{port}"},
            "cluster": {"seeds": addresses, "secret": SECRET, "admin_token": ADMIN_TOKEN},
            "bootstrap": {"key_id": store.key[0], "key_secret": store.key[1]},
            "access": "keys",
            "tls": {"required": False},
        }
        conf = store.folder / f"{name}.yaml"
        conf.touch(0o600)
        conf.write_text(json.dumps(settings))
        command = [*TWISTD, "-n", "--pidfile=", "dynamo", "--conf", conf]
        store.start(*machine.prefix, *command, PYTHONPATH=str(tree))
        store.servers[-1].port = api_port
        store.servers[-1].headers = ADMIN
    store.servers[0].wait("/readyz", [200])
    wait_for_ring(store.servers)


def make_generator(store: Store, method: str, size: int) -> LoadGenerator:
    """Return clients that read the prepared objects, or write others with unique content."""
    if method == "GET":
        reads = [store.encode_head("GET", f"read/{number}", 0) for number in range(OBJECTS)]
        return LoadGenerator(store.port, cycle(reads))
    keys = [f"{store.port}/{number}" for number in range(10 * OBJECTS)]
    heads = cycle([store.encode_head("PUT", key, size) for key in keys])
    return LoadGenerator(store.port, (head + random.randbytes(size) for head in heads))


async def offer_load(loads: list[tuple[LoadGenerator, float]], seconds: int) -> list[list[Result]]:
    runs = [clients.run_open_loop(rate, seconds, random.random() / rate) for clients, rate in loads]
    results = await asyncio.gather(*runs)
    for clients, _ in loads:
        clients.close_idle()
    return results


def format_p99(results: list[Result], rounds: int) -> str:
    """Return the p99 in ms of so many consecutive parts of a load, and the number of failures."""
    bounds = [len(results) * number // rounds for number in range(rounds + 1)]
    p99_ms = [1e3 * percentile_s(results[start:end], 0.99) for start, end in pairwise(bounds)]
    failures = sum(not result.is_ok for result in results)
    return format_range(p99_ms) + (f", {failures} failed" if failures else "")


def start_store(name: str, store: Store, stack: ExitStack) -> None:
    """Start the servers, and create the bucket."""
    tree = ROOT if name in ("ours", *OTHERS) else stack.enter_context(exported(name))
    stack.callback(store.kill)
    OTHERS.get(name, partial(start_ours, tree=tree))(store)
    patiently(partial(store.ask, "PUT", ""))


def prepare_store(name: str, store: Store, options: argparse.Namespace, stack: ExitStack) -> None:
    """Start the servers, and store the objects to read."""
    start_store(name, store, stack)
    if options.sloppy and name not in OTHERS:
        store.ask("DELETE", "")
        authorization = {"Authorization": f"Bearer {'.'.join(store.key)}"}
        store.servers[0].require("PUT", "/v1/buckets/bench", None, authorization)
    for number, port in zip(range(OBJECTS), cycle(store.ports[:-1])):
        body = random.randbytes(options.kib * KIB)
        patiently(partial(replace(store, ports=[port]).ask, "PUT", f"read/{number}", body))


def measure(name: str, count: int, options: argparse.Namespace) -> Iterator[tuple[str, str]]:
    """Yield the p99 of GET and PUT for each of `PHASES`."""
    with scratch_folder() as folder, ExitStack() as stack:
        faulty = FaultyMachine(folder, stack)
        ports = [free_port() for _ in range(count)]
        store = Store(folder, ports, tls=False, last_machine=faulty.machine)
        prepare_store(name, store, options, stack)
        loads = []
        for group in (ports[:-1], ports[-1:]):
            balancer = running_balancer(group, host=store.machine_of(group[0]).address, mode="http")
            entry = replace(store, ports=[stack.enter_context(balancer)])
            for method in ("GET", "PUT"):
                clients = make_generator(entry, method, options.kib * KIB)
                loads.append((clients, options.rate * len(group) / count))
        gc.freeze()
        server = store.servers[-1]
        faults = (
            nullcontext(),
            disturbing(server, "stalls"),
            faulty.slow_disk(0.2, 0.22),
            faulty.distant(0.1),
        )
        asyncio.run(offer_load(loads, WARM_UP_S))
        for phase, fault in zip(PHASES, faults, strict=True):
            if phase not in PHASES[:2]:  # Only these follow a fault.
                time.sleep(RECOVERY_S)
            with fault:
                results = asyncio.run(offer_load(loads, options.seconds))
            cells = (format_p99(load_results, options.rounds) for load_results in results)
            get, put, faulty_get, faulty_put = cells
            say(
                f"{name}, {count} nodes, {phase}: {get} / {put} ms; "
                f"through the faulty node {faulty_get} / {faulty_put} ms"
            )
            yield get, put


def format_small_table(options: argparse.Namespace) -> str:
    rows = []
    for count, name in product(options.sizes, options.stores):
        gets, puts = zip(*measure(name, count, options), strict=True)
        rows.append([f"{LABELS.get(name, name)} GET", count, *gets])
        rows.append([f"{LABELS.get(name, name)} PUT", count, *puts])
    table = format_table(["p99, ms", "nodes", *PHASES], rows)
    return f"{options.rate:g} GETs and PUTs of {options.kib} KiB per second each.\n\n{table}"


@contextmanager
def disturbing(server: Process, phase: str) -> Iterator[None]:
    with ExitStack() as stack:
        if phase == "stalls":
            stack.enter_context(stalling(server.freeze, server.thaw, STALL_S, STALL_PERIOD_S))
        elif phase == "hangs":
            server.freeze()
            stack.callback(server.thaw)
        yield


def measure_requests(
    name: str, count: int, options: argparse.Namespace
) -> Iterator[tuple[str, str, float]]:
    """Yield the name, the phase and the milliseconds of each request."""
    program = name if name in OTHERS else "ours"
    variant = with_tls(program) if options.tls else program
    repeats = math.ceil(options.request_rate * options.request_seconds / len(options.requests))
    with ExitStack() as stack:
        tree = ROOT if name == program else stack.enter_context(exported(name))
        store = stack.enter_context(running_store(variant, count, tree))
        episodes = list(product(REQUEST_PHASES, store.servers[1:3]))
        total = 1 + repeats * len(episodes)
        turns = [(key, REQUESTS[key][1](store, total)) for key in options.requests]
        os.sync()
        time_requests(turns, options.request_rate, nullcontext())  # A warm-up.
        for number, (phase, server) in enumerate(episodes):
            if number and episodes[number - 1][0] != "healthy":
                time.sleep(REQUEST_RECOVERY_S)
            say(f"{name}, {count} nodes, {server.name}: {phase}")
            times = time_requests(turns * repeats, options.request_rate, disturbing(server, phase))
            yield from ((key, phase, elapsed_ms) for key, elapsed_ms in times)


def format_request_table(options: argparse.Namespace) -> str:
    def label(name: str) -> str:
        return LABELS.get(name, name) + ", TLS" * (options.tls and name != "garage")

    columns = list(product(options.stores, REQUEST_PHASES))
    rows = []
    for count in options.sizes:
        times_ms = defaultdict(list)
        for name in options.stores:
            for key, phase, elapsed_ms in measure_requests(name, count, options):
                times_ms[key, name, phase].append(elapsed_ms)
        for key in options.requests:
            samples = [times_ms[key, name, phase] for name, phase in columns]
            if any(samples):
                rows.append([f"{REQUESTS[key][0]}, {count} nodes", *map(format_tail, samples)])
    head = ["p90 / maximum, ms", *(f"{label(name)}: {phase}" for name, phase in columns)]
    rate = options.request_rate / len(options.requests)
    load = f"{rate:.2g} requests of each kind per second, for twice {options.request_seconds:g} s."
    return f"{load}\n\n{format_table(head, rows)}"


TABLES = {
    "small": ("gray", format_small_table),
    "requests": ("gray_requests", format_request_table),
}
"""Each table's section of the page, and the function that measures it."""


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--tables", nargs="+", choices=TABLES, default=list(TABLES))
    parser.add_argument("--stores", nargs="+", default=["ours", "minio", "garage"])
    parser.add_argument("--sizes", nargs="+", type=int, default=[3, 6])
    add = parser.add_argument_group("the table `small`").add_argument
    add("--rate", type=float, default=40, help="GETs, and PUTs, per second")
    add("--kib", type=int, default=4, help="the size of an object")
    add("--seconds", type=int, default=20, help="the duration of each fault")
    add("--rounds", type=int, default=3, help="the parts of that duration")
    add("--sloppy", action="store_true", help="use a default REST bucket")
    add = parser.add_argument_group("the table `requests`").add_argument
    add("--requests", nargs="+", choices=REQUESTS, default=list(REQUESTS))
    add("--request-rate", type=float, default=27, help="requests of all kinds per second")
    add("--request-seconds", type=float, default=4, help="the duration of a fault of one node")
    add("--tls", action="store_true", help="for clients and between nodes, except with Garage")
    add_quick(parser, stores=["ours"], sizes=[3], seconds=2, rounds=1, request_seconds=1)
    options = parse_with_headlines(parser)
    enter_namespace(options.stores)
    for section, format_result in map(TABLES.__getitem__, options.tables):
        publish(
            f"{describe_setup(options.stores)}\n{format_result(options)}", options.page, section
        )
    publish_headlines(options)


if __name__ == "__main__":
    main()
