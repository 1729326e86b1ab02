"""Derives each process's configuration from the host's.

The primary process uses the host's name, data directory and cluster port. The others get their own,
and use the primary as their seed.
"""

from pathlib import Path

from msgspec.structs import replace

from dynamo.config.schema import Config
from dynamo.kernel.hosts import member_name
from dynamo.kernel.settings import Address

PORT_STEP = 10
"""The spacing between the cluster ports of a host's processes.

The gaps leave consecutive ports (7001, 7002, 7003) free for other nodes on the same machine.
"""


def member_directory(data_dir: Path, index: int) -> Path:
    """Return the data directory of the process `index` of a host, counted from 0."""
    return data_dir / f"process-{index + 1}" if index else data_dir


def shift_port(address: Address, steps: int) -> Address:
    """Return `address` with its port increased by `steps` times `PORT_STEP`."""
    return address._replace(port=address.port + steps * PORT_STEP)


def member_config(host: Config, index: int, steps: int | None = None) -> Config:
    """Return the configuration of the host's process with the given 0-based index.

    The process receives a share of the host's resource limits. Its cluster port is the host's plus
    `steps * PORT_STEP`; `steps` defaults to `index`.
    """
    node = host.node
    limits = host.limits
    process_count = host.node.processes
    steps = index if steps is None else steps
    scrub_rate = host.repair.scrub_bytes_per_second
    if scrub_rate is not None and not node.disks:  # The processes share one disk.
        scrub_rate = max(1, scrub_rate // process_count)
    seeds = (host.advertise.cluster,) if index else host.cluster.seeds
    return replace(
        host,
        node=replace(
            node,
            name=member_name(node.name, index),
            data_dir=member_directory(node.data_dir, index),
        ),
        listen=replace(host.listen, cluster=shift_port(host.listen.cluster, steps)),
        advertise=replace(host.advertise, cluster=shift_port(host.advertise.cluster, steps)),
        cluster=replace(host.cluster, seeds=seeds),
        limits=replace(
            limits,
            memory_bytes=limits.memory_bytes // process_count,
            connections=max(1, limits.connections // process_count),
        ),
        repair=replace(host.repair, scrub_bytes_per_second=scrub_rate),
    )
