"""Checks that the published figures are those of this release."""

import re
from collections.abc import Iterator
from pathlib import Path

from tools.release.project import read_version, search

PAGE = "docs/reference/benchmarks.md"
RETAKEN = ("peers", "recovery", "scaling", "gray", "gray_requests", "crowds")

STALLED_ROW = "GET 4 KiB, p90 while a node stalls"
CROWD_ROW = "GET 4 KiB, p99 beside 500 clients"
ROW_SOURCES = {
    STALLED_ROW: ("gray_requests", "GET 4 KiB, 3 nodes", "{}: stalls"),
    CROWD_ROW: ("crowds", "light key: p99, ms", "{}"),
}
"""The table, row and columns of each row of the README that does not follow from `peers`."""

TABLE_STARTS = {"peers": "|", "gray_requests": "|", "crowds": "| Beside 500 clients |"}
"""How the table that the README uses begins, by its section."""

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
            f"Run `peers`, `gray` and `crowds` with `--page {PAGE} --headlines README.md` in ARGS."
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
    tables = {}
    for name, start in TABLE_STARTS.items():
        section = page_text.partition(f"<!-- {name}: begin -->")[2].partition("<!--")[0]
        _, found, rest = section.partition(f"\n{start}")
        tables[name] = parse_table((found + rest).partition("\n\n")[0])
    return tables


def find_times(tables: dict[str, Table], load: str, store: str) -> tuple[str, str] | None:
    """Return the cells of dynamo and of the store that a ratio compares, if both were measured."""
    name, row, column = ROW_SOURCES.get(load, ("peers", load, "{}"))
    stores = ["dynamo, TLS" if store.endswith(", TLS") else "dynamo", store]
    ours, theirs = (tables[name].get((row, column.format(each)), NO_FIGURE) for each in stores)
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
