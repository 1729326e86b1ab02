"""Reads the commands that a page of the manual prints."""

import re
import textwrap

from tests.support.launcher import ROOT

_BLOCK = re.compile(r"^```\w*\n((?s:.*?))^```$|(?<=\n\n)((?: {4}.*\n)+)", re.MULTILINE)


def read_blocks(page: str, heading: str) -> list[str]:
    """Return the code blocks between a heading and the next one. `page` starts at the project."""
    _, *parts = re.split(r"(?<=\n\n)#{2,} (.+)\n", (ROOT / page).read_text())
    section = dict(zip(parts[::2], parts[1::2], strict=True))[heading]
    blocks = _BLOCK.findall(f"\n{section}")
    return [fenced or textwrap.dedent(indented) for fenced, indented in blocks]
