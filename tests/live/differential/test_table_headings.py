"""The command's tables gain columns only at the end."""

import re

import pytest

from tests.live.differential.table_headings import UnreadableTable, find_changed_tables, read_tables
from tests.support.processes import ROOT
from tests.support.releases import LAST

ALIGNMENT = re.compile(
    r"rich\.table|\.[lr]just\([^,()]+\)|\{[^{}\n]+:[<>^][\d{]|\\t[{A-Z]|\\t\"\.join"
)
ALIGNED_WITHOUT_HEADINGS = {
    "dynamo/cli/commands/ls.py",
    "dynamo/cli/root.py",
    "dynamo/cli/commands/aside.py",
    "dynamo/cli/commands/orphans.py",
    "dynamo/cli/commands/trace.py",
}


@pytest.mark.long
def test_each_table_keeps_its_columns():
    old = read_tables(LAST.code)
    assert ("NAME", "ID", "EXPIRES", "LAST USED", "PERMISSIONS") in old.values()
    assert any("[CODE]" in headings for headings in old.values())
    assert find_changed_tables(old, read_tables(ROOT)) == []


def test_no_table_escapes_the_comparison():
    assert read_tables(ROOT)
    aligning = {
        str(path.relative_to(ROOT))
        for package in ("cli", "client", "features", "text")
        for path in (ROOT / "dynamo" / package).rglob("*.py")
        if ALIGNMENT.search(path.read_text(encoding="utf-8"))
    }
    assert aligning - ALIGNED_WITHOUT_HEADINGS == {"dynamo/cli/support/terminal.py"}, (
        "Use print_table."
    )


def read_source(folder, source):
    (folder / "dynamo").mkdir(exist_ok=True)
    (folder / "dynamo/command.py").write_text(source)
    return read_tables(folder)


@pytest.mark.parametrize(
    ("headings", "is_reported"),
    [
        ("'A', 'B'", False),
        ("'A', 'B', 'NEW'", False),
        ("'A', 'NEW', 'B'", True),
        ("'A', *['NEW'] * is_rare, 'B'", True),
        ("'A', *(['B'] if is_rare else [])", True),
        ("'B', 'A'", True),
        ("'A'", True),
    ],
)
def test_only_an_appended_column_passes(tmp_path, headings, is_reported):
    source = "print_table([{}], rows)\nprint_table(['A', 'B', 'C'], rows)"
    old = read_source(tmp_path, source.format("'A', 'B'"))
    new = read_source(tmp_path, source.format(headings))
    assert bool(find_changed_tables(old, new)) == is_reported


@pytest.mark.parametrize(
    "source",
    [
        "terminal.print_table(list_headings(), rows)",
        "print_table(IMPORTED, rows)",
        "from terminal import print_table as show",
        "show = partial(print_table, ['A'])",
        "header = ['A']; header.insert(0, 'B'); print_table(header, rows)",
        "header = ['A']; header += ['B']; print_table(header, rows)",
        "print_table(['A'] if is_rare else ['B'], rows)",
    ],
)
def test_unknown_headings_are_an_error(tmp_path, source):
    with pytest.raises(UnreadableTable):
        read_source(tmp_path, source)
