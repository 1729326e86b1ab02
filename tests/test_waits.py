"""Tests that no tasks wait for each other in a circle, and that the page of waits is true."""

from __future__ import annotations

import re
from graphlib import TopologicalSorter
from importlib import import_module
from pathlib import Path

import pytest

PAGE = (Path(__file__).parent.parent / "docs/internals/kernel/waits.md").read_text()


def rows(heading: str) -> list[list[str]]:
    """Return the cells of the table under a heading of the page, without the table's head."""
    part = PAGE.split(f"## {heading}\n")[1].split("\n## ")[0]
    table = [line for line in part.splitlines() if line.startswith("| ")]
    return [[cell.strip() for cell in line.strip("|").split(" | ")] for line in table[2:]]


def test_task_wait_graph_has_no_cycle() -> None:
    """Otherwise a cluster could stand still for ever."""
    waits = TopologicalSorter()
    for who, what, *_ in rows("Waits between tasks"):
        waits.add(who, what)
    order = list(waits.static_order())
    assert order.index("disk recovery") < order.index("removal")


def test_the_tables_use_the_names_that_the_page_explains() -> None:
    """A misspelt name would hide a circle."""
    explained = set(re.findall(r"^- \*\*(.+?)\*\*:", PAGE, re.M))
    assert {name for row in rows("Waits between tasks") for name in row[:2]} == explained
    assert {row[0] for row in rows("Waits for members that are down")} <= explained


def test_every_row_of_the_page_is_complete() -> None:
    """Its columns include the reason of the wait and what ends it."""
    assert all(len(row) == 5 and all(row) for row in rows("Waits between tasks"))
    assert all(len(row) == 4 and all(row) for row in rows("Waits for members that are down"))


@pytest.mark.parametrize("place", sorted(set(re.findall(r"`(dynamo[\w.]+:[\w.]+)`", PAGE))))
def test_the_code_that_the_page_names_exists(place: str) -> None:
    module, _, path = place.partition(":")
    found = import_module(module)
    for name in path.split("."):
        found = getattr(found, name)
