"""Tests that upgrades are tested from every release, or that the run says why they are not."""

from pathlib import Path

import pytest
import yaml

from dynamo import __version__
from dynamo.text.releases import release_sort_key
from tests.live.archives.packing import archive_of, read_manifest
from tests.live.archives.states import STATE_ARCHIVES
from tests.support.processes import ROOT
from tests.support.releases import BY_NAME, FIRST, RELEASES, Release
from tools.release.checklist import (
    list_changelog_releases,
    read_release_table,
)

MISSING = Release("0.0.1", "1" * 40)


def test_upgrades_are_tested_from_each_release_in_the_manual() -> None:
    tested = [(release.name, release.commit[:8]) for release in RELEASES if release != FIRST]
    assert list(read_release_table(ROOT).items()) == tested
    assert list_changelog_releases(ROOT) == [__version__, RELEASES[-1].name]


def test_each_release_has_written_an_archive() -> None:
    writers = BY_NAME | {name: release for name, (_, release) in STATE_ARCHIVES.items()}
    for name, release in writers.items():
        advice = f"Run `make archives ARGS={name}`, and commit the file."
        assert archive_of(name).exists(), advice
        assert read_manifest(name).commit == release.commit, advice


def test_releases_are_ordered_by_their_numbers() -> None:
    names = [*(release.name for release in RELEASES), __version__]
    assert sorted(names, key=release_sort_key) == names


def test_the_chart_has_the_version_of_the_program() -> None:
    chart = yaml.safe_load((ROOT / "conf/helm/dynamo/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__


@pytest.mark.parametrize("has_git", [True, False])
def test_a_checkout_without_the_history_is_told_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_git: bool
) -> None:
    if not has_git:
        monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CI", raising=False)
    with pytest.warns(UserWarning, match="whole clone"), pytest.raises(pytest.skip.Exception):
        MISSING.unpack(tmp_path)
    monkeypatch.setenv("CI", "1")
    with pytest.raises(pytest.fail.Exception, match="git fetch --unshallow"):
        MISSING.unpack(tmp_path)
