"""Measures how startup cost, memory and scrub time depend on the amount of data on one node.

A start follows `kill -9`, and ends when the Merkle trees are ready for repair. The scrub is hurried
and reads from the page cache, so its rates are limits of the CPU, not of the disk.
"""

import json

from bench.harness.clusters import scratch_folder
from bench.harness.direct_fill import fill_all
from bench.harness.nodes import MIB, Process, metric, start_nodes, wait_until
from bench.harness.refill import upload
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish

SMALL_BYTES, LARGE_BYTES = 100, 64 * MIB
COLUMNS = ("data", "start, CPU s", "heap, MiB", "metadata, MiB", "scrub, s", "scrub, CPU s")


def has_trees(node: Process) -> bool:
    tasks = json.loads(node.require("GET", "/v1/background"))["tasks"]
    return any(t["name"] == "census" and t["done"] and t["state"] == "idle" for t in tasks)


def restart_and_scrub(node: Process) -> tuple[float, ...]:
    """Return the figures of `COLUMNS` for a node that was killed."""
    node.restart()
    wait_until("repair can run", lambda: has_trees(node), 3600)
    start_s = node.cpu()
    heap_bytes = node.memory()["RssAnon"]
    node.require("POST", "/v1/background/scrub/hurry")
    scrub_s = wait_until(
        "the scrub has ended", lambda: metric([node], "dynamo_scrub_passes_total") > 0, 3600
    )
    metadata_bytes = metric([node], "dynamo_store_bytes")
    return start_s, heap_bytes / MIB, metadata_bytes / MIB, scrub_s, node.cpu() - start_s


def measure(small: int, large: int, rounds: int) -> list[str]:
    """Return the figures for a node with so many small and large files."""
    with scratch_folder() as folder:
        (node,) = start_nodes(folder, 1, processes=1)
        try:
            upload(node, large or 1, LARGE_BYTES if large else SMALL_BYTES)
            wait_until("the trees are stored", lambda: has_trees(node), 60)
            node.kill()
            fill_all([folder / node.name / "store"], "logs/2026", 1, small, SMALL_BYTES)
            figures = []
            for _ in range(rounds):
                figures.append(restart_and_scrub(node))
                node.kill()
            return [format_range(column) for column in zip(*figures, strict=True)]
        finally:
            node.stop()


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--small", type=int, nargs="*", default=[30_000, 300_000], help="files")
    parser.add_argument("--large", type=int, nargs="*", default=[16], help="files of 64 MiB")
    parser.add_argument("--rounds", type=int, default=3)
    add_quick(parser, small=[1000], large=[1], rounds=1)
    options = parser.parse_args()
    cases = [(f"{count:,} files of {SMALL_BYTES} B", count, 0) for count in options.small]
    cases += [(f"{count:,} files of 64 MiB", 0, count) for count in options.large]
    rows = [(label, *measure(small, large, options.rounds)) for label, small, large in cases]
    publish(format_table(COLUMNS, rows), options.page, "growth")


if __name__ == "__main__":
    main()
