"""Checks that the published figures are those of this release."""

import re
from collections.abc import Iterator
from pathlib import Path

from tools.release.project import read_version, search

PAGE = "docs/reference/benchmarks.md"
RETAKEN = ("peers", "recovery", "scaling", "gray", "gray_requests")

STALLED_ROW = "GET 4 KiB, p90 while a node stalls"
"""The row of the README that follows from `gray_requests`. All others follow from `peers`."""

NO_FIGURE = "\N{EN DASH}"

Table = dict[tuple[str, str], str]
"""The cells by the labels of their row and column."""


def check_benchmarks(root: Path) -> Iterator[str]:
    """Yield a message for each table that must be measured again."""
    version = read_version(root)
    for name in RETAKEN:
        if version not in re.findall(r"dynamo ([\w.]*\w)", read_section(root, PAGE, name)):
            yield (
                f"The table `{name}` in {PAGE} is not of {version}. "
                f"Run the command above it, with `--page {PAGE}` in ARGS."
            )
    tables = read_tables((root / PAGE).read_text())
    ratios = parse_table(read_section(root, "README.md", "headlines"))
    if not all(is_ratio_of(ratio, find_times(tables, *cell)) for cell, ratio in ratios.items()):
        yield (
            f"The ratios in README.md do not follow from {PAGE}. "
            f"Run `peers` and `gray` with `--page {PAGE} --headlines README.md` in ARGS."
        )


def read_section(root: Path, page: str, name: str) -> str:
    return search(root, page, rf"(?s)<!-- {name}: begin -->(.*)<!-- {name}: end -->")


def parse_table(text: str) -> Table:
    rows = [line.strip("| ").split(" | ") for line in text.splitlines() if line.startswith("|")]
    return {
        (row[0], column): cell
        for row in rows[2:]
        for column, cell in zip(rows[0][1:], row[1:], strict=True)
    }


def read_tables(page_text: str) -> dict[str, Table]:
    """Return the tables from which the README's ratios follow. A missing one is empty."""
    return {
        name: parse_table(page_text.partition(f"<!-- {name}: begin -->")[2].partition("<!--")[0])
        for name in ("peers", "gray_requests")
    }


def find_times(tables: dict[str, Table], load: str, store: str) -> tuple[str, str] | None:
    """Return the cells of dynamo and of the store that a ratio compares, if both were measured."""
    table = tables["peers"]
    columns = ["dynamo, TLS" if store.endswith(", TLS") else "dynamo", store]
    if load == STALLED_ROW:
        table, load = tables["gray_requests"], "GET 4 KiB, 3 nodes"
        columns = [f"{column}: stalls" for column in columns]
    ours, theirs = (table.get((load, column), NO_FIGURE) for column in columns)
    return None if NO_FIGURE in (ours, theirs) else (ours, theirs)


def is_ratio_of(ratio: str, times: tuple[str, str] | None) -> bool:
    """Return whether `ratio` is the store's time divided by dynamo's, apart from rounding."""
    if times is None or ratio == NO_FIGURE:
        return times is None and ratio == NO_FIGURE
    ratio_min, ratio_max = parse_bounds(ratio)
    (ours_min, ours_max), (theirs_min, theirs_max) = map(parse_bounds, times)
    return ratio_min * ours_min <= theirs_max and theirs_min <= ratio_max * ours_max


def parse_bounds(cell: str) -> tuple[float, float]:
    """Return the lowest and the highest number that round to the cell's first figure."""
    figure = cell.split()[0]
    error = 0.5 / 10 ** len(figure.partition(".")[2])
    return float(figure) - error, float(figure) + error
