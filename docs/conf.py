"""Sphinx configuration for `make docs`.

The source directory is the repository, and the pages are plain Markdown, so their links also work
in a checkout. Navigation and a copy of conf/node.yaml are added during the build.
"""

import re
import shutil
from pathlib import Path

from sphinx.application import Sphinx

from dynamo import __version__

ROOT = Path(__file__).resolve().parent.parent
LINK = re.compile(r"\[([^][]+)\]\(([^)#:]+)\)")
STATUS_ROW = re.compile(r"^\| (\d{3}(?:, \d{3})*) \|", re.MULTILINE)
SEARCH_PHRASES = {
    "docs/guides/scaling": {
        "Adding a node": ["add node", "add a node", "join cluster"],
        "Decommissioning a node": ["remove node", "remove a node"],
    },
    "docs/guides/disks": {"Replacing a disk": ["replace disk"]},
    "docs/guides/recovery": {"A machine died": ["replace node"]},
    "docs/reference/api": {
        "Form API": [
            *(f"{verb} file" for verb in ("create", "upload", "read", "update", "delete")),
            *(f"{verb} bucket" for verb in ("create", "delete")),
        ],
    },
}
"""Queries whose words are on too many pages, by the page and heading that they should find."""

project = "dynamo"
release = __version__
extensions = ["myst_parser"]
root_doc = "README"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "docs/**.md"]
exclude_patterns = [".*", "build", "data"]
myst_heading_anchors = 4
highlight_language = "none"
smartquotes = False
html_theme = "furo"
html_title = f"dynamo {release}"
html_copy_source = False
html_show_copyright = False
html_use_index = False
html_search_scorer = str(ROOT / "docs/search_scorer.js")


def toctree(entries: list[str], caption: str = "") -> str:
    options = [":hidden:", ":glob:", *([f":caption: {caption}"] if caption else [])]
    return "\n".join(["", "```{toctree}", *options, "", *entries, "```", ""])


def sidebar() -> str:
    """Return the navigation, with the sections and the order of the manual's index."""
    trees = [toctree(["docs/README"])]
    for section in (ROOT / "docs/README.md").read_text().split("\n## ")[1:]:
        if "| Page |" not in section:
            continue
        pages = [f"docs/{target}" for _, target in LINK.findall(section)]
        trees.append(toctree(pages, caption=section.partition("\n")[0]))
    return "".join(trees)


def add_index_entries(name: str, text: str) -> str:
    """Index search phrases and HTTP statuses. The full-text search ignores numbers."""
    sections = re.split(r"(?m)^(?=##+ )", text)
    for number, section in enumerate(sections):
        heading = section.partition("\n")[0].lstrip("# ")
        statuses = sorted({code for row in STATUS_ROW.findall(section) for code in row.split(", ")})
        terms = [*SEARCH_PHRASES.get(name, {}).get(heading, ())]
        if heading == "Errors":
            terms += statuses
        sections[number] = "".join(f"```{{index}} ! {term}\n```\n\n" for term in terms) + section
    return "".join(sections)


def complete_page(app: Sphinx, name: str, source: list[str]) -> None:
    """Append generated content, and unlink directories, which the site cannot show."""
    folder = (ROOT / name).parent
    source[0] = LINK.sub(lambda m: m[1] if (folder / m[2]).is_dir() else m[0], source[0])
    source[0] = add_index_entries(name, source[0])
    if name == root_doc:
        source[0] += sidebar()
    elif name == "docs/internals/README":
        source[0] += toctree(["*", "kernel/*", "features/*", "decisions/README"])
    elif name == "docs/internals/decisions/README":
        source[0] += toctree(["*"])
    elif name == "docs/reference/configuration":
        source[0] += f"\n## All settings\n\n```yaml\n{(ROOT / 'conf/node.yaml').read_text()}```\n"


def publish_front_page(app: Sphinx, error: Exception | None) -> None:
    """Make the README the index page, and copy the pictures that it embeds as raw HTML."""
    if error is None:
        shutil.copy(app.outdir / "README.html", app.outdir / "index.html")
        pictures = app.outdir / "docs/pictures"
        pictures.mkdir(exist_ok=True)
        for picture in ROOT.glob("docs/pictures/*.png"):
            shutil.copy(picture, pictures)


def setup(app: Sphinx) -> None:
    app.connect("source-read", complete_page)
    app.connect("build-finished", publish_front_page)
