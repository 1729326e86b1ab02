"""The composition root: it builds, starts and stops all parts of a node.

The caller passes in the reactor, the random numbers, the wall clock and the disk, so that tests and
the simulator can replace them.

`node.py` is the service. `dynamo.kernel.assembly` builds its kernel, `features.py` its features,
`ops.py` what operators see, and `client_ports.py` the servers for clients.
"""

import os
import random
from collections.abc import Callable
from functools import partial

from dynamo.config import Config
from dynamo.config.cores import find_cpu_limited_cgroups
from dynamo.config.first_start import Preparation, prepare_secrets
from dynamo.config.machine_check import is_foreign_address
from dynamo.config.member_settings import member_directory
from dynamo.config.verbatim import record_verbatim
from dynamo.features.disks.folders import list_member_dirs
from dynamo.features.multicore.directory_marker import may_hold_only_replica
from dynamo.http.spool import Spool
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.ring.layout.host_disks import HostDiskList
from dynamo.kernel.storage.directory.opening import open_directory
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES, LocalDisk, OpenDisk
from dynamo.kernel.storage.disk.files import make_private_directory
from dynamo.node.node import Node
from dynamo.runtime.cpu_times import read_cpu_times
from dynamo.runtime.folder import DiskFolder
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.runtime.pause_detector import PauseDetector
from dynamo.runtime.process_limits import OPEN_FILES, raise_open_files
from dynamo.runtime.worker_threads import Executor, run_inline

__all__ = ["Node", "makeNode", "open_data_directory", "raise_open_files"]


def makeNode(
    config: Config,
    *,
    reactor: INodeReactor,
    rng: random.Random,
    wall_clock: Callable[[], float],
    open_disk: OpenDisk | None = None,
    aside: Executor = run_inline,
    open_files: int = OPEN_FILES,
    preparation: Preparation | None = None,
    pauses: PauseDetector | None = None,
    disks: HostDiskList | None = None,
) -> Node:
    """Build a node without starting it, generating secrets if needed (`dynamo.config.first_start`).

    `wall_clock` returns Unix time. `open_disk` defaults to opening `node.data_dir`. `aside` runs
    slow computations, preferably in a thread. `open_files` is the file descriptor limit. `pauses`
    detects process pauses. A supervised process gets `preparation` and `disks` from its host.
    """
    preparation = preparation or prepare_secrets(config, os.urandom)
    open_disk = open_disk or partial(open_data_directory, preparation.config, reactor)
    env = Environment(
        reactor=reactor,
        rng=rng,
        random_bytes=os.urandom,
        wall_clock=wall_clock,
        open_disk=open_disk,
        disks=disks or HostDiskList(),
        in_thread=aside,
        open_files=open_files,
        pauses=pauses or PauseDetector(reactor),
        spool=Spool(preparation.config.node.data_dir, aside, os.urandom, RESERVE_BYTES),
        processor_times=partial(read_cpu_times, find_cpu_limited_cgroups()),
        is_foreign_address=is_foreign_address,
        audit_folder=DiskFolder(preparation.host_directory / "audit"),
        data_folder=DiskFolder(preparation.config.node.data_dir),
    )
    return Node(preparation, env)


def open_data_directory(
    config: Config,
    reactor: INodeReactor,
    on_damage: Callable[[str], object] = lambda reason: None,
    host: Preparation | None = None,
) -> LocalDisk:
    """Open `node.data_dir`, after recording what later starts must know about its settings."""
    if config.node.process == 0:
        make_private_directory(str(config.node.data_dir))
        record_verbatim(config.node.data_dir, config.verbatim)
    is_missed = may_hold_only_replica(config, host.host_directory if host else None)
    host_dir = host.host_directory if host else config.node.data_dir
    neighbor_dirs = [member_directory(host_dir, index) for index in range(config.node.processes)]
    return open_directory(
        config,
        reactor,
        on_damage,
        has_only_replicas=is_missed,
        neighbor_dirs=neighbor_dirs,
        list_host_dirs=tuple if config.node.process else partial(list_member_dirs, host_dir),
    )
