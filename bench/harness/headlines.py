"""Derives the README's table of ratios from the tables of `peers`, `gray` and `crowds`."""

import argparse
import math
from pathlib import Path

from bench.harness.report import format_table, publish
from tools.release.benchmarks import NO_FIGURE, ROW_SOURCES, find_times, read_tables

PEERS = ("MinIO", "MinIO, TLS", "Garage", "Garage, synced", "SeaweedFS")


def parse_with_headlines(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Add the option `--headlines`, and parse the command line."""
    parser.add_argument("--headlines", type=Path, help="put the ratios of --page into this page")
    options = parser.parse_args()
    if options.headlines and not options.page:
        parser.error("--headlines needs --page, whose tables it summarizes.")
    return options


def format_headlines(page_text: str) -> str:
    """Return this store's speed as a multiple of each other's. With TLS, both use it."""
    tables = read_tables(page_text)

    def format_ratio(load: str, peer: str) -> str:
        if (cells := find_times(tables, load, peer)) is None:
            return NO_FIGURE
        ours_ms, theirs_ms = (float(cell.split()[0]) for cell in cells)
        if not math.isfinite(ours_ms + theirs_ms):
            raise SystemExit(f"{load} has no ratio to {peer}, because too many requests failed.")
        ratio = theirs_ms / ours_ms
        return f"{ratio:.{2 if ratio < 1 else 1 if ratio < 20 else 0}f}"

    # One client measures latency, not throughput.
    omitted = (", 1 client", "its CPU time", "failed requests")
    loads = dict.fromkeys(load for load, _ in tables["peers"] if not load.endswith(omitted))
    rows = [[load, *(format_ratio(load, peer) for peer in PEERS)] for load in loads | ROW_SOURCES]
    rows = [row for row in rows if set(row[1:]) != {NO_FIGURE}]
    return format_table(["dynamo's speed relative to", *PEERS], rows)


def publish_headlines(options: argparse.Namespace) -> None:
    if options.headlines:
        publish(format_headlines(options.page.read_text()), options.headlines, "headlines")
