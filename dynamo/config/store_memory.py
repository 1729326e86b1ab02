"""A file outside the data directory, by which a node knows that it has had a store.

An empty data directory does not prove a first start: its volume may be missing or lost. A node with
this file founds no store. It rejoins its cluster, or refuses to start if it was alone.

The file is beside the configuration, and is named after it and the node. The systemd unit makes
that directory read-only, and names another.
"""

from collections.abc import Mapping
from pathlib import Path
from shlex import quote

import msgspec

from dynamo.common.atomic_file import replace_file
from dynamo.common.paths import exists, is_file
from dynamo.config.environment import variable_for_setting
from dynamo.config.schema import Config
from dynamo.kernel.storage.directory.store_link import REPLICATED_FILE
from dynamo.runtime.systemd_service import MEMORY_VARIABLE

_DESCRIPTOR_FOLDERS = (Path("/dev"), Path("/dev/fd"), Path("/proc/self/fd"))
"""A configuration in these is a redirection, such as `/dev/stdin`."""


class StoreMemory(msgspec.Struct, frozen=True):
    """The content of the file. If it is unreadable, its existence still counts."""

    data_dir: str = ""
    is_alone: bool = False
    """True if the store had no other node."""


def with_store_memory(config: Config, environ: Mapping[str, str]) -> Config:
    """Return a loaded configuration with the path of the file, and with what the file says."""
    config = _with_memory_file(config, environ)
    # A node whose SSD was replaced gets an empty database, but its directory remembers its peers.
    marker = config.node.data_dir / REPLICATED_FILE
    if config.earlier_store is None and exists(marker, if_unknown=False):
        return msgspec.structs.replace(config, earlier_store=marker)
    return config


def _with_memory_file(config: Config, environ: Mapping[str, str]) -> Config:
    conf = config.file
    if conf is None or not is_file(conf, if_unknown=False) or conf.parent in _DESCRIPTOR_FOLDERS:
        return config
    name = f"{conf.name}.{config.node.name}.store"
    beside_conf = conf.with_name(name)
    file = Path(environ.get(MEMORY_VARIABLE) or conf.parent) / name
    found = next((path for path in (file, beside_conf) if exists(path, if_unknown=False)), None)
    # With this variable, one configuration can serve any number of stores.
    if found and environ.get(variable_for_setting("node.data_dir")):
        is_other_store = read_store_memory(found).data_dir not in ("", str(config.node.data_dir))
        found = None if is_other_store else found
    return msgspec.structs.replace(config, memory_file=file, earlier_store=found)


def read_store_memory(file: Path) -> StoreMemory:
    try:
        return msgspec.json.decode(file.read_bytes(), type=StoreMemory)
    except OSError, ValueError:
        return StoreMemory()


def write_store_memory(file: Path, memory: StoreMemory) -> None:
    """Write the file unless it is current. May raise `OSError`."""
    if read_store_memory(file) != memory:
        replace_file(file, msgspec.json.encode(memory) + b"\n", mode=0o644)


def describe_lost_store(config: Config) -> str:
    """Return what to do if a node that has had a store finds none."""
    assert config.earlier_store is not None
    data_dir = str(config.node.data_dir)
    earlier_dir = read_store_memory(config.earlier_store).data_dir or data_dir
    place = "" if earlier_dir == data_dir else f" in {earlier_dir}"
    return (
        f"{data_dir} is empty, but {config.node.name} has had a store{place}. Mount its disk, move "
        "the directory back, or correct node.data_dir. Only to create a new, empty store, run "
        f"`rm {quote(str(config.earlier_store))}`"
    )
