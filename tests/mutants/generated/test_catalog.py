"""The TOML files name only what exists, so that no rename fails the weekly run."""

from pathlib import Path

import pytest

from tests.mutants.generated.catalog import Entry, find_stale_parts, read_areas
from tests.mutants.generated.changes import describe_change

AREAS = read_areas()


@pytest.mark.parametrize("area", AREAS)
def test_no_entry_is_stale(area: str) -> None:
    stale = [text for item in AREAS[area].items() for text in find_stale_parts(*item)]
    assert not stale, f"Update tests/mutants/generated/{area}.toml."


def test_no_module_has_two_entries() -> None:
    modules = [module for entries in AREAS.values() for module in entries]
    assert len(modules) == len(set(modules))


def test_each_kind_of_stale_entry_is_found(tmp_path: Path) -> None:
    (tmp_path / "rule.py").write_text("def is_old(ages):\n    return ages[0] < 7\n")
    (tmp_path / "test_rule.py").write_text("def test_age(): ...\n")
    change = describe_change("return ages[0] < 7", "return ages[1] < 7")
    assert change == "return ages[«0 => 1»] < 7"
    current = Entry(["test_rule.py::test_age"], equivalent={"": [f"is_old: {change} #2"]})
    assert not list(find_stale_parts("rule", current, tmp_path))
    for module, stale in (
        ("rules", current),
        ("rule", Entry(["test_rules.py"])),
        ("rule", Entry(["test_rule.py::test_ag"])),
        ("rule", Entry([], functions=["is_new"])),
        ("rule", Entry([], reported=["is_new"])),
        ("rule", Entry([], equivalent={"": [f"is_new: {change}"]})),
        ("rule", Entry([], equivalent={"": ["is_old: return days[«0 => 1»] < 7"]})),
    ):
        assert len(list(find_stale_parts(module, stale, tmp_path))) == 1, stale
