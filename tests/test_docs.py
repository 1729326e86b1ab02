"""Tests that the documents name files and links that exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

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


@pytest.mark.parametrize("page", PAGES)
def test_paths_in_backquotes_exist(page: str) -> None:
    """They start at the root of the repository."""
    text = (ROOT / page).read_text()
    for name in re.findall(r"`((?:bench|conf|docs|dynamo|tests)/[\w./-]+)`", text):
        assert (ROOT / name).exists(), name


def test_the_architecture_page_stays_short() -> None:
    """Details belong into docs/internals."""
    assert len((ROOT / "docs" / "ARCHITECTURE.md").read_text().splitlines()) <= 120
