"""Compares the cost of a listing, and its effect on other clients, with another commit.

One S3 client lists pages of 1,000 files without a pause. The two commits take turns. The first
table has the CPU time of all nodes for a page. The second has the latency of 4 KiB GETs that
another client sends to the same node at a fixed rate.
"""

import argparse
import asyncio
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import chain, cycle
from statistics import fmean

from bench.harness.clusters import exported
from bench.harness.costs import SETTLE_S, take_turns
from bench.harness.fixed_rate import LoadGenerator, Result, percentile_s
from bench.harness.nodes import KIB, ROOT
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.stores import VERSIONING, Store, running_store

HERE = "here"
PAGE_FILES = 1000
TURN_S = 1.0
GETS_PER_S = 100
KINDS = {"files": "a/", "current versions": "b/", "all versions": "b/", "two versions each": "b/"}
"""The prefix of each kind of listing. All but "all versions" write their files first."""

Row = list[object]


def fill(store: Store, prefix: str, files: int) -> None:
    with ThreadPoolExecutor(16) as pool:
        keys = [f"{prefix}{number:07}" for number in range(files)]
        list(pool.map(lambda key: store.ask("PUT", key, key.encode().ljust(4 * KIB)), keys))


def link_pages(store: Store, prefix: str, files: int, *, all_versions: bool) -> list[str]:
    """Return a link for each page, after checking that it is full."""
    links = []
    for first in range(0, files - PAGE_FILES + 1, PAGE_FILES):
        after = f"{prefix}{first - 1:07}"
        query = {"list-type": "2", "start-after": after}
        if all_versions:
            query = {"versions": "", "key-marker": after}
        links.append(store.link_bucket({"encoding-type": "url", "prefix": prefix, **query}))
        if store.send("GET", links[-1])[0].count(b"<Key>") != PAGE_FILES:
            raise SystemExit(f"The page after {after} is not full.")
    return links


async def run_turn(store: Store, pages: Sequence[str], rate: int) -> list[list[Result]]:
    """Return the results of the listing client, and of `rate` GETs per second."""
    lister, reader = (
        LoadGenerator(store.port, cycle(map(store.encode_get, links)), tls=store.tls)
        for links in (pages, [store.link("GET", "small")])
    )
    await reader.run_closed_loop(4, 0.02)  # Open the connections.
    results = await asyncio.gather(
        lister.run_closed_loop(1 if pages else 0, TURN_S), reader.run_open_loop(rate, TURN_S)
    )
    lister.close_idle()
    reader.close_idle()
    if not all(result.is_ok for client_results in results for result in client_results):
        raise SystemExit("A request has failed.")
    return list(results)


def compare_cpu(stores: Mapping[str, Store], pages: Mapping[str, list[str]], turns: int) -> Row:
    def measure_cpu_ms(name: str) -> float:
        cpu_s = stores[name].cpu()
        listings, _ = asyncio.run(run_turn(stores[name], pages[name], 0))
        time.sleep(SETTLE_S)
        return (stores[name].cpu() - cpu_s) / len(listings) * 1e3

    old, new = take_turns({name: partial(measure_cpu_ms, name) for name in stores}, turns).values()
    ratio = math.exp(fmean(math.log(n / o) for o, n in zip(old, new, strict=True)))
    return [format_range(old), format_range(new), f"{ratio:.2f}"]


def compare_p99(stores: Mapping[str, Store], pages: Mapping[str, list[str]], turns: int) -> Row:
    def read(name: str) -> list[Result]:
        return asyncio.run(run_turn(stores[name], pages[name], GETS_PER_S))[1]

    reads = take_turns({name: partial(read, name) for name in stores}, turns)
    old, new = (percentile_s([*chain(*results)], 0.99) * 1e3 for results in reads.values())
    return [f"{old:.1f}", f"{new:.1f}", f"{new / old:.2f}"]


def measure(
    stores: Mapping[str, Store], options: argparse.Namespace
) -> Iterator[tuple[str, Row, Row]]:
    """Yield the name of each kind of listing, and its cells in the two tables."""
    for store in stores.values():
        store.ask("PUT", "small", bytes(4 * KIB))
    for kind, prefix in KINDS.items():
        say(f"Listing {kind}")
        pages = {}
        for name, store in stores.items():
            if kind == "current versions":
                store.ask("PUT", "?versioning=", VERSIONING)
            if kind != "all versions":
                fill(store, prefix, options.files)
            all_versions = kind == "all versions"
            pages[name] = link_pages(store, prefix, options.files, all_versions=all_versions)
        cpu_cells = compare_cpu(stores, pages, options.turns)
        yield kind, cpu_cells, compare_p99(stores, pages, options.turns)
    # This comes last, because a new cluster is still busy with its first ring changes.
    yield "nothing", [], compare_p99(stores, {name: [] for name in stores}, options.turns)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("commit", nargs="?", default="HEAD", help="the commit to compare with")
    parser.add_argument("--nodes", type=int, nargs="+", default=[3], help="sizes of the cluster")
    parser.add_argument("--files", type=int, default=3000)
    parser.add_argument("--turns", type=int, default=10, help="seconds of each load")
    parser.add_argument("--tls", action="store_true", help="for clients and between nodes")
    add_quick(parser, files=PAGE_FILES, turns=1)
    options = parser.parse_args()
    if options.files < PAGE_FILES:
        parser.error(f"--files must be at least {PAGE_FILES}, for one full page.")
    store_name = "ours-tls" if options.tls else "ours"
    cpu_rows = []
    latency_rows = []
    for size in options.nodes:
        with exported(options.commit) as old_tree, ExitStack() as stack:
            stores = {
                name: stack.enter_context(running_store(store_name, size, tree))
                for name, tree in ((options.commit, old_tree), (HERE, ROOT))
            }
            for kind, cpu_cells, latency_cells in measure(stores, options):
                cpu_rows += [[kind, size, *cpu_cells]] if cpu_cells else []
                latency_rows.append([kind, size, *latency_cells])
    columns = ["nodes", options.commit, HERE, "ratio"]
    cpu_table = format_table(["CPU ms for 1,000", *columns], cpu_rows)
    latency_table = format_table(["p99 ms of GETs beside a listing of", *columns], latency_rows)
    publish(f"{cpu_table}\n\n{latency_table}", options.page, "listing-pages")


if __name__ == "__main__":
    main()
