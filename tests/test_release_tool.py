"""Tests of `make release`, in a small repository of their own."""

from __future__ import annotations

import re
import subprocess
import zipfile
from pathlib import Path

import pytest
import yaml

from tools import release
from tools.release import ReleaseError

pytestmark = pytest.mark.needs("git")

CHART_FILE = f"{release.CHART}/Chart.yaml"
FILES = {
    "dynamo/__init__.py": '__version__ = "1.2.0"\n',
    CHART_FILE: "version: 1.2.0\nappVersion: 1.2.0\n",
    "CHANGELOG.md": "# Changes\n\n## 1.2.0\n\n## 1.1.0\n",
    "Dockerfile": "FROM python:3.11-slim\n",
}


def commit(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    release.run(["git", "add", "."], root)
    release.run(["git", "-c", "user.name=t", "-c", "user.email=t@t", "commit", "-m", "Add"], root)


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    for name in ("GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE"):  # A git hook sets these.
        monkeypatch.delenv(name, raising=False)
    release.run(["git", "init", "project"], tmp_path)
    commit(tmp_path / "project", FILES)
    return tmp_path / "project"


def test_the_versions_of_this_project_agree() -> None:
    assert list(release.find_mismatches(release.ROOT, [])) == []


@pytest.mark.parametrize(
    ("files", "tag", "words"),
    [
        ({CHART_FILE: "version: 1.1.0\nappVersion: 1.2.0\n"}, "", "`version` in"),
        ({CHART_FILE: "version: 1.2.0\n"}, "", "`appVersion` in"),
        ({"CHANGELOG.md": "## 1.3.0, not released yet\n## 1.2.0\n"}, "", "CHANGELOG.md is 1.3.0"),
        ({"CHANGELOG.md": "# Changes\n"}, "", "CHANGELOG.md has no line"),
        ({"CHANGELOG.md": "## 1.2.0, not released yet\n"}, "v1.2.0", "still has"),
        ({"README.md": ""}, "v1.2.1", "The tag is v1.2.1"),
    ],
)
def test_a_mismatch_leaves_no_files_to_publish(root, files, tag, words) -> None:
    commit(root, files)
    if tag:
        release.run(["git", "tag", tag], root)
    (root / "dist").mkdir()
    with pytest.raises(ReleaseError, match=words):
        release.build_release(root, release.list_tags(root))
    assert not (root / "dist").exists()


def test_a_tagged_release_has_only_what_was_committed(root: Path, tmp_path: Path) -> None:
    (root / "secret").touch()
    assert list(release.find_mismatches(root, ["v1.2.0"])) == []
    release.copy_tracked_files(root, copy := tmp_path / "copy")
    assert {str(path.relative_to(copy)) for path in copy.rglob("*") if path.is_file()} == {*FILES}
    (root / "Dockerfile").write_text("")
    (mismatch,) = release.find_mismatches(root, ["v1.2.0"])
    assert "differs from v1.2.0" in mismatch


@pytest.mark.parametrize("prefix", ["", "registry.test:5000/team/"])
def test_the_packaged_chart_names_the_image_of_its_release(root: Path, prefix: str) -> None:
    text = (release.ROOT / release.CHART / "values.yaml").read_text()
    file = root / release.CHART / "values.yaml"
    file.write_text(text)
    release.pin_chart_image(root, prefix.rstrip("/"))
    assert (
        file.read_text() == text.replace("dynamo-node:latest", f"{prefix}dynamo-node:1.2.0") != text
    )


@pytest.mark.needs("sha256sum")
def test_sha256sum_reads_the_checksums(tmp_path: Path) -> None:
    (tmp_path / "a.whl").write_text("a")
    release.write_checksums(tmp_path)
    output = subprocess.check_output(["sha256sum", "--check", release.CHECKSUMS], cwd=tmp_path)
    assert output == b"a.whl: OK\n"


@pytest.mark.long
def test_each_pinned_version_needs_a_wheel_for_arm64(root, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    for version, machine in (("1", "aarch64"), ("2", "x86_64")):
        name = f"native-{version}-cp311-cp311-manylinux_2_28_{machine}.whl"
        with zipfile.ZipFile(tmp_path / name, "w") as wheel:
            folder = f"native-{version}.dist-info"
            wheel.writestr(f"{folder}/WHEEL", "Wheel-Version: 1.0\n")
            metadata = f"Metadata-Version: 2.1\nName: native\nVersion: {version}\n"
            wheel.writestr(f"{folder}/METADATA", metadata)
    (root / "constraints.txt").write_text("native==1\n")
    release.check_arm64_wheels(root, tmp_path / "target")
    (root / "constraints.txt").write_text("native==2\n")
    with pytest.raises(ReleaseError, match=r"(?s)arm64 wheel.*native==2"):
        release.check_arm64_wheels(root, tmp_path / "target")


def test_only_a_tag_publishes_and_only_after_the_checks() -> None:
    text = (release.ROOT / ".github/workflows/release.yml").read_text()
    workflow = yaml.safe_load(text.replace("\non:", "\nevents:"))
    assert workflow["events"] == {"push": {"tags": ["v[0-9]*"]}}
    needs = {name: job.get("needs") for name, job in workflow["jobs"].items()}
    assert needs == {"build": None, "image": "build", "publish": "image"}
    assert set(re.findall(r" REGISTRY: (.*)", text)) == {"${{ vars.REGISTRY }}"}
