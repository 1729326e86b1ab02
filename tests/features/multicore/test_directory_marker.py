"""A host without others refuses to start if the directory of one of its processes is absent."""

import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from dynamo.config import Config
from dynamo.config.member_settings import member_config
from dynamo.errors import DynamoError
from dynamo.features.multicore.directory_marker import OTHER_PARTS, write_marker
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.node import open_data_directory
from tests.kernel.storage.test_directory_opening import config_of
from tests.support.disk import now


def start(config: Config) -> None:
    disk = open_data_directory(config, Mock(seconds=lambda: 0.0))
    disk.engine.close()
    now(disk.stop())


def note_ring(processes: list[Config], *names: str) -> None:
    for config in processes:
        write_marker(config, Layout(1, 1, tuple(map(RingMember, names))))


def unmount(config: Config) -> None:
    for part in ("store", "chunks"):
        shutil.rmtree(config.node.data_dir / part)
    (config.node.data_dir / OTHER_PARTS).unlink(missing_ok=True)


@pytest.fixture
def processes(tmp_path: Path) -> list[Config]:
    configs = [member_config(config_of(tmp_path / "n1", "n1"), index) for index in (0, 1)]
    for config in configs:
        start(config)
    note_ring(configs, "n1", "n1/2")
    return configs


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.long
def test_only_the_operator_can_abandon_the_files_of_a_process(
    processes: list[Config], index: int
) -> None:
    config = processes[index]
    unmount(config)
    with pytest.raises(DynamoError, match="no other node has replicas"):
        start(config)
    assert not (config.node.data_dir / "store").exists()
    (config.node.data_dir / "accept_loss").touch()
    start(config)
    start(config)


@pytest.mark.parametrize("ring", [("n1",), ("n1", "n1/2", "n2")])
@pytest.mark.long
def test_a_process_begins_empty_after_it_has_left_or_if_there_is_another_host(
    processes: list[Config], ring: tuple[str, ...]
) -> None:
    note_ring(processes, *ring)
    assert not list(processes[0].node.data_dir.rglob(OTHER_PARTS))
    unmount(processes[1])
    start(processes[1])


def test_a_separate_disk_with_only_its_label_gets_no_new_store(processes, tmp_path) -> None:
    host = Mock(host_directory=processes[0].node.data_dir)
    config = replace(processes[1], node=replace(processes[1].node, data_dir=tmp_path / "mnt/b"))
    with pytest.raises(DynamoError, match="let the copy finish"):
        open_data_directory(config, Mock(), host=host)


@pytest.mark.parametrize("size", [0, 8192])
def test_a_half_copied_store_is_not_rebuilt(processes, size) -> None:
    data = processes[1].node.data_dir / "store" / "data.mdb"
    os.truncate(data, size)
    with pytest.raises(DynamoError, match="let the copy finish"):
        start(processes[1])
    assert data.stat().st_size == size


def test_other_hosts_do_not_replace_a_store_with_single_copies(processes) -> None:
    layout = Layout(1, 1, tuple(map(RingMember, ("n1", "n1/2", "n2"))))
    write_marker(processes[0], layout, has_single_copies=True)
    unmount(processes[1])
    with pytest.raises(DynamoError, match="no other node has replicas"):
        start(processes[1])
