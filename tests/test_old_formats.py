"""Only the modules for old formats know of earlier releases, and one table lists them."""

import re
from pathlib import Path

import pytest

from tests.support.sources import ROOT, name_of

SOURCE = ROOT / "dynamo"
PAGE = ROOT / "docs/internals/old-formats.md"
RELEASE = re.compile(
    r"(?i)(?<![\d.])0\.\d+\.0(?!\.?\d)|release[ _]0[._]\d|first[ _-]release|earlier\s+releases?"
)
DEFINITION = re.compile(r'^OLDEST_RELEASE = ".*"$', re.MULTILINE)


def is_for_old_formats(path: Path) -> bool:
    return "old_formats" in (path.parent.name, path.stem) or path == SOURCE / "config/verbatim.py"


def list_sources() -> list[Path]:
    return [path for path in SOURCE.rglob("*") if path.suffix in (".py", ".js", ".html", ".css")]


def read_column(heading: str) -> list[str]:
    """Return what a column of the table has in backquotes."""
    rows = [line.split("|") for line in PAGE.read_text().splitlines() if line.startswith("| ")]
    index = rows[0].index(f" {heading} ")
    return [name for row in rows[2:] for name in re.findall(r"`(.+?)`", row[index])]


@pytest.mark.parametrize(
    ("text", "names_release"),
    [
        ("Releases before 0.9.0 name none.", True),
        ("until 0.12.0.", True),
        ("needs_release_0_7", True),
        ("The first release", True),
        ("listens on 0.0.0.0 or 10.0.1.0/24", False),
    ],
)
def test_the_pattern_tells_releases_from_addresses(text: str, names_release: bool) -> None:
    assert bool(RELEASE.search(text)) == names_release


def test_no_other_source_file_names_an_earlier_release() -> None:
    found = {
        name_of(path): match[0]
        for path in list_sources()
        if not is_for_old_formats(path)
        and (match := RELEASE.search(DEFINITION.sub("", path.read_text(encoding="utf-8"))))
    }
    assert found == {}, "Describe the shape of the data, or move the rule to `old_formats`."


def test_the_table_has_each_module_for_old_formats() -> None:
    listed = {SOURCE / name for name in read_column("Conversion") if name.endswith(".py")}
    modules = {p for p in list_sources() if is_for_old_formats(p) and p.name != "__init__.py"}
    assert modules <= listed
    assert [path for path in listed if not path.exists()] == []


def test_each_archive_and_test_in_the_table_exists() -> None:
    paths = [
        ROOT / "tests" / (name if name.endswith(".py") else f"live/archives/files/{name}.tar.xz")
        for name in read_column("Archive or test")
    ]
    assert paths
    assert [path for path in paths if not path.exists()] == []
