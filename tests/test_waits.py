"""Tests that the page of waits lists no cycle and names existing code. It may still omit a wait."""

import re
from graphlib import TopologicalSorter
from importlib import import_module

import pytest

from tests.support.sources import read_table
from tests.support.style import WAITS

PAGE = WAITS.read_text()


def test_the_documented_waits_have_no_cycle() -> None:
    waits = TopologicalSorter()
    for who, what, *_ in read_table(WAITS, "Waits between tasks"):
        waits.add(who, what)
    order = list(waits.static_order())
    assert order.index("disk recovery") < order.index("removal")


def test_the_tables_use_the_names_that_the_page_explains() -> None:
    """A misspelt name would hide a circle."""
    explained = set(re.findall(r"^- \*\*(.+?)\*\*:", PAGE, re.M))
    assert {
        name for row in read_table(WAITS, "Waits between tasks") for name in row[:2]
    } == explained
    assert {row[0] for row in read_table(WAITS, "Waits for members that are down")} <= explained


@pytest.mark.parametrize("place", sorted(set(re.findall(r"`(dynamo[\w.]+:[\w.]+)`", PAGE))))
def test_the_code_that_the_page_names_exists(place: str) -> None:
    module, _, path = place.partition(":")
    found = import_module(module)
    for name in path.split("."):
        found = getattr(found, name)
