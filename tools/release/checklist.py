"""Finds the steps of docs/internals/releasing.md that are not done.

Each check yields a message for each problem, with its remedy.
"""

import re
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path

import yaml

from dynamo.kernel.storage.state.store_format import FORMATS
from dynamo.kernel.wire.protocol import SPEAKS
from tools.release.benchmarks import check_benchmarks
from tools.release.project import CHART, find_commit, read, read_version, run, search

ARCHIVES = "tests/live/archives/files"
COMPATIBILITY = "docs/reference/compatibility.md"
EARLIER_RELEASES = "docs/reference/earlier-releases.md"
EXCEPTIONS = "tests/live/differential/exceptions.toml"
FORMAT_TESTS = "tests/kernel/wire/test_formats.py"
RELEASES = "tests/support/releases.py"
OPTIONAL_HEADINGS = ("New", "Data-loss and security fixes", "Other fixes")


def find_problems(root: Path, tags: Sequence[str]) -> Iterator[str]:
    """Check the whole list if there is a tag, and otherwise only the versions."""
    yield from check_versions(root)
    for tag in tags:
        yield from check_tag(root, tag)
    if tags:
        yield from check_changelog(root)
        yield from check_released_numbers(root)
        yield from check_benchmarks(root)
        yield from check_changelog_length(root)
        yield from check_previous_release(root)


def check_versions(root: Path) -> Iterator[str]:
    version = read_version(root)
    chart = yaml.safe_load(read(root, f"{CHART}/Chart.yaml"))
    versions = {
        f"`version` in {CHART}/Chart.yaml": chart.get("version"),
        f"`appVersion` in {CHART}/Chart.yaml": chart.get("appVersion"),
        "The first section of CHANGELOG.md": search(root, "CHANGELOG.md", r"^## ([^,\s]+)"),
    }
    for place, other in versions.items():
        if other != version:
            yield f"{place} is {other}, but dynamo/__init__.py has {version}. Make them equal."


def check_tag(root: Path, tag: str) -> Iterator[str]:
    version = read_version(root)
    if tag != f"v{version}":
        yield f"The tag is {tag}, but dynamo/__init__.py has {version}, which needs v{version}."
    elif find_commit(root, tag) not in ("", find_commit(root, "HEAD")):
        yield f"Another commit has the tag {tag}. Check it out, or raise the versions."
    if run(["git", "status", "--porcelain", "--untracked-files=no"], root):
        yield f"The working tree differs from {tag}. Commit or revert the changes."


def check_changelog(root: Path) -> Iterator[str]:
    version = read_version(root)
    section = re.split(r"^## ", read(root, "CHANGELOG.md"), flags=re.MULTILINE)[1]
    title, _, text = section.partition("\n")
    if title != version:
        yield f'CHANGELOG.md still has the heading "{title}". Make it "{version}".'
    if not text.lstrip().startswith("### "):
        yield f"In CHANGELOG.md, begin {version} with its checklist."
    headings = re.findall(r"^### (.+)", text, re.MULTILINE)
    expected = ["Checklist", *(heading for heading in OPTIONAL_HEADINGS if heading in headings)]
    if headings != expected:
        yield f"In CHANGELOG.md, {version} has the headings {headings}. Make them {expected}."


def read_release_table(root: Path) -> dict[str, str]:
    """Return the commit of each numbered release before this one, oldest first."""
    table = read(root, COMPATIBILITY).partition("\n## Releases\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| ([\d.]+) \| (\S+) \|", table, re.MULTILINE)
    return {name: commit for name, commit in rows if name != read_version(root)}


def list_changelog_releases(root: Path) -> list[str]:
    """Return the releases that have a section in the changelog, newest first."""
    return re.findall(r"^## ([\d.]+)", read(root, "CHANGELOG.md"), re.MULTILINE)


def check_changelog_length(root: Path) -> Iterator[str]:
    for name in list_changelog_releases(root)[2:]:
        yield (
            f"Remove {name} from CHANGELOG.md, which keeps two releases. Move the steps that an "
            f"owner of its data still needs to {EARLIER_RELEASES}."
        )


def check_released_numbers(root: Path) -> Iterator[str]:
    released = search(root, FORMAT_TESTS, r"^RELEASED = \{([^}]*)\}")
    names = [f"protocol {version}" for version in range(1, SPEAKS[1] + 1)]
    names += [f"format {number}" for number in FORMATS]
    for name in names:
        if f'"{name}":' not in released:
            yield (
                f'Add "{name}" to RELEASED in {FORMAT_TESTS}. '
                "With an empty hash, that test prints the right one."
            )


def check_previous_release(root: Path) -> Iterator[str]:
    """Check that the tests and the manual know the second release of the changelog."""
    if len(list_changelog_releases(root)) < 2:
        yield "CHANGELOG.md lacks the previous release. Restore its section."
        return
    previous = list_changelog_releases(root)[1]
    table = read_release_table(root)
    commits = dict(re.findall(r'Release\(\s*"(.+?)",\s*"(\w+)"', read(root, RELEASES)))
    tagged_commit = find_commit(root, f"v{previous}")
    if previous not in commits:
        yield f"Add {previous} with its commit to RELEASES in {RELEASES}."
    elif tagged_commit not in ("", commits[previous]):
        yield f"In {RELEASES}, give {previous} the commit of its tag, {tagged_commit}."
    elif previous not in table or not commits[previous].startswith(table[previous]):
        row = f"| {previous} | {commits[previous][:8]} |"
        yield f'In {COMPATIBILITY}, give the table of releases the row "{row}".'
    if not run(["git", "ls-files", f"{ARCHIVES}/{previous}.tar.xz"], root):
        yield f"{previous} has no archive. Run `make archives ARGS={previous}`, and commit it."
    tables = tomllib.loads(read(root, EXCEPTIONS)).values()
    excused = {name for table in tables for entry in table for name in entry["releases"]}
    for name in sorted(excused - {previous}):
        yield f"Remove {name} from {EXCEPTIONS}. Only the last release is compared."
