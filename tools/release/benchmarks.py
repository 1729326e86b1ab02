"""Checks that the published figures are those of this release."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from tools.release.project import read_version, search

PAGE = "docs/reference/benchmarks.md"
RETAKEN = ("peers", "recovery", "scaling", "gray")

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
    times = parse_table(read_section(root, PAGE, "peers"))
    ratios = parse_table(read_section(root, "README.md", "headlines"))
    if not all(is_ratio_of(ratio, times, load, store) for (load, store), ratio in ratios.items()):
        yield (
            "The ratios in README.md do not follow from the table `peers`. "
            f"Run that benchmark with `--page {PAGE} --headlines README.md` in ARGS."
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


def is_ratio_of(ratio: str, times: Table, load: str, store: str) -> bool:
    """Return whether `ratio` is the store's time divided by dynamo's, apart from rounding."""
    if (load, store) not in times:
        return False
    ratio_min, ratio_max = parse_bounds(ratio)
    ours_min, ours_max = parse_bounds(times[load, "dynamo"])
    theirs_min, theirs_max = parse_bounds(times[load, store])
    return ratio_min * ours_min <= theirs_max and theirs_min <= ratio_max * ours_max


def parse_bounds(cell: str) -> tuple[float, float]:
    """Return the lowest and the highest number that round to the cell's first figure."""
    figure = cell.split()[0]
    error = 0.5 / 10 ** len(figure.partition(".")[2])
    return float(figure) - error, float(figure) + error
