"""Tests of `make release`, in a small repository of their own."""

import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import yaml

from dynamo.kernel.storage.state.store_format import FORMATS
from dynamo.kernel.wire.protocol import SPEAKS
from tools.release import addresses, build, smoke
from tools.release.benchmarks import PAGE, RETAKEN
from tools.release.checklist import (
    ARCHIVES,
    COMPATIBILITY,
    EXCEPTIONS,
    FORMAT_TESTS,
    RELEASES,
    find_problems,
)
from tools.release.project import CHART, ROOT, ReleaseError, list_tags, run

pytestmark = pytest.mark.needs("git")


def section(name: str, text: str) -> str:
    return f"<!-- {name}: begin -->\n{text}\n<!-- {name}: end -->\n"


CHANGELOG = "CHANGELOG.md"
CHART_FILE = f"{CHART}/Chart.yaml"
NUMBERS = [f"protocol {n + 1}" for n in range(SPEAKS[1])] + [f"format {n}" for n in FORMATS]
TIMES = "| ms | dynamo | MinIO |\n| --- | --- | --- |\n| PUT | 1.0 (0.9-1.2) | 1.7 (1.5-2.1) |"
FILES = {
    "dynamo/__init__.py": '__version__ = "1.2.0"\n',
    CHART_FILE: "version: 1.2.0\nappVersion: 1.2.0\n",
    CHANGELOG: "## 1.2.0\n\n### Checklist\n### New\n### Other fixes\n## 1.1.0\n## Earlier\n",
    "Dockerfile": "FROM python:3.15-slim\n",
    "README.md": section("headlines", "| speed | MinIO |\n| --- | --- |\n| PUT | 1.6 |"),
    PAGE: "".join(section(name, f"{name} of dynamo 1.2.0.\n{TIMES}") for name in RETAKEN),
    COMPATIBILITY: "\n## Releases\n\n| 0.9.0 | 09 |\n| 1.0.0 | 10 |\n| 1.1.0 | abcdef12 |\n",
    FORMAT_TESTS: "RELEASED = {" + "".join(f'"{name}": "",' for name in NUMBERS) + "}",
    RELEASES: 'Release("1.1.0", "abcdef1234")',
    EXCEPTIONS: '[[files]]\nreleases = ["1.1.0"]\n',
    f"{ARCHIVES}/1.1.0.tar.xz": "",
}


