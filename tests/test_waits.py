"""Tests that no tasks wait for each other in a circle, and that `docs/WAITS.md` is true."""

from __future__ import annotations

import re
from graphlib import TopologicalSorter
from importlib import import_module
from pathlib import Path

import pytest

PAGE = (Path(__file__).parent.parent / "docs" / "WAITS.md").read_text()

WAITS = {
    "removal": ["layout vote", "ring change"],
    "ring change": ["layout vote", "requests under way", "transfer"],
    "layout vote": ["requests under way"],
    "transfer": ["requests under way", "key count", "refill", "spreading", "mending"],
    "spreading": ["key count", "refill"],
    "refill": ["key count", "mending"],
    "handoff": ["mending"],
    "clearing": ["ring change", "key count"],
    "freeing": ["requests under way"],
    "reaping": [
        "ring change",
        "handoff",
        "clearing",
        "freeing",
        "proposals",
        "mending",
        "requests under way",
    ],
}
"""Each task, with the tasks that it waits for."""

FOR_ABSENT = [
    "layout vote",
    "ring change",
    "ring change",
    "ring change",
    "transfer",
    "refill",
    "mending",
    "handoff",
    "clearing",
    "freeing",
    "reaping",
]
"""Tasks that may wait for a member that is down, until it is back or is being removed."""


def rows(heading: str) -> list[list[str]]:
    """Return the cells of the table under a heading of the page, without the table's head."""
    part = PAGE.split(f"## {heading}\n")[1].split("\n## ")[0]
    table = [line for line in part.splitlines() if line.startswith("| ")]
    return [[cell.strip() for cell in line.strip("|").split(" | ")] for line in table[2:]]


def test_no_tasks_wait_for_each_other_in_a_circle() -> None:
    """Otherwise a cluster could stand still for ever."""
    order = list(TopologicalSorter(WAITS).static_order())
    assert order.index("refill") < order.index("removal")


def test_the_page_lists_the_same_waits_as_this_file() -> None:
    told = [(row[0], row[1]) for row in rows("Waits for each other")]
    assert sorted(told) == sorted((who, what) for who, found in WAITS.items() for what in found)
    assert [row[0] for row in rows("Waits for members that are away")] == FOR_ABSENT
    assert {row[0] for row in rows("Waits for members that are away")} <= {*WAITS, "mending"}


def test_every_row_of_the_page_is_complete() -> None:
    """Its columns include the reason of the wait and what ends it."""
    assert all(len(row) == 5 and all(row) for row in rows("Waits for each other"))
    assert all(len(row) == 4 and all(row) for row in rows("Waits for members that are away"))


@pytest.mark.parametrize("place", sorted(set(re.findall(r"`(dynamo[\w.]+:[\w.]+)`", PAGE))))
def test_the_code_that_the_page_names_exists(place: str) -> None:
    module, _, path = place.partition(":")
    found = import_module(module)
    for name in path.split("."):
        found = getattr(found, name)
