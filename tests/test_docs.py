"""Tests that the documents name files and links that exist."""

import re
import subprocess
import sys
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from dynamo.config import verbatim

ROOT = Path(__file__).parent.parent
PAGES = sorted(str(p.relative_to(ROOT)) for p in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")))


@pytest.mark.parametrize("page", PAGES)
def test_relative_links_lead_to_existing_files(page: str) -> None:
    path = ROOT / page
    for target in re.findall(r"\]\(([^)#:]+)[)#]", path.read_text()):
        assert (path.parent / target).exists(), target


def anchors(path: Path) -> set[str]:
    """Return the names by which a link can lead to the headings of a page."""
    headings = re.findall(r"^#+ (.+)", path.read_text(), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES)
def test_links_to_sections_lead_to_existing_headings(page: str) -> None:
    path = ROOT / page
    for target, anchor in re.findall(r"\]\(([^)#:]*)#([^)]+)\)", path.read_text()):
        assert anchor in anchors(path.parent / target if target else path), f"{target}#{anchor}"


@pytest.mark.parametrize("page", sorted(set(PAGES) - {"CHANGELOG.md"}))
def test_a_page_has_each_heading_once(page: str) -> None:
    """A link leads only to the first."""
    prose = re.sub(r"^```.*?^```", "", (ROOT / page).read_text(), flags=re.M | re.S)
    headings = Counter(re.findall(r"^##+ (.+)", prose, re.M))
    assert [heading for heading, count in headings.items() if count > 1] == []


@pytest.mark.parametrize("page", PAGES)
def test_paths_in_backquotes_exist(page: str) -> None:
    """They start at the root of the repository."""
    text = (ROOT / page).read_text()
    for name in re.findall(r"`((?:bench|conf|docs|dynamo|tests)/[\w./-]+)`", text):
        assert (ROOT / name).exists(), name


@cache
def file_names() -> set[str]:
    return {
        path.name
        for top in ("dynamo", "sim", "tests", "bench")
        for path in (ROOT / top).rglob("*.*")
    }


@pytest.mark.parametrize("page", sorted(set(PAGES) - {"CHANGELOG.md"}))
def test_modules_without_a_path_exist(page: str) -> None:
    named = re.findall(r"`(\w+\.(?:py|js))`", (ROOT / page).read_text())
    assert set(named) - file_names() <= {path.name for path in ROOT.iterdir()}


@pytest.mark.parametrize("folder", ["docs", "docs/internals", "docs/internals/decisions"])
def test_an_index_leads_to_each_page(folder: str) -> None:
    """A folder that has an index of its own is listed by that index."""
    top = ROOT / folder
    linked = {top / each for each in re.findall(r"\]\(([^)#:]+)", (top / "README.md").read_text())}
    pages = set(top.glob("*.md")) - {top / "README.md"}
    for below in filter(Path.is_dir, top.iterdir()):
        pages |= set(below.glob("README.md")) or set(below.glob("*.md"))
    assert pages - linked == set()


def test_the_short_paths_of_the_architecture_page_lie_in_the_kernel() -> None:
    text = (ROOT / "docs/internals/architecture.md").read_text()
    names = re.findall(r"`((?!dynamo/|tests/|conf/)\w+/[\w./]+)`", text)
    assert "model/record.py" in names
    assert [name for name in names if not (ROOT / "dynamo" / "kernel" / name).exists()] == []


def test_only_the_pages_on_upgrades_name_earlier_releases() -> None:
    """The benchmarks also say which release they measured."""
    release = re.compile(r"(?i)\b(?:releases?|before|since|from|until|up to|dynamo)\s+0\.\d+\.0\b")
    pages = [*ROOT.glob("docs/guides/*.md"), *ROOT.glob("docs/reference/*.md")]
    names = {page.name for page in pages if release.search(page.read_text())}
    assert names - {"upgrading.md"} == {"compatibility.md", "earlier-releases.md", "benchmarks.md"}


def test_the_command_reference_is_current() -> None:
    page = (ROOT / "docs/reference/commands.md").read_text(encoding="utf-8")
    # Click caches a command's help option, so the other tests of this process could change it.
    script = "from docs.command_reference import render_commands; print(render_commands())"
    command = [sys.executable, "-X", "utf8", "-c", script]
    expected = subprocess.check_output(command, cwd=ROOT, encoding="utf-8")
    assert page.split() == expected.split(), "Run `make reference`."


def test_the_command_reference_has_nested_subcommands_with_their_options() -> None:
    page = (ROOT / "docs/reference/commands.md").read_text(encoding="utf-8")
    section = page.split("\n### dynamo ring remove\n")[1].split("\n#")[0]
    assert "--accept-loss" in section


def test_commands_for_users_can_be_pasted_into_zsh() -> None:
    """By default it passes a trailing comment as arguments, and `jobs -p` prints whole lines."""
    programs = "dynamo|twistd|make|pipx?|curl|helm|kubectl|docker|export|eval|cd|cp|tar"
    unsafe = re.compile(rf"^[ $]*(?:{programs}) .* # .*|jobs -p", re.M)
    pages = [ROOT / "README.md", *(ROOT / "docs/guides").glob("*.md")]
    assert [line for page in pages for line in unsafe.findall(page.read_text())] == []


def test_each_benchmark_is_named_by_a_page_and_has_a_quick_mode() -> None:
    sources = {path.stem: path.read_text() for path in ROOT.glob("bench/[a-z]*.py")}
    manual = "".join(page.read_text() for page in ROOT.glob("docs/**/*.md"))
    named = set(re.findall(r"make bench NAME=(\w+)", manual)) - {"list"}
    assert named == sources.keys()
    for name, source in sources.items():
        assert "add_quick(" in source or '"--quick"' in source, name


def test_the_file_of_verbatim_settings_names_the_page_that_explains_it() -> None:
    (page,) = re.findall(r"docs/\S+\.md", verbatim.FILE_HEADER)
    assert "DATA_DIR/verbatim" in (ROOT / page).read_text()
