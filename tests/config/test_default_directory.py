"""A node does not silently start empty beside its own data."""

from pathlib import Path

import pytest

from dynamo.config import ConfigError, load
from dynamo.kernel.storage.disk.label import ChunkDirectoryLabel, write_label

LISTEN = "listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\n"


@pytest.fixture
def load_on(tmp_path):
    (tmp_path / "data/oldbox/store").mkdir(parents=True)
    (tmp_path / "data/lost+found").mkdir()
    (tmp_path / "data/notes.txt").touch()

    def load_on(host, settings="", **environ):
        (tmp_path / "node.yaml").write_text(LISTEN + settings)
        return load(tmp_path / "node.yaml", host_name=host, environ=environ)

    return load_on


@pytest.mark.parametrize(
    "settings",
    ["", "node: {name: null}", 'node: {name: "${NAME:-}"}', "cluster: {seeds: [127.0.0.1:7001]}"],
)
def test_a_renamed_host_is_refused_and_told_the_old_name(load_on, tmp_path, settings):
    with pytest.raises(ConfigError, match=r"set node\.name to oldbox") as refusal:
        load_on("newbox", settings)
    assert str(tmp_path / "data/oldbox") in str(refusal.value)
    assert not (tmp_path / "data/newbox").exists()


@pytest.mark.parametrize(
    ("settings", "environ"), [("node: {name: newbox}", {}), ("", {"DYNAMO_NAME": "newbox"})]
)
def test_a_configured_name_only_gets_a_warning(load_on, tmp_path, settings, environ):
    (warning,) = load_on("newbox", settings, **environ).doubts
    assert str(tmp_path / "data/oldbox") in warning


@pytest.mark.parametrize(
    ("host", "settings"),
    [
        ("oldbox", ""),
        ("newbox", "node: {name: oldbox}"),
        ("newbox", "node: {data_dir: data/newbox}"),
        ("newbox", "cluster: {seeds: [127.0.0.1:7002]}"),
    ],
)
def test_other_nodes_start_without_a_warning(load_on, host, settings):
    assert load_on(host, settings).doubts == ()


def test_a_node_with_its_own_store_ignores_its_neighbors(load_on, tmp_path: Path):
    (tmp_path / "data/newbox/store").mkdir(parents=True)
    assert load_on("newbox").doubts == ()


def test_a_directory_without_a_store_is_no_neighbor(load_on, tmp_path: Path):
    (tmp_path / "data/oldbox/store").rmdir()
    assert load_on("newbox").doubts == ()


@pytest.mark.parametrize("host", ["box", "newbox"])
def test_a_renamed_directory_does_not_name_its_node(load_on, tmp_path: Path, host):
    (tmp_path / "data/oldbox/chunks").mkdir()
    write_label(tmp_path / "data/oldbox", ChunkDirectoryLabel("box", "store", "run", 1), b"")
    with pytest.raises(ConfigError, match=r"node\.data_dir to that directory, node\.name to box,"):
        load_on(host)


@pytest.mark.parametrize("name", ["", "\x1b[2J"])
def test_a_corrupt_label_names_no_node(load_on, tmp_path: Path, name):
    (tmp_path / "data/oldbox/chunks").mkdir()
    write_label(tmp_path / "data/oldbox", ChunkDirectoryLabel(name, "store", "run", 1), b"")
    with pytest.raises(ConfigError, match=r"set node\.name to oldbox,"):
        load_on("newbox")
