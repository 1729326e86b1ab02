"""A node does not take an empty data directory for a first start, if it has had a store."""

import os
import shutil
from pathlib import Path

import pytest

from dynamo.config import ConfigError, load
from dynamo.config.first_start import prepare_secrets
from dynamo.config.store_memory import StoreMemory, write_store_memory
from dynamo.runtime.systemd_service import MEMORY_VARIABLE
from tests.support.scripted_node import run_command

CONF = "node: {name: n1}\nlisten: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\n"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("node.yaml").write_text(CONF)


def start(**environ):
    return prepare_secrets(load("node.yaml", host_name="host", environ=environ), os.urandom)


def remember(*, is_alone=True, **environ):
    config = load("node.yaml", host_name="host", environ=environ)
    write_store_memory(config.memory_file, StoreMemory(str(config.node.data_dir), is_alone))
    return config.memory_file


def test_a_node_that_was_alone_refuses_to_start_until_its_advice_is_followed():
    file = remember()
    with pytest.raises(ConfigError, match=rf"Mount its disk.* run `rm {file}`"):
        start()
    assert not Path("data").exists()
    Path("data/n1/store").mkdir(parents=True)
    assert start().config.earlier_store is None, "a rebuilt store would wait for ever"
    shutil.rmtree("data")
    file.unlink()
    assert start().starts_cluster


@pytest.mark.parametrize("content", [None, b"", b"\xff{"])
def test_a_member_starts_but_founds_nothing(content):
    file = remember(is_alone=False)
    if content is not None:
        file.write_bytes(content)
    preparation = start()
    assert (preparation.starts_cluster, preparation.config.earlier_store) == (False, file)
    assert not preparation.shared_admin_token


def test_a_changed_data_dir_is_no_first_start():
    remember()
    Path("node.yaml").write_text(CONF.replace("n1}", "n1, data_dir: typo}"))
    with pytest.raises(ConfigError, match=r"typo is empty, but n1 has had a store in .*data/n1\."):
        start()


def test_one_configuration_serves_several_nodes():
    remember(DYNAMO_NODE_DATA_DIR="first")
    assert start(DYNAMO_NODE_NAME="n2").starts_cluster
    assert start(DYNAMO_NODE_DATA_DIR="second").starts_cluster
    shutil.rmtree("second")
    with pytest.raises(ConfigError, match="has had a store"):
        start(DYNAMO_NODE_DATA_DIR="first")


def test_a_service_has_its_own_directory_and_also_looks_beside_its_configuration():
    Path("memory").mkdir()
    service = {MEMORY_VARIABLE: os.path.abspath("memory")}
    for environ in (service, {}):
        file = remember(**environ)
        with pytest.raises(ConfigError, match=f"rm {file}"):
            start(**service)
        file.unlink()


def test_init_creates_no_second_store_until_its_advice_is_followed():
    file = remember()
    Path("node.yaml").unlink()
    arguments = ("init", "--no-start", "--name=n1", "--address=127.0.0.1")
    result = run_command(*arguments)
    assert result.exit_code == 2
    assert f"`rm {file}`" in result.stderr
    assert [path.name for path in Path().iterdir()] == [file.name]
    file.unlink()
    assert run_command(*arguments).exit_code == 0
    assert start().starts_cluster