def commit(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    run(["git", "add", "."], root)
    run(["git", "-c", "user.name=t", "-c", "user.email=t@t", "commit", "-m", "Add"], root)


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    for name in ("GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE"):  # A git hook sets these.
        monkeypatch.delenv(name, raising=False)
    run(["git", "init", "project"], tmp_path)
    commit(tmp_path / "project", FILES)
    return tmp_path / "project"


def test_the_versions_of_this_project_agree() -> None:
    assert list(find_problems(ROOT, [])) == []


@pytest.mark.parametrize(
    ("file", "old", "new", "words"),
    [
        (CHART_FILE, "version: 1.2", "version: 1.1", "`version` in"),
        (CHART_FILE, "appVersion: 1.2.0", "", "`appVersion` in"),
        (CHANGELOG, "1.2.0", "1.3.0, not released yet", "CHANGELOG.md is 1.3.0"),
        (CHANGELOG, "## ", "", "CHANGELOG.md has no line"),
        (CHANGELOG, "1.2.0", "1.2.0, not released yet", "still has"),
        (CHANGELOG, "### Checklist", "- New.\n### Checklist", "begin 1.2.0 with its checklist"),
        (CHANGELOG, "### Checklist", "", "Make them ['Checklist', 'New', 'Other fixes']"),
        (CHANGELOG, "## 1.1.0", "### Data-loss and security fixes\n## 1.1.0", "has the headings"),
        (CHANGELOG, "Other fixes", "Changed", "has the headings"),
        ("dynamo/__init__.py", "1.2.0", "1.2.1", "needs v1.2.1"),
        (CHANGELOG, "## Earlier", "## 1.0.0", "Remove 1.0.0 from CHANGELOG.md"),
        (CHANGELOG, "## 1.1.0", "", "lacks the previous release"),
        (COMPATIBILITY, "abcdef12", "v1.1.0", "| 1.1.0 | abcdef12 |"),
        (COMPATIBILITY, "| 1.1.0 | abcdef12 |", "", "| 1.1.0 | abcdef12 |"),
        (COMPATIBILITY, "abcdef12", "12345678", "| 1.1.0 | abcdef12 |"),
        (FORMAT_TESTS, f"protocol {SPEAKS[1]}", "", f'Add "protocol {SPEAKS[1]}"'),
        (FORMAT_TESTS, f"format {max(FORMATS)}", "", f'Add "format {max(FORMATS)}"'),
        (PAGE, "gray of dynamo 1.2.0", "dynamo 1.1.0", "`gray`"),
        ("README.md", "1.6", "1.5", "--headlines"),
        ("README.md", "1.6", "1.9", "--headlines"),
        ("README.md", "PUT", "GET", "--headlines"),
        (RELEASES, "1.1.0", "1.0.0", "Add 1.1.0 with its commit"),
        (EXCEPTIONS, "1.1.0", "1.0.0", "Remove 1.0.0"),
    ],
)
def test_a_missed_step_leaves_no_files_to_publish(root, file, old, new, words) -> None:
    commit(root, {file: FILES[file].replace(old, new)})
    run(["git", "tag", "v1.2.0"], root)
    (root / "dist").mkdir()
    with pytest.raises(ReleaseError, match=re.escape(words)):
        build.build_release(root, list_tags(root))
    assert not (root / "dist").exists()


def test_the_previous_release_needs_an_archive(root: Path) -> None:
    run(["git", "rm", "-r", ARCHIVES], root)
    commit(root, {})
    (problem,) = find_problems(root, ["v1.2.0"])
    assert "make archives ARGS=1.1.0" in problem


@pytest.mark.parametrize(("tag", "words"), [("v1.2.0", "Another commit"), ("v1.1.0", "of its tag")])
def test_an_existing_tag_must_be_on_its_release(root: Path, tag: str, words: str) -> None:
    run(["git", "tag", tag], root)
    commit(root, {"later": ""})
    (problem,) = find_problems(root, ["v1.2.0"])
    assert words in problem


def test_a_trial_build_needs_only_equal_versions(root: Path) -> None:
    commit(root, {CHANGELOG: "## 1.2.0, not released yet\n", PAGE: "", FORMAT_TESTS: ""})
    assert list(find_problems(root, [])) == []


def test_a_tagged_release_has_only_what_was_committed(root: Path, tmp_path: Path) -> None:
    (root / "secret").touch()
    assert list(find_problems(root, ["v1.2.0"])) == []
    build.copy_tracked_files(root, copy := tmp_path / "copy")
    assert {str(path.relative_to(copy)) for path in copy.rglob("*") if path.is_file()} == {*FILES}
    (root / "Dockerfile").write_text("")
    (mismatch,) = find_problems(root, ["v1.2.0"])
    assert "differs from v1.2.0" in mismatch


@pytest.mark.parametrize("prefix", ["", "registry.test:5000/team/"])
def test_the_packaged_chart_names_the_image_of_its_release(root: Path, prefix: str) -> None:
    text = (ROOT / CHART / "values.yaml").read_text()
    file = root / CHART / "values.yaml"
    file.write_text(text)
    addresses.pin_chart_image(root, prefix.rstrip("/"))
    assert (
        file.read_text() == text.replace("dynamo-node:latest", f"{prefix}dynamo-node:1.2.0") != text
    )


def test_a_registry_with_capitals_is_refused(root: Path, monkeypatch) -> None:
    addresses.check_registry("registry.test:5000/team")
    monkeypatch.setenv("REGISTRY", "registry.test:5000/Team")
    with pytest.raises(ReleaseError, match=r"lower case\. Make it registry\.test:5000/team\."):
        build.build_release(root, ["v1.2.0"])
    assert not (root / "dist").exists()


@pytest.mark.long
def test_the_metadata_links_to_files_of_the_repository(root: Path) -> None:
    url = "https://git.test/team/store"
    commit(root, {name: (ROOT / name).read_text() for name in ("README.md", "setup.py")})
    (root / "twisted/plugins").mkdir(parents=True)
    addresses.link_to_repository(root, url)
    run([sys.executable, "setup.py", "egg_info"], root)
    metadata = (root / "dynamo_node.egg-info/PKG-INFO").read_text()
    assert f"Project-URL: Source, {url}\n" in metadata
    assert f'src="{url}/raw/v1.2.0/docs/' in metadata
    assert re.findall(r'(?:\]\(|(?:src|srcset|href)=")(?!http).*', metadata) == []
    for path in re.findall(r"/v1\.2\.0/([\w./-]+)", metadata):
        assert (ROOT / path).exists()


@pytest.mark.needs("sha256sum")
def test_sha256sum_reads_the_checksums(tmp_path: Path) -> None:
    (tmp_path / "a.whl").write_text("a")
    build.write_checksums(tmp_path)
    output = subprocess.check_output(["sha256sum", "--check", build.CHECKSUMS], cwd=tmp_path)
    assert output == b"a.whl: OK\n"


def write_wheel(folder: Path, name: str, version: str, tag="py3-none-any", headers="") -> Path:
    path = folder / f"{name}-{version}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        info = f"{name}-{version}.dist-info"
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\n")
        wheel.writestr(f"{info}/RECORD", "")
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{headers}"
        wheel.writestr(f"{info}/METADATA", metadata)
    return path


@pytest.fixture
def index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the only folder in which pip finds packages."""
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    return tmp_path


@pytest.mark.long
def test_each_pinned_version_needs_a_wheel_for_arm64(root, tmp_path, index) -> None:
    for version, machine in (("1", "aarch64"), ("2", "x86_64")):
        write_wheel(index, "native", version, f"cp315-cp315-manylinux_2_28_{machine}")
    (root / "constraints.txt").write_text("native==1\n")
    build.check_arm64_wheels(root, tmp_path / "target")
    (root / "constraints.txt").write_text("native==2\n")
    with pytest.raises(ReleaseError, match=r"(?s)arm64 wheel.*native==2"):
        build.check_arm64_wheels(root, tmp_path / "target")


@pytest.mark.long
@pytest.mark.parametrize(("pins", "words"), [("", "lacks library==2"), ("library==1", "conflict")])
def test_each_dependency_needs_a_pinned_version_that_fits(root, index, pins, words) -> None:
    write_wheel(index, "library", "2")
    wheel = write_wheel(index, "dynamo_node", "1.2.0", headers="Requires-Dist: library>=2\n")
    (root / "constraints.txt").write_text(pins)
    with pytest.raises(ReleaseError, match=f"{words}.*make constraints"):
        build.install_wheel(wheel, root, root / "environment")


@pytest.mark.needs("curl")
def test_a_node_that_does_not_start_fails_the_smoke_test(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(smoke, "START_TIMEOUT_S", 0)
    with pytest.raises(ReleaseError, match="The node's log"):
        smoke.check_installation(Path("false"), tmp_path)


def test_a_changed_file_fails_the_smoke_test(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(smoke, "CURL", ("sh", "-c", "echo other > received"))
    with pytest.raises(ReleaseError, match="differs from the upload"):
        smoke.store_and_read("unused", tmp_path)


def test_only_a_tag_publishes_and_only_after_the_checks() -> None:
    text = (ROOT / ".github/workflows/release.yml").read_text()
    workflow = yaml.safe_load(text.replace("\non:", "\nevents:"))
    assert workflow["events"] == {"push": {"tags": ["v[0-9]*"]}}
    jobs = workflow["jobs"]
    checks = ["tests", "build", "image"]
    needs = {name: job["needs"] for name, job in jobs.items() if name not in checks}
    assert needs == {"registry": checks, "pypi": "registry", "publish": "pypi"}
    assert not any("if" in job for job in jobs.values()), "A skipped job skips all later ones."
    assert jobs["tests"] == {"uses": "./.github/workflows/tests.yml"}
    assert "tools.release.smoke" in str(jobs["image"])
    assert set(re.findall(r" REGISTRY: (.*)", text)) == {"${{ vars.REGISTRY }}"}
