"""Publishes the results of a benchmark on the terminal and in a Markdown page."""

from __future__ import annotations

from pathlib import Path


def publish(text: str, page: Path | None, section: str) -> None:
    """Print `text`. If there is a `page`, also replace the text of its `section` there.

    A section lies between the comments `<!-- SECTION: begin -->` and `<!-- SECTION: end -->`.
    """
    print(text)
    if page is None:
        return
    begin, end = f"<!-- {section}: begin -->", f"<!-- {section}: end -->"
    before, opened, rest = page.read_text().partition(begin)
    _, closed, after = rest.partition(end)
    if not (opened and closed):
        raise SystemExit(f"{page} has no {begin} and {end}.")
    page.write_text(f"{before}{begin}\n{text.strip()}\n{end}{after}")
