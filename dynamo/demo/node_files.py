"""The configuration files and data directories of the demo's nodes.

In a repository checkout, the first three nodes use conf/n1.yaml to conf/n3.yaml. All other
configurations are generated, in a single directory.
"""

import json
import os
import shutil
import socket
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from dynamo.common.paths import exists
from dynamo.config import Address, Config, load
from dynamo.errors import OperationRefused

NODES_MAX = 9
"""The maximum number of demo nodes. More would need ports that other programs may use."""

INITIAL_NODES = 3
"""The initial number of nodes."""

WRITTEN_BY_DEMO = "# The demo has written this file."
"""The beginning of each configuration that the demo writes."""

FOLDER = "dynamo-demo"
"""The demo's directory outside a repository checkout."""


def find_configurations(conf_paths: Sequence[str] = ()) -> list[str]:
    """Return the configuration files to start: `conf_paths` or the default three, plus added nodes.

    Nodes added in an earlier run are ring members, so they must be started too.
    """
    paths = [Path(path) for path in conf_paths] or _initial_configurations()
    folder = load_node(str(paths[0])).node.data_dir.parent
    resolved_paths = {path.resolve() for path in paths}
    candidates = [folder / f"n{number}.yaml" for number in range(INITIAL_NODES + 1, NODES_MAX + 1)]
    added_paths = [
        path for path in candidates if exists(path) and path.resolve() not in resolved_paths
    ]
    return [str(path) for path in (*paths, *added_paths)]


def _initial_configurations() -> list[Path]:
    """Return the files in `conf`, or generate them outside a repository checkout."""
    paths = [Path(f"conf/n{number}.yaml") for number in range(1, INITIAL_NODES + 1)]
    if all(exists(path) for path in paths):
        return paths
    seeds = [Address("127.0.0.1", 7000 + number) for number in range(1, INITIAL_NODES + 1)]
    cluster = {"name": "demo", "seeds": [str(seed) for seed in seeds]}
    paths = []
    for number, seed in enumerate(seeds, 1):
        api, s3 = (Address("127.0.0.1", port + number) for port in (8000, 9000))
        listen = {"api": api, "cluster": seed, "s3": s3}
        paths.append(_write_config(Path(FOLDER), f"n{number}", listen, cluster=cluster))
    return paths


def load_node(path: str) -> Config:
    return load(path, host_name=socket.gethostname())


def add_node(configs: Sequence[Config]) -> str:
    """Write the configuration of one more node beside `configs`. Return the file's path.

    Raise `OperationRefused` if there are too many nodes already.
    """
    first_config = configs[0]
    used_names = {config.node.name for config in configs}
    free_numbers = [number for number in range(1, NODES_MAX + 1) if f"n{number}" not in used_names]
    if not free_numbers:
        raise OperationRefused("too_many_nodes", f"The demo has at most {NODES_MAX} nodes.")
    listen = {
        "api": _find_free_address(first_config.listen.api, free_numbers[0], udp=False),
        "cluster": _find_free_address(first_config.listen.cluster, free_numbers[0], udp=True),
    }
    if first_config.listen.s3 is not None:
        listen["s3"] = _find_free_address(first_config.listen.s3, free_numbers[0], udp=False)
    path = _write_config(
        first_config.node.data_dir.parent,
        f"n{free_numbers[0]}",
        listen,
        cluster={
            "name": first_config.cluster.name,
            "seeds": [str(config.advertise.cluster) for config in configs],
            "secret": first_config.cluster.secret,
            "partitions": first_config.cluster.partitions,
        },
        access=first_config.access,
        replication={"n": first_config.replication.n},
    )
    return str(path)


def _write_config(
    folder: Path, name: str, listen: Mapping[str, Address], **sections: object
) -> Path:
    """Write a node's configuration into `folder`, and return its path."""
    sections = {
        "node": {"name": name, "data_dir": name, "zone": name.replace("n", "z")},
        "listen": {key: str(address) for key, address in listen.items()},
        "access": "local",
        "gossip": {"profile": "local"},
        **sections,
    }
    lines = [
        f"{WRITTEN_BY_DEMO} conf/node.yaml in the repository explains the settings.",
        *(f"{key}: {json.dumps(value)}" for key, value in sections.items()),
    ]
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{name}.yaml"
    path.write_text("\n".join(lines) + "\n")
    return path


def delete_data(config: Config) -> None:
    """Delete the data of a node that has left the ring, so that it can join again as a new one."""
    shutil.rmtree(config.node.data_dir, ignore_errors=True)
    if config.memory_file is not None:
        config.memory_file.unlink(missing_ok=True)


def delete_generated_config(path: str) -> None:
    """Delete a configuration file if the demo generated it, so the next run omits the node."""
    file = Path(path)
    if file.read_text().startswith(WRITTEN_BY_DEMO):
        file.unlink()


def find_chunk(config: Config, digest: bytes) -> Path | None:
    """Return the file of a chunk on a node's disk, or None if the node does not have it."""
    name = digest.hex()
    path = config.node.data_dir / "chunks" / name[:2] / name
    return path if exists(path) else None


def flip_byte(path: Path) -> None:
    """Change one byte in the middle of a file."""
    with open(path, "r+b") as file:
        file.seek(path.stat().st_size // 2)
        (byte,) = file.read(1)
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 0xFF]))


def _find_free_address(base_address: Address, number: int, udp: bool) -> Address:
    """Return the address of node `number`: offset from the first node's port, or any free port."""
    for port in (base_address.port + number - 1, 0):
        with ExitStack() as stack:
            try:
                tcp = stack.enter_context(socket.create_server((base_address.host, port)))
                bound_port = tcp.getsockname()[1]
                if udp:
                    udp_socket = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                    udp_socket.bind((base_address.host, bound_port))
            except OSError:
                continue
            return Address(base_address.host, bound_port)
    return Address(base_address.host, base_address.port + number - 1)
