"""The commands of docs/guides/recipes.md."""

import re

from tests.support.launcher import ROOT

PAGE = ROOT / "docs/guides/recipes.md"
EXAMPLES = ROOT / "examples/recipes"
HEADINGS = {
    "restic": "restic",
    "registry": "Container registry",
    "pgbackrest": "pgBackRest",
    "litestream": "Litestream",
    "django": "Django",
}
"""The section of each folder in `EXAMPLES`."""


def read_blocks(heading: str) -> list[str]:
    """Return the blocks of shell commands in a section."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
